//! Compares the node settings that the configuration digest omits, but that rarely differ on purpose.

use std::collections::BTreeMap;

use tidegate_admin::humanize;
use tidegate_base::common::NodeName;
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
        ("cluster.forget_after", forget_after.unwrap_or_else(|| NOT_SET.to_owned())),
    ];
    // An older peer with the same file has no directory, which is no mistake during an upgrade.
    if plan.default_state_dir().is_none() {
        settings.push(("state_dir", presence(plan.acme.state_dir.is_some())));
    }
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

/// Describes each difference in a sentence. A key that only one node reports is not compared.
pub(super) fn differences(local: &Settings, peers: &BTreeMap<NodeName, Settings>) -> Vec<String> {
    let mut sentences = Vec::new();
    for (key, value) in local {
        let mut peers_by_value = BTreeMap::<&String, Vec<&str>>::new();
        for (peer, settings) in peers {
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
