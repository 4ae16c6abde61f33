//! Shared parts of the tables that show either one node or every node.

use std::collections::HashMap;

use super::layout::truncate;
use crate::admin::api_types::FromNodes;

/// The NODE cell of a row that sums the rows above it.
pub(super) const TOTAL: &str = "(total)";

/// The line above a table of one node's counters. `node` is empty for older versions.
pub(super) fn single_node_label(node: &str) -> String {
    let name = match node {
        "" => String::new(),
        node => format!(" ({})", truncate(node, usize::MAX)),
    };
    format!("this node only{name}; use --all-nodes for the whole cluster\n")
}

/// One line for each node whose counters are not included.
pub(super) fn missing_nodes<T>(all: &FromNodes<T>) -> String {
    let lines = all.missing.iter().map(|one| format!("missing: {} {}", one.node, one.why));
    lines.map(|line| truncate(&line, usize::MAX) + "\n").collect()
}

/// Rows with the same name, each with the node that reported it.
pub(super) type Group<'a, Row> = (String, Vec<(&'a str, &'a Row)>);

/// Groups the named `rows` of every node by name, in order of first appearance.
pub(super) fn group_by_name<'a, View, Row, Rows>(
    all: &'a FromNodes<View>,
    rows: impl Fn(&'a View) -> Rows,
) -> Vec<Group<'a, Row>>
where
    Rows: Iterator<Item = (String, &'a Row)>,
{
    let mut groups: Vec<Group<'a, Row>> = Vec::new();
    let mut indexes = HashMap::new();
    for node in &all.nodes {
        for (name, row) in rows(&node.answer) {
            let index = *indexes.entry(name.clone()).or_insert(groups.len());
            if index == groups.len() {
                groups.push((name, Vec::new()));
            }
            groups[index].1.push((node.node.as_str(), row));
        }
    }
    groups
}

/// The sum of one counter over a group.
pub(super) fn sum<Row>(rows: &[(&str, &Row)], counter: impl Fn(&Row) -> u64) -> u64 {
    rows.iter().map(|(_, row)| counter(row)).fold(0, u64::saturating_add)
}
