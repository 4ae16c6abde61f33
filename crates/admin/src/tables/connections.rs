//! `tidegate connections`.

use super::layout::{Table, Width, truncate};
use crate::api::connections::{Connection, ConnectionQuery, Connections, KillResult};
use crate::api_types::{MissingNode, NodeResponse, NodeResponses};
use crate::humanize;

/// The top connections of all queried nodes, followed by notes on incomplete results.
pub fn render_connections(
    view: &NodeResponses<Connections>,
    query: &ConnectionQuery,
    width: Width,
) -> String {
    let mut rows: Vec<(&NodeResponse<Connections>, &Connection)> = view
        .nodes
        .iter()
        .flat_map(|node| node.answer.connections.iter().map(move |connection| (node, connection)))
        .collect();
    rows.sort_by(|(_, left), (_, right)| {
        query.sort.sort_key(right).total_cmp(&query.sort.sort_key(left))
    });
    rows.truncate(query.limit);
    let total: u64 = view.nodes.iter().map(|node| node.answer.total).sum();
    let mut text = if rows.is_empty() { String::new() } else { render_table(&rows, width) };
    if rows.len() as u64 != total || total == 0 {
        text += &match (total, rows.len()) {
            (0, _) => "no connections\n".to_owned(),
            (_, 0) => format!("{total} connections\n"),
            (_, shown) => format!("the first {shown} of {total} connections; see `--limit`\n"),
        };
    }
    let uninspected = view.nodes.iter().map(|node| (node.node.as_str(), node.answer.unasked));
    let reason =
        |count| format!("is busy: {count} of its connections could not be inspected in time");
    text + &incomplete_results(uninspected, reason, &view.missing)
}

fn render_table(rows: &[(&NodeResponse<Connections>, &Connection)], width: Width) -> String {
    let mut header = vec![
        "ID",
        "CLIENT",
        "RULE",
        "BACKEND",
        "PROTOCOL",
        "STATE",
        ">AGE",
        ">IDLE",
        ">UPLOAD",
        ">DOWNLOAD",
        "~TLS",
    ];
    // Node names are empty if only one node was queried.
    let show_nodes = rows.iter().any(|(node, _)| !node.node.is_empty());
    if show_nodes {
        header.insert(0, "NODE");
    }
    let mut table = Table::new(&header);
    for (node, connection) in rows {
        let state = match connection.requests {
            Some(requests @ 2..) => format!("{}, {requests} requests", connection.state),
            _ => connection.state.clone(),
        };
        let tls = [&connection.identity, &connection.server_name, &connection.tls_version];
        let mut row = vec![
            connection.id.clone(),
            connection.client.clone(),
            connection.rule.clone(),
            backend_cell(&node.answer, connection),
            match &connection.forwarding {
                Some(forwarding) => format!("{} ({forwarding})", connection.protocol),
                None => connection.protocol.clone(),
            },
            state,
            humanize::seconds(connection.age_s),
            connection.idle_s.map_or_else(|| "-".to_owned(), humanize::seconds),
            humanize::bytes(connection.bytes_up),
            humanize::bytes(connection.bytes_down),
            tls.into_iter().flatten().next().cloned().unwrap_or_else(|| "-".to_owned()),
        ];
        if show_nodes {
            row.insert(0, node.node.clone());
        }
        table.rows.push(row);
    }
    table.render(width)
}

/// The first backend of `connection`, and the number of further backends.
fn backend_cell(view: &Connections, connection: &Connection) -> String {
    let Some((address, others)) = connection.backends.split_first() else { return "-".to_owned() };
    let name = view.backend_names.get(&connection.rule).and_then(|names| names.get(address));
    let first = humanize::backend(name.map(String::as_str), address);
    if others.is_empty() { first } else { format!("{first} +{}", others.len()) }
}

/// `tidegate connections kill`.
pub fn render_kill_result(view: &NodeResponses<KillResult>) -> String {
    let killed: u64 = view.nodes.iter().map(|node| node.answer.killed).sum();
    let mut text = match killed {
        0 => "no connections were closed".to_owned(),
        1 => "1 connection was closed".to_owned(),
        count => format!("{count} connections were closed"),
    };
    // Name the nodes, so that a partial result is not mistaken for a complete one.
    if !view.missing.is_empty() && !view.nodes.is_empty() {
        let nodes = Vec::from_iter(view.nodes.iter().map(|node| node.node.clone()));
        text += &truncate(&format!(" on {}", humanize::list(&nodes)), usize::MAX);
    }
    text.push('\n');
    let uninspected = view.nodes.iter().map(|node| (node.node.as_str(), node.answer.unasked));
    let reason =
        |count| format!("could not reach {count} of its connections in time; they may be open");
    text += &incomplete_results(uninspected, reason, &view.missing);
    text
}

