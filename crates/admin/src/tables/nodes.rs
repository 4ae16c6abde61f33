//! Shared parts of the tables that show either one node or every node.

use std::collections::HashMap;

use super::layout::{Table, Width, truncate};
use crate::api_types::NodeResponses;

/// The NODE cell of a row that sums the rows above it.
pub(super) const TOTAL_LABEL: &str = "(total)";

/// A table of counters per rule, with `N` columns after RULE and NODE.
pub(super) struct CounterTable<Row, const N: usize> {
    pub(super) columns: [&'static str; N],
    /// The text that replaces a table without rows.
    pub(super) empty_text: &'static str,
    /// The RULE cell.
    pub(super) name: fn(&Row) -> &str,
    pub(super) cells: fn(&Row) -> [String; N],
    /// The cells of the row that sums one rule over all nodes.
    pub(super) total_cells: fn(&[ReportedRow<'_, Row>]) -> [String; N],
}

impl<Row, const N: usize> CounterTable<Row, N> {
    /// Renders the rows of one node, below a line that names the node.
    pub(super) fn render_single_node(&self, node: &str, rows: &[Row], width: Width) -> String {
        let rows = rows.iter().map(|row| build_row(&[(self.name)(row)], (self.cells)(row)));
        single_node_label(node) + &self.render(&["RULE"], rows.collect(), width)
    }

    /// Renders one row per rule and node, and a total for each rule that several nodes report.
    pub(super) fn render_all_nodes<View>(
        &self,
        responses: &NodeResponses<View>,
        rows: fn(&View) -> &[Row],
        width: Width,
    ) -> String {
        let groups = group_by_name(responses, |view| {
            rows(view).iter().map(|row| ((self.name)(row).to_owned(), row))
        });
        let mut lines = Vec::new();
        for (name, group) in &groups {
            for &(node, row) in group {
                lines.push(build_row(&[name.as_str(), node], (self.cells)(row)));
            }
            if group.len() > 1 {
                lines.push(build_row(&[name.as_str(), TOTAL_LABEL], (self.total_cells)(group)));
            }
        }
        self.render(&["RULE", "NODE"], lines, width)
    }

    fn render(&self, keys: &[&'static str], rows: Vec<Vec<String>>, width: Width) -> String {
        if rows.is_empty() {
            return self.empty_text.to_owned();
        }
        let mut table = Table::new(&[keys, &self.columns[..]].concat());
        table.rows = rows;
        table.render(width)
    }
}

fn build_row<const N: usize>(keys: &[&str], cells: [String; N]) -> Vec<String> {
    keys.iter().map(|key| (*key).to_owned()).chain(cells).collect()
}

/// The line above a table of one node's counters.
fn single_node_label(node: &str) -> String {
    let name = truncate(node, usize::MAX);
    format!("this node only ({name}); use --all-nodes for the whole cluster\n")
}

/// One line for each node whose counters are not included.
pub(super) fn render_missing_nodes<T>(responses: &NodeResponses<T>) -> String {
    let lines = responses
        .missing
        .iter()
        .map(|missing| format!("missing: {} {}", missing.node, missing.why));
    lines.map(|line| truncate(&line, usize::MAX) + "\n").collect()
}

/// A row and the name of the node that reported it.
pub(super) type ReportedRow<'a, Row> = (&'a str, &'a Row);

/// A name and the rows that have it.
pub(super) type Group<'a, Row> = (String, Vec<ReportedRow<'a, Row>>);

/// Groups the named `rows` of every node by name, in order of first appearance.
pub(super) fn group_by_name<'a, View, Row, Rows>(
    responses: &'a NodeResponses<View>,
    rows: impl Fn(&'a View) -> Rows,
) -> Vec<Group<'a, Row>>
where
    Rows: Iterator<Item = (String, &'a Row)>,
{
    let mut groups: Vec<Group<'a, Row>> = Vec::new();
    let mut indexes = HashMap::new();
    for node in &responses.nodes {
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
