//! The nodes of the cluster.

use std::collections::BTreeMap;

use super::layout::{Table, Width, short_digest, truncate};
use crate::api_types::{Member, Members};
use crate::humanize;

/// `tidegate members`.
pub fn render_members(view: &Members, width: Width) -> String {
    if view.members.is_empty() {
        return "standalone node: no cluster is configured\n".to_owned();
    }
    let local = view.members.iter().find(|member| member.own);
    let mut header = vec!["", "NAME", "ADDRESS", "STATE", ">FOR", ">RTT ms", "VERSION", "CONFIG"];
    let show_zones = view.members.iter().any(|member| member.zone.is_some());
    if show_zones {
        header.push("ZONE");
    }
    // Omit the column if no node has keys.
    let show_keys = view.members.iter().any(|member| !member.keys.is_empty());
    // Members with a single key must have the same key, or they could not communicate.
    let show_fingerprints = view.members.iter().any(|member| member.key_fingerprints.len() > 1);
    if show_fingerprints {
        header.push("FINGERPRINTS");
    }
    if show_keys {
        header.push("KEYS");
    }
    let mut table = Table::new(&header);
    let mut members = Vec::from_iter(&view.members);
    members
        .sort_by(|a, b| b.own.cmp(&a.own).then_with(|| humanize::natural_order(&a.name, &b.name)));
    for member in members {
        let differs = local.is_some_and(|local| member.drifts_from(local));
        let config = short_digest(&member.config_digest);
        let mut row = vec![
            if member.own { "*" } else { "" }.into(),
            member.name.clone(),
            member.address.clone(),
            member.state.clone() + if member.maintenance { " (maintenance)" } else { "" },
            humanize::seconds(member.since_s),
            member.round_trip_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.2}")),
            member.version.clone(),
            if differs { format!("{config} differs") } else { config.to_owned() },
        ];
        if show_zones {
            row.push(member.zone.as_deref().unwrap_or("-").to_owned());
        }
        if show_fingerprints {
            row.push(fingerprints_cell(member));
        }
        if show_keys {
            row.push(keys_cell(member, local));
        }
        table.rows.push(row);
    }
    let mut text = table.render(width);
    for peer in &view.absent {
        let state = if peer.maintenance { "down for maintenance" } else { "absent" };
        text += &format!("{} is expected, but {state}\n", truncate(&peer.name, usize::MAX));
    }
    for link in &view.broken_links {
        text += &format!("broken link: {}\n", truncate(&link.to_string(), usize::MAX));
    }
    let mut duplicate_names = BTreeMap::new();
    for member in view.members.iter().filter(|member| member.duplicate_name) {
        *duplicate_names.entry(member.name.as_str()).or_insert(0) += 1;
    }
    for (name, count) in duplicate_names {
        let name = truncate(name, usize::MAX);
        text +=
            &format!("{count} nodes are named {name}: give each a unique `cluster.node_name`\n");
    }
    text
}

/// Lists the keys of `member`, and points out an ID under which `local` has another key.
fn keys_cell(member: &Member, local: Option<&Member>) -> String {
    if member.keys.is_empty() {
        return "none".to_owned();
    }
    let (mut keys, mut differs) = (Vec::new(), false);
    for &id in &member.keys {
        keys.push(id.to_string());
        let expected = local.and_then(|local| fingerprint(local, id));
        if let (Some(reported), Some(expected)) = (fingerprint(member, id), expected) {
            differs |= reported != expected;
        }
    }
    keys.join(" ") + if differs { " differs" } else { "" }
}

fn fingerprints_cell(member: &Member) -> String {
    let cells = member.keys.iter().map(|&id| fingerprint(member, id).map_or("-", String::as_str));
    cells.collect::<Vec<_>>().join(",")
}

fn fingerprint(member: &Member, id: u8) -> Option<&String> {
    let index = member.keys.iter().position(|key| *key == id)?;
    member.key_fingerprints.get(index).filter(|fingerprint| !fingerprint.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeNode;

    #[test]
    fn renders_members() {
        // A backslash continuation would strip the leading spaces.
        let expected = [
            "   NAME  ADDRESS        STATE     FOR  RTT ms  VERSION  CONFIG",
            "*  n1    10.0.0.1:9090  alive    1h2m       -  1.2.3    ab12cd34",
            "   n2    10.0.0.2:9090  alive   1m35s    0.25  1.2.3    00998877 differs",
            "   n3    10.0.0.3:9090  failed     2s       -  1.2.3    ab12cd34",
            "",
        ]
        .join("\n");
        let mut view = FakeNode::sample().members;
        assert_eq!(render_members(&view, None), expected);
        view.members[2].config_digest = "00998877".to_owned();
        assert_eq!(
            render_members(&view, None).matches("differs").count(),
            1,
            "a failed node does not drift"
        );
        assert!(render_members(&Members::default(), None).contains("alone"));
        let mut encrypted = FakeNode::sample().members;
        (encrypted.members[0].keys, encrypted.members[1].keys) = (vec![2, 1], vec![1]);
        let last_column: Vec<String> = render_members(&encrypted, None)
            .lines()
            .map(|line| line.rsplit("  ").next().unwrap_or_default().to_owned())
            .collect();
        assert_eq!(last_column, ["KEYS", "2 1", "1", "none"]);
    }

    #[test]
    fn local_node_is_followed_by_its_peers_in_natural_order() {
        let member =
            |name: &str| Member { name: name.into(), own: name == "n5", ..Member::default() };
        let view =
            Members { members: ["n10", "n5", "n2"].map(member).into(), ..Members::default() };
        let text = render_members(&view, None);
        let names = text.split_whitespace().filter(|word| word.starts_with('n'));
        assert_eq!(Vec::from_iter(names), ["n5", "n2", "n10"]);
    }

    #[test]
    fn keys_are_compared_by_fingerprint() {
        let member = |second: &str| Member {
            keys: vec![1, 2],
            key_fingerprints: vec!["aa".to_owned(), second.to_owned()],
            ..Member::default()
        };
        let cells = ["bb", "cc", ""].map(|second| keys_cell(&member(second), Some(&member("bb"))));
        assert_eq!(cells, ["1 2", "1 2 differs", "1 2"]);
        assert_eq!(["bb", ""].map(|second| fingerprints_cell(&member(second))), ["aa,bb", "aa,-"]);
    }

    #[test]
    fn duplicate_name_is_reported() {
        let mut view = FakeNode::sample().members;
        assert!(!render_members(&view, None).contains("are named"));
        for member in &mut view.members[..2] {
            (member.name, member.duplicate_name) = ("debian".into(), true);
        }
        let expected = "2 nodes are named debian: give each a unique `cluster.node_name`";
        assert_eq!(render_members(&view, None).lines().last(), Some(expected));
    }

    #[test]
    fn control_characters_in_names_are_masked() {
        let mut fake = FakeNode::sample();
        fake.members.members[1].name = "n2\x1b[2J\r\n\u{202e}".into();
        assert!(!render_members(&fake.members, None).contains(['\x1b', '\r', '\u{202e}']));
    }
}
