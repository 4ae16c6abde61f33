//! `tidegate connections`.

use super::layout::{Table, Width, truncate};
use crate::admin::api_types::{FromNodes, NodeMissing};
use crate::admin::connections::{Connection, ConnectionQuery, Connections, Killed};
use crate::admin::humanize;

/// The top connections of all queried nodes, followed by notes on incomplete results.
pub fn connections(view: &FromNodes<Connections>, query: &ConnectionQuery, width: Width) -> String {
    let mut rows: Vec<(&str, &Connection)> = view
        .nodes
        .iter()
        .flat_map(|node| node.answer.connections.iter().map(|one| (node.node.as_str(), one)))
        .collect();
    rows.sort_by(|(_, one), (_, other)| {
        query.sort.sort_key(other).total_cmp(&query.sort.sort_key(one))
    });
    rows.truncate(query.limit);
    let total: u64 = view.nodes.iter().map(|node| node.answer.total).sum();
    let mut text = if rows.is_empty() { String::new() } else { table(&rows, width) };
    if rows.len() as u64 != total || total == 0 {
        text += &match (total, rows.len()) {
            (0, _) => "no connections\n".to_owned(),
            (_, 0) => format!("{total} connections\n"),
            (_, shown) => format!("the first {shown} of {total} connections; see `--limit`\n"),
        };
    }
    let unasked = view.nodes.iter().map(|node| (node.node.as_str(), node.answer.unasked));
    text + &incomplete_results(unasked, &view.missing)
}

fn table(rows: &[(&str, &Connection)], width: Width) -> String {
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
    let named = rows.iter().any(|(node, _)| !node.is_empty());
    if named {
        header.insert(0, "NODE");
    }
    let mut table = Table::new(&header);
    for (node, connection) in rows {
        let backend = match &connection.backends[..] {
            [] => "-".to_owned(),
            [one] => one.clone(),
            [first, more @ ..] => format!("{first} +{}", more.len()),
        };
        let state = match connection.requests {
            Some(requests @ 2..) => format!("{}, {requests} requests", connection.state),
            _ => connection.state.clone(),
        };
        let tls = [&connection.identity, &connection.server_name, &connection.tls_version];
        let mut row = vec![
            connection.id.clone(),
            connection.client.clone(),
            connection.rule.clone(),
            backend,
            connection.protocol.clone(),
            state,
            humanize::seconds(connection.age_s),
            connection.idle_s.map_or_else(|| "-".to_owned(), humanize::seconds),
            humanize::bytes(connection.bytes_up),
            humanize::bytes(connection.bytes_down),
            tls.into_iter().flatten().next().cloned().unwrap_or_else(|| "-".to_owned()),
        ];
        if named {
            row.insert(0, (*node).to_owned());
        }
        table.rows.push(row);
    }
    table.render(width)
}

/// `tidegate connections kill`.
pub fn killed(view: &FromNodes<Killed>) -> String {
    let killed: u64 = view.nodes.iter().map(|node| node.answer.killed).sum();
    let mut text = match killed {
        0 => "no connections were closed".to_owned(),
        1 => "1 connection was closed".to_owned(),
        many => format!("{many} connections were closed"),
    };
    // Name the nodes, so that a partial result is not mistaken for a complete one.
    if !view.missing.is_empty() && !view.nodes.is_empty() {
        let nodes: Vec<&str> = view.nodes.iter().map(|node| &*node.node).collect();
        text += &truncate(&format!(" on {}", nodes.join(", ")), usize::MAX);
    }
    text.push('\n');
    let unasked = view.nodes.iter().map(|node| (node.node.as_str(), node.answer.unasked));
    text += &incomplete_results(unasked, &view.missing);
    text
}

/// One line for each node whose result is incomplete or missing.
fn incomplete_results<'a>(
    unasked: impl Iterator<Item = (&'a str, u64)>,
    missing: &'a [NodeMissing],
) -> String {
    let busy = unasked.filter(|(_, unasked)| *unasked > 0).map(|(node, unasked)| {
        (node, format!("is busy: {unasked} of its connections could not be inspected in time"))
    });
    let missing = missing.iter().map(|missing| (missing.node.as_str(), missing.why.clone()));
    let lines = busy.chain(missing);
    let named = |node: &'a str| if node.is_empty() { "this node" } else { node };
    lines
        .map(|(node, why)| truncate(&format!("{} {why}", named(node)), usize::MAX) + "\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api_types::NodeAnswer;
    use crate::admin::connections::ConnectionFilter;
    use crate::proxy::ConnectionOrder;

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

    fn node(node: &str, total: u64, connections: Vec<Connection>) -> NodeAnswer<Connections> {
        let answer = Connections { live: 9, total, connections, ..Connections::default() };
        NodeAnswer { node: node.into(), answer }
    }

    fn query(limit: usize) -> ConnectionQuery {
        let (filter, sort) = (ConnectionFilter::default(), ConnectionOrder::Bytes);
        ConnectionQuery { filter, sort, limit }
    }

    #[test]
    fn connections_are_sorted_across_nodes() {
        let one = node("n1", 2, vec![connection("a", 5 << 20), connection("b", 10)]);
        let two = node("n2", 1, vec![connection("c", 1 << 20)]);
        let view = FromNodes { nodes: vec![one, two], missing: Vec::new() };
        let text = connections(&view, &query(50), None);
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split("  ").filter(|s| !s.is_empty()).collect()).collect();
        assert_eq!(
            lines.iter().map(|line| line[1].trim()).collect::<Vec<_>>(),
            ["ID", "a", "c", "b"]
        );
        let want = "n1 a 203.0.113.7:4711 web 10.0.0.1:80 +1 http/2 relaying, 3 requests 3m12s - 0 B \
                    5.0 MiB CN=?[2Ja";
        assert_eq!(lines[1].iter().map(|cell| cell.trim()).collect::<Vec<_>>().join(" "), want);

        let cut = connections(&view, &query(2), None);
        assert!(cut.ends_with("the first 2 of 3 connections; see `--limit`\n"), "{cut}");
        assert_eq!(connections(&view, &query(0), None), "3 connections\n");
    }

    #[test]
    fn incomplete_results_are_reported() {
        let mut busy = node("n1", 0, Vec::new());
        busy.answer.unasked = 12;
        let missing = vec![NodeMissing { node: "n2".into(), why: "is\nasleep".into() }];
        let view = FromNodes { nodes: vec![busy], missing: missing.clone() };
        assert_eq!(
            connections(&view, &query(5), None),
            "no connections\nn1 is busy: 12 of its connections could not be inspected in time\nn2 is?asleep\n"
        );
        let answer = Killed { killed: 1, unasked: 0 };
        let view = FromNodes { nodes: vec![NodeAnswer { node: "n1".into(), answer }], missing };
        assert_eq!(killed(&view), "1 connection was closed on n1\nn2 is?asleep\n");
    }
}
