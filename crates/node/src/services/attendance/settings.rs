//! Compares the node settings that the configuration digest omits, but that rarely differ on purpose.

use std::collections::BTreeMap;

use tidegate_admin::humanize;
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

/// Keeps the settings below the size limit of a query.
const MAX_VALUE_CHARS: usize = 400;
const NOT_SET: &str = "not set";

/// A description of each setting, by configuration key. Peers compare the descriptions, so they are
/// a wire format. They contain no paths, addresses or secrets.
pub(super) type Settings = BTreeMap<String, String>;

pub(super) fn describe(plan: &Plan) -> Settings {
    let presence = |is_set: bool| if is_set { "set" } else { NOT_SET }.to_owned();
    let forget_after = plan.cluster.as_ref().and_then(|cluster| cluster.forget_after);
    let forget_after = forget_after.map(|limit| humantime::format_duration(limit).to_string());
    let mut settings = vec![
        ("access_log", presence(plan.access_log.is_some())),
        ("geoip", presence(!plan.geoip_files.is_empty())),
        ("tracing", presence(plan.tracing.is_some())),
        ("state_dir", presence(plan.state_dir.is_some())),
        ("cluster.forget_after", forget_after.unwrap_or_else(|| NOT_SET.to_owned())),
    ];
    if let Some(log) = &plan.access_log {
        let options = &plan.access_log_options;
        let mut fields: Vec<&str> = options.fields.iter().map(|(name, _)| &**name).collect();
        fields.sort_unstable();
        let fields: String = fields.join(", ").chars().take(MAX_VALUE_CHARS).collect();
        settings.extend([
            ("access_log.format", format!("{:?}", log.format).to_lowercase()),
            ("access_log.add_fields", format!("[{fields}]")),
            ("access_log.only", presence(options.only.is_some())),
            ("access_log.skip", presence(!options.skip.is_empty())),
        ]);
    }
    settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Describes each difference in a sentence. Defaults change between versions, so only the `members`
/// that have this node's version are compared.
pub(super) fn differences(
    local: &Settings,
    peers: &BTreeMap<NodeName, Settings>,
    members: &[MemberView],
) -> Vec<String> {
    let version = members.iter().find(|member| member.is_local).map(|member| &member.version);
    let is_comparable = |peer: &NodeName| {
        members.iter().any(|member| {
            member.name == *peer && member.state.is_active() && Some(&member.version) == version
        })
    };
    let peers = Vec::from_iter(peers.iter().filter(|(peer, _)| is_comparable(peer)));
    let mut sentences = Vec::new();
    for (key, value) in local {
        let mut peers_by_value = BTreeMap::<&String, Vec<&str>>::new();
        for &(peer, settings) in &peers {
            if let Some(other) = settings.get(key).filter(|other| *other != value) {
                peers_by_value.entry(other).or_default().push(&peer.0);
            }
        }
        for (other, names) in peers_by_value {
            let names = humanize::short_list(names);
            sentences.push(format!("`{key}` is {value} on this node, but {other} on {names}"));
        }
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::member;

    #[test]
    fn only_peers_with_the_same_version_are_compared() {
        let settings = |value: &str| Settings::from([("state_dir".to_owned(), value.to_owned())]);
        let mut members = [1, 2, 3].map(member);
        members[0].is_local = true;
        members[2].version = "other".to_owned();
        let peers = members[1..].iter().map(|peer| (peer.name.clone(), settings(NOT_SET)));
        let found = differences(&settings("set"), &peers.collect(), &members);
        assert_eq!(found, ["`state_dir` is set on this node, but not set on n2"]);
    }
}