/// One line for each node whose result is incomplete or missing. `uninspected` has each node's name
/// and the number of connections that it could not inspect in time.
fn incomplete_results<'a>(
    uninspected: impl Iterator<Item = (&'a str, u64)>,
    reason: impl Fn(u64) -> String,
    missing: &'a [MissingNode],
) -> String {
    let mut text = String::new();
    for (node, count) in uninspected {
        if count > 0 {
            text += &node_note(node, &reason(count));
        }
    }
    for node in missing {
        text += &node_note(&node.node, &node.why);
    }
    text
}

/// Formats one line about `node`, with control characters masked. An empty name stands for the
/// queried node.
fn node_note(node: &str, reason: &str) -> String {
    let name = if node.is_empty() { "this node" } else { node };
    truncate(&format!("{name} {reason}"), usize::MAX) + "\n"
}

#[cfg(test)]
mod tests {
    use tidegate_proxy::ConnectionOrder;

    use super::*;
    use crate::api::connections::ConnectionFilter;

    fn connection(id: &str, down: u64) -> Connection {
        Connection {
            id: id.into(),
            client: "203.0.113.7:4711".into(),
            rule: "web".into(),
            backends: vec!["10.0.0.1:80".into(), "10.0.0.2:80".into()],
            protocol: "http/2".into(),
            state: "relaying".into(),
            age_s: 192.0,
            requests: Some(3),
            bytes_down: down,
            identity: Some("CN=\x1b[2Ja".into()),
            ..Connection::default()
        }
    }

    fn node(node: &str, total: u64, connections: Vec<Connection>) -> NodeResponse<Connections> {
        let response = Connections { live: 9, total, connections, ..Connections::default() };
        NodeResponse { node: node.into(), answer: response }
    }

    fn query(limit: usize) -> ConnectionQuery {
        let (filter, sort) = (ConnectionFilter::default(), ConnectionOrder::Bytes);
        ConnectionQuery { filter, sort, limit }
    }

    #[test]
    fn connections_are_sorted_across_nodes() {
        let first_node = node("n1", 2, vec![connection("a", 5 << 20), connection("b", 10)]);
        let second_node = node("n2", 1, vec![connection("c", 1 << 20)]);
        let view = NodeResponses { nodes: vec![first_node, second_node], missing: Vec::new() };
        let text = render_connections(&view, &query(50), None);
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split("  ").filter(|s| !s.is_empty()).collect()).collect();
        assert_eq!(
            lines.iter().map(|line| line[1].trim()).collect::<Vec<_>>(),
            ["ID", "a", "c", "b"]
        );
        let expected = "n1 a 203.0.113.7:4711 web 10.0.0.1:80 +1 http/2 relaying, 3 requests 3m12s - 0 B \
                    5.0 MiB CN=?[2Ja";
        assert_eq!(lines[1].iter().map(|cell| cell.trim()).collect::<Vec<_>>().join(" "), expected);

        let truncated = render_connections(&view, &query(2), None);
        assert!(
            truncated.ends_with("the first 2 of 3 connections; see `--limit`\n"),
            "{truncated}"
        );
        assert_eq!(render_connections(&view, &query(0), None), "3 connections\n");
    }

    #[test]
    fn incomplete_results_are_reported() {
        let mut busy = node("n1", 0, Vec::new());
        busy.answer.unasked = 12;
        let missing = vec![MissingNode { node: "n2".into(), why: "is\nasleep".into() }];
        let view = NodeResponses { nodes: vec![busy], missing: missing.clone() };
        assert_eq!(
            render_connections(&view, &query(5), None),
            "no connections\nn1 is busy: 12 of its connections could not be inspected in time\nn2 is?asleep\n"
        );
        let response = KillResult { killed: 1, unasked: 0 };
        let view = NodeResponses {
            nodes: vec![NodeResponse { node: "n1".into(), answer: response }],
            missing,
        };
        assert_eq!(render_kill_result(&view), "1 connection was closed on n1\nn2 is?asleep\n");
    }
}
