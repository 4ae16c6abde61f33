//! Rate limits.

use super::layout::{Table, Width};
use super::nodes::{TOTAL, group_by_name, missing_nodes, single_node_label, sum};
use crate::admin::api_types::{FromNodes, Limit, Limits};
use crate::admin::humanize;

/// The columns after those that identify a row.
const COLUMNS: [&str; 9] = [
    "COUNTS",
    "SCOPE",
    "ALGORITHM",
    "RATE",
    ">BURST",
    ">ADMITTED",
    ">REJECTED",
    ">ELSEWHERE",
    ">KEYS",
];

const NO_LIMITS: &str = "no rate limits\n";

/// `tidegate limits`.
pub fn limits(view: &Limits, width: Width) -> String {
    let label = single_node_label(&view.node);
    if view.limits.is_empty() {
        return label + NO_LIMITS;
    }
    let mut table = Table::new(&[&["RULE"][..], &COLUMNS].concat());
    for limit in &view.limits {
        table.rows.push([limit.rule.clone()].into_iter().chain(cells(limit)).collect());
    }
    label + &table.render(width)
}

/// `tidegate limits --all-nodes`: one row per limit and node, and a total per limit.
pub fn limits_of_all_nodes(all: &FromNodes<Limits>, width: Width) -> String {
    let mut table = Table::new(&[&["RULE", "NODE"][..], &COLUMNS].concat());
    let groups = group_by_name(all, |view| view.limits.iter().map(|one| (one.rule.clone(), one)));
    for (name, limits) in groups {
        let mut push = |node: &str, cells: [String; 9]| {
            table.rows.push([name.clone(), node.to_owned()].into_iter().chain(cells).collect());
        };
        limits.iter().for_each(|(node, limit)| push(node, cells(limit)));
        if limits.len() > 1 {
            // Nodes track the same keys and debit each other's tokens, so those have no sum.
            let admitted = humanize::count(sum(&limits, |limit| limit.admitted));
            let refused = humanize::count(sum(&limits, |limit| limit.refused));
            let total = ["-", "-", "-", "-", "-", &admitted, &refused, "-", "-"];
            push(TOTAL, total.map(str::to_owned));
        }
    }
    let text = if table.rows.is_empty() { NO_LIMITS.to_owned() } else { table.render(width) };
    text + &missing_nodes(all)
}

fn cells(limit: &Limit) -> [String; 9] {
    let scope = &limit.scope;
    [
        // Older versions do not report it.
        if limit.counts.is_empty() { "-".to_owned() } else { limit.counts.clone() },
        if limit.shadow { format!("{scope}, shadow") } else { scope.clone() },
        limit.algorithm.clone(),
        humanize::limit(&limit.rate_text, limit.rate),
        humanize::rate(limit.burst),
        humanize::count(limit.admitted),
        humanize::count(limit.refused),
        humanize::count(limit.spent_elsewhere),
        humanize::count(limit.keys),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api_types::{NodeAnswer, NodeMissing};
    use crate::admin::fake::FakeNode;

    #[test]
    fn limits_stand_in_columns() {
        let want = "\
this node only (n1); use --all-nodes for the whole cluster
RULE  COUNTS       SCOPE    ALGORITHM     RATE            BURST  ADMITTED  REJECTED  ELSEWHERE  KEYS
web   connections  cluster  token_bucket  300 per second    600      1100       100       2200    12
";
        assert_eq!(limits(&FakeNode::busy().limits, None), want);
    }

    #[test]
    fn all_nodes_are_listed_with_a_total_and_the_missing_ones() {
        let node = |node: &str| NodeAnswer { node: node.into(), answer: FakeNode::busy().limits };
        let missing = vec![NodeMissing { node: "n3\x1b".into(), why: "has failed".into() }];
        let mut all = FromNodes { nodes: vec![node("n1"), node("n2")], missing };
        // As an older version reports it.
        let older = &mut all.nodes[1].answer.limits[0];
        (older.rate, older.rate_text) = (10.0 / 86_400.0, String::new());
        let want = "\
RULE  NODE     COUNTS       SCOPE    ALGORITHM     RATE            BURST  ADMITTED  REJECTED  ELSEWHERE  KEYS
web   n1       connections  cluster  token_bucket  300 per second    600      1100       100       2200    12
web   n2       connections  cluster  token_bucket  10 per day        600      1100       100       2200    12
web   (total)  -            -        -             -                   -      2200       200          -     -
missing: n3? has failed
";
        assert_eq!(limits_of_all_nodes(&all, None), want);
    }
}
