//! Rate limits.

use super::layout::Width;
use super::nodes::{CounterTable, render_missing_nodes, sum};
use crate::api_types::{Limit, Limits, NodeResponses};
use crate::humanize;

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
    empty_text: "no rate limits\n",
    name: |limit| &limit.rule,
    cells,
    total_cells,
};

/// `tidegate limits`.
pub fn render_limits(view: &Limits, width: Width) -> String {
    TABLE.render_single_node(&view.node, &view.limits, width)
}

/// `tidegate limits --all-nodes`: one row per limit and node, and a total per limit.
pub fn render_limits_all_nodes(responses: &NodeResponses<Limits>, width: Width) -> String {
    TABLE.render_all_nodes(responses, |view| &view.limits, width) + &render_missing_nodes(responses)
}

fn cells(limit: &Limit) -> [String; 9] {
    let scope = &limit.scope;
    [
        if limit.charged.is_some() { "metered tokens".to_owned() } else { limit.counts.clone() },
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

/// The cells of the row that sums one limit over all nodes. Only admissions and rejections are
/// summed, because nodes track the same keys and deduct each other's tokens.
fn total_cells(limits: &[(&str, &Limit)]) -> [String; 9] {
    let admitted = humanize::count(sum(limits, |limit| limit.admitted));
    let rejected = humanize::count(sum(limits, |limit| limit.refused));
    ["-", "-", "-", "-", "-", &admitted, &rejected, "-", "-"].map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_types::{MissingNode, NodeResponse};
    use crate::fake::FakeNode;

    #[test]
    fn renders_limits() {
        let expected = "\
this node only (n1); use --all-nodes for the whole cluster
RULE  COUNTS       SCOPE    ALGORITHM     RATE            BURST  ADMITTED  REJECTED  ELSEWHERE  KEYS
web   connections  cluster  token_bucket  300 per second    600      1100       100       2200    12
";
        assert_eq!(render_limits(&FakeNode::sample().limits, None), expected);
    }

    #[test]
    fn renders_all_nodes_with_total_and_missing_nodes() {
        let node =
            |node: &str| NodeResponse { node: node.into(), answer: FakeNode::sample().limits };
        let missing = vec![MissingNode { node: "n3\x1b".into(), why: "has failed".into() }];
        let mut responses = NodeResponses { nodes: vec![node("n1"), node("n2")], missing };
        responses.nodes[1].answer.limits[0].rate_text = "10 per day".into();
        let expected = "\
RULE  NODE     COUNTS       SCOPE    ALGORITHM     RATE            BURST  ADMITTED  REJECTED  ELSEWHERE  KEYS
web   n1       connections  cluster  token_bucket  300 per second    600      1100       100       2200    12
web   n2       connections  cluster  token_bucket  10 per day        600      1100       100       2200    12
web   (total)  -            -        -             -                   -      2200       200          -     -
missing: n3? has failed
";
        assert_eq!(render_limits_all_nodes(&responses, None), expected);
    }

    #[test]
    fn metered_limit_counts_tokens() {
        let mut view = FakeNode::sample().limits;
        view.limits[0].charged = Some(0);
        assert!(render_limits(&view, None).contains("web   metered tokens  cluster"));
    }
}
