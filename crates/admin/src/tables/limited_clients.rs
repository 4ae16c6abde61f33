//! The table of limited clients.

use super::layout::{Table, Width, truncate};
use crate::api::limited_clients::{LimitedClient, LimitedClients};
use crate::humanize;

/// `tidegate limits --clients`.
pub fn render_limited_clients(view: &LimitedClients, width: Width) -> String {
    let mut text = if view.clients.is_empty() {
        "no client was rejected in the last 5 minutes, and none is being throttled\n".to_owned()
    } else {
        build_table(view).render(width)
    };
    if view.left_out > 0 {
        let qualifier = if view.or_more { "at least " } else { "" };
        text += &format!(
            "{qualifier}{} more clients; raise `--top` or filter with `--rule`\n",
            view.left_out
        );
    }
    for limit in view.limits.iter().filter(|limit| limit.unnamed_5m > 0) {
        text += &format!(
            "{} ({}): {} more rejections in the last 5 minutes came too fast to record their clients\n",
            truncate(&limit.limit, usize::MAX),
            limit.counts,
            humanize::count(limit.unnamed_5m)
        );
    }
    for (node, reason) in &view.missing {
        text +=
            &format!("missing: {} {}\n", truncate(node, usize::MAX), truncate(reason, usize::MAX));
    }
    text
}

fn build_table(view: &LimitedClients) -> Table {
    let header = [
        "LIMIT",
        "COUNTS",
        "CLIENT",
        "KEY",
        ">REJECTED/10S",
        ">REJECTED/5M",
        ">RATE/S",
        "ALLOWED",
        "NODES",
    ];
    let mut table = Table::new(&header);
    for client in &view.clients {
        let rejects = !is_throttled(client);
        let count = |count| if rejects { humanize::count(count) } else { "throttled".to_owned() };
        table.rows.push(vec![
            client.limit.clone(),
            if client.shadow {
                format!("{}, shadow", client.counts)
            } else {
                client.counts.clone()
            },
            client.client.clone(),
            client.by.clone(),
            count(client.refused_10s),
            if rejects { humanize::count(client.refused_5m) } else { "-".to_owned() },
            client.asked.map_or("-".to_owned(), |rate| humanize::rate(rate.round())),
            format_quota(client),
            format_nodes(client),
        ]);
    }
    table
}

/// Whether the limit throttles clients instead of rejecting them.
fn is_throttled(client: &LimitedClient) -> bool {
    ["upload", "download"].contains(&&*client.counts)
}

/// Formats the limit for the ALLOWED column: a bandwidth, a concurrency limit or a rate, depending
/// on the unit in `client.counts`.
fn format_quota(client: &LimitedClient) -> String {
    let quota = match &*client.counts {
        "upload" | "download" => format!("{}/s", humanize::bytes(client.allowed as u64)),
        "queued requests" => humanize::rate(client.allowed),
        counts if counts.ends_with(" at once") => humanize::rate(client.allowed),
        _ => humanize::limit(&client.allowed_text, client.allowed),
    };
    let shared_suffix = if client.shared { ", shared" } else { "" };
    // A per-node limit gives the client a separate quota on each node.
    let per_node_suffix =
        if client.scope == "node" && client.nodes.len() > 1 { " per node" } else { "" };
    format!("{quota}{shared_suffix}{per_node_suffix}")
}

/// The nodes and their rejection counts, highest first.
fn format_nodes(client: &LimitedClient) -> String {
    let mut nodes: Vec<_> = client.nodes.iter().collect();
    nodes.sort_by(|a, b| b.1.cmp(a.1));
    let name = |(node, rejections): &(&String, &u64)| match rejections {
        0 => (*node).clone(),
        rejections => format!("{node} {}", humanize::count(**rejections)),
    };
    humanize::list(&Vec::from_iter(nodes.iter().map(name)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::api::limited_clients::LimitRejections;

    #[test]
    fn renders_clients_and_notes_on_incomplete_results() {
        let client = LimitedClient {
            limit: "web".into(),
            counts: "connections".into(),
            by: "address".into(),
            client: "203.0.113.7".into(),
            refused_10s: 120,
            refused_5m: 3400,
            asked: Some(54.6),
            allowed: 10.0 / 86_400.0,
            allowed_text: "10 per day".into(),
            scope: "cluster".into(),
            nodes: BTreeMap::from([("n1".into(), 400), ("n2".into(), 3000)]),
            ..LimitedClient::default()
        };
        let throttled = LimitedClient {
            counts: "download".into(),
            client: "a\x1b[2J".into(),
            refused_10s: 0,
            refused_5m: 0,
            asked: None,
            allowed: f64::from(1 << 20),
            nodes: BTreeMap::from([("n1".into(), 0)]),
            ..client.clone()
        };
        let view = LimitedClients {
            clients: vec![client, throttled],
            limits: vec![LimitRejections {
                limit: "web".into(),
                counts: "connections".into(),
                unnamed_5m: 17,
                ..LimitRejections::default()
            }],
            left_out: 3,
            or_more: false,
            missing: BTreeMap::from([("n3".into(), "did not respond".into())]),
        };
        let expected = [
            "LIMIT  COUNTS       CLIENT       KEY      REJECTED/10S  REJECTED/5M  RATE/S  ALLOWED     NODES",
            "web    connections  203.0.113.7  address           120         3400      55  10 per day  n2 3000, n1 400",
            "web    download     a?[2J        address     throttled            -       -  1.0 MiB/s   n1",
            "3 more clients; raise `--top` or filter with `--rule`",
            "web (connections): 17 more rejections in the last 5 minutes came too fast to record their clients",
            "missing: n3 did not respond",
            "",
        ];
        assert_eq!(render_limited_clients(&view, None), expected.join("\n"));
        let empty_output = render_limited_clients(&LimitedClients::default(), None);
        assert!(empty_output.starts_with("no client was rejected"), "{empty_output}");
    }
}
