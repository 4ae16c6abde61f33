//! Rate limits.

use super::layout::Width;
use super::nodes::{CounterTable, missing_nodes, sum};
use crate::admin::api_types::{FromNodes, Limit, Limits};
use crate::admin::humanize;

const TABLE: CounterTable<Limit, 9> = CounterTable {
    columns: [
        "COUNTS",
        "SCOPE",
        "ALGORITHM",
        "RATE",
        ">BURST",
        ">ADMITTED",
        ">REJECTED",
        ">ELSEWHERE",
        ">KEYS",
    ],
    empty: "no rate limits\n",
    name: |limit| &limit.rule,
    cells,
    total_cells,
};

/// `tidegate limits`.
pub fn limits(view: &Limits, width: Width) -> String {
    TABLE.single_node(&view.node, &view.limits, width)
}

/// `tidegate limits --all-nodes`: one row per limit and node, and a total per limit.
pub fn limits_of_all_nodes(all: &FromNodes<Limits>, width: Width) -> String {
    TABLE.all_nodes(all, |view| &view.limits, width) + &missing_nodes(all)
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

/// Nodes track the same keys and deduct each other's tokens, so those columns have no total.
fn total_cells(limits: &[(&str, &Limit)]) -> [String; 9] {
    let admitted = humanize::count(sum(limits, |limit| limit.admitted));
    let rejected = humanize::count(sum(limits, |limit| limit.refused));
    ["-", "-", "-", "-", "-", &admitted, &rejected, "-", "-"].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::api_types::{NodeAnswer, NodeMissing};
    use crate::admin::fake::FakeNode;

    #[test]
    fn renders_limits() {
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
