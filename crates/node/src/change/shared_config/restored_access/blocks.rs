//! Compares the `block` entries of two revisions.

use tidegate_http::route::{Condition, ValueTest};
use tidegate_proxy::plan::http_plan::{BlockPlan, RouteMatch};

use super::clients::covers;
use super::pairs::{Pair, Target};
use crate::change::shared_config::request_scope::covers_list;

/// Whether the restored target has no entry for some requests that the current target blocks.
pub(super) fn lifts_block(Pair { current, restored }: Pair<'_>) -> bool {
    blocks(current).any(|block| !blocks(restored).any(|other| blocks_all_of(other, block)))
}

/// The entries of the rule, of the route and of its parent.
fn blocks(target: Target<'_>) -> impl Iterator<Item = &BlockPlan> {
    let parent = target.route().and_then(|route| route.parent).map(|parent| parent.index);
    let all = target.rule.http.iter().flat_map(|http| &http.blocks);
    all.filter(move |block| [None, target.route_index, parent].contains(&block.route))
}

/// Whether `wide` is certain to block every request that `narrow` blocks.
fn blocks_all_of(wide: &BlockPlan, narrow: &BlockPlan) -> bool {
    let any_request = RouteMatch::default();
    let [matches, other] =
        [wide, narrow].map(|block| block.matches.as_ref().unwrap_or(&any_request));
    includes(matches, other)
        && match (&wide.unless, &narrow.unless) {
            (Some(exempt), Some(other)) => includes(other, exempt),
            (exempt, _) => exempt.is_none(),
        }
}

/// Whether `narrow` has all conditions of `wide`, each with the same or fewer values.
fn includes(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let has_header = |(name, accepted): &(String, Vec<String>)| {
        narrow.headers.iter().any(|(other, values)| other == name && covers_list(accepted, values))
    };
    let has_condition =
        |wide: &Condition| narrow.conditions.iter().any(|narrow| is_wider(wide, narrow));
    covers_list(&wide.hosts, &narrow.hosts)
        && covers_list(&wide.paths, &narrow.paths)
        && covers_list(&wide.methods, &narrow.methods)
        && wide.headers.iter().all(has_header)
        && wide.conditions.iter().all(has_condition)
}

fn is_wider(wide: &Condition, narrow: &Condition) -> bool {
    (wide.subject, &wide.name) == (narrow.subject, &narrow.name)
        && match (&wide.test, &narrow.test) {
            (ValueTest::OneOf(accepted), ValueTest::OneOf(values)) => covers_list(accepted, values),
            (ValueTest::Within(networks), ValueTest::Within(others)) => covers(networks, others),
            (test, other) => test == other,
        }
}
