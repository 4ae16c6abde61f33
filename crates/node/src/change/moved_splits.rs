//! Rejects a change that ends a split, or swaps its weights, by renaming a route or moving its groups.
//! Such a change is not meant to shift traffic, but it would restart a stopped canary.

use std::collections::{BTreeSet, HashMap};

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{IssuedSplit, Split};

use super::matching::{RouteMatches, match_routes};
use super::pool_map::PoolMap;
use super::route_table::RouteTable;
use crate::overrides::split_overrides::{SplitRoute, WeightedGroup, fingerprint};

/// Checks that the change of `map` does not swap the weights of an active split, or end it through a
/// rename or a move of its groups. The error tells the operator how to proceed.
pub(super) fn check_splits(
    map: &PoolMap,
    splits: &HashMap<RuleName, IssuedSplit>,
) -> Result<(), String> {
    let (old, new) = (SplitRoute::all(&map.old), SplitRoute::all(&map.new));
    let matches = match_routes(&old, &new);
    for route in &old {
        let name = &route.name;
        let Some(IssuedSplit { split, .. }) = splits.get(name) else { continue };
        // A split that did not apply before the change has no traffic to protect.
        if route.has_weights && !route.accepts(split) {
            continue;
        }
        let namesake = matches.new.same_name(route);
        if namesake.is_some_and(|edited| swaps_weights(route, edited, split)) {
            return Err(format!(
                "reordering the inline groups of {name} would swap the weights of its split; keep \
                 their order, or write the weights that `tidegate split {name}` shows into the \
                 configuration"
            ));
        }
        let inherits_other_weights = new.iter().any(|parent| {
            let parent_split = splits.get(&parent.name).map(|issued| &issued.split);
            becomes_child_of(&map.new, route, parent)
                && parent.fingerprint() == split.fingerprint
                && parent.weights(parent_split) != parent.split_weights(split)
        });
        if namesake.is_some_and(|edited| renames_groups(route, edited, split))
            || (namesake.is_none() && inherits_other_weights)
            || moves_groups_to_another_route(&matches, route, split)
            || matches.renamed_to(route).iter().any(|new| new.fingerprint() == split.fingerprint)
        {
            let weights = route.format_weights(&route.split_weights(split));
            return Err(format!(
                "renaming {name} or moving its groups would end its split {weights}; write these \
                 weights into the configuration, or first run `tidegate split {name} --reset`"
            ));
        }
    }
    Ok(())
}

/// Whether editing the route from `old` to `new` would make `split` give its weights to the wrong
/// backends. A split identifies inline groups only by position, so reordering them shifts traffic.
/// An edit in which no remaining backend loses weight is allowed, such as replacing the stable
/// backends with the canary's.
///
/// For example, the groups `[stable]` and `[canary]` are split 100 to 0. Listing `[canary]` first
/// would give the canary all traffic.
fn swaps_weights(old: &SplitRoute<'_>, new: &SplitRoute<'_>, split: &Split) -> bool {
    // With another fingerprint, the split no longer applies, so it cannot swap anything.
    if new.fingerprint() != split.fingerprint {
        return false;
    }
    let new_weights = inline_weights(new, split);
    let (mut has_gain, mut has_loss) = (false, false);
    for (backend, before) in inline_weights(old, split) {
        if let Some(&after) = new_weights.get(backend) {
            has_gain |= after > before;
            has_loss |= after < before;
        }
    }
    let moved_groups = new.moved_weights(split, &old.backend_hashes());
    (has_gain && has_loss) || moved_groups.iter().any(|(before, after)| after < before)
}

/// For each backend, the total weight that `split` gives to the inline groups that list it.
fn inline_weights<'a>(route: &SplitRoute<'a>, split: &Split) -> HashMap<&'a str, u32> {
    let mut weights = HashMap::<&str, u32>::new();
    // A split stores the weights of inline groups first.
    for (group, weight) in route.inline_groups().zip(&split.weights) {
        for backend in group.addresses() {
            *weights.entry(backend).or_default() += u32::from(*weight);
        }
    }
    weights
}

/// Whether `split` ends although the groups keep their backends and configured weights.
///
/// For example, the upstream `canary` is renamed to `next`. The split refers to the old name, so
/// the route would return to its configured weights.
fn renames_groups(old: &SplitRoute<'_>, new: &SplitRoute<'_>, split: &Split) -> bool {
    if old.has_weights {
        return !new.accepts(split) && unnamed_groups(old) == unnamed_groups(new);
    }
    // An older version reports no weights, but the fingerprint of the split covers them.
    new.fingerprint() != split.fingerprint && fingerprint_as(new, old) == Some(split.fingerprint)
}

/// The configured weight and the addresses of each group, for comparing routes regardless of
/// upstream names and group order.
fn unnamed_groups<'a>(route: &SplitRoute<'a>) -> BTreeSet<(u32, Vec<&'a str>)> {
    route.groups.iter().map(|group| (group.weight, group.addresses())).collect()
}

/// Whether the groups of `old` have left for another route, with their configured weights. This finds
/// a route whose name and match both change.
///
/// For example, `web/api` with the groups `stable` and `canary` becomes `web/v2` with another path.
/// `web/v2` now has two of those groups, and had none before, while `web/api` keeps none. If
/// `web/api` kept both groups, `web/v2` would be a copy, and the split would continue.
fn moves_groups_to_another_route<'a>(
    matches: &RouteMatches<'_, SplitRoute<'a>>,
    old: &SplitRoute<'a>,
    split: &Split,
) -> bool {
    let kept_by_old_route = count_common_groups(old, matches.new.same_name(old));
    for new in matches.new.routes() {
        let keeps_weights = new.fingerprint() == split.fingerprint
            || fingerprint_as(new, old) == Some(split.fingerprint);
        if !keeps_weights {
            continue;
        }
        // Routes can share backends, so only a gain is evidence of a move.
        let had_before = count_common_groups(old, matches.old.same_name(new));
        let has_now = count_common_groups(old, Some(new));
        if has_now > had_before && has_now > kept_by_old_route {
            return true;
        }
    }
    false
}

/// Whether the match of `old` now belongs to a nested route that uses the groups of `parent`.
///
/// For example, the route for `/api/v2` loses its groups and is nested under `/api`. Its requests
/// then follow the split of `/api` instead of its own.
fn becomes_child_of(new_table: &RouteTable, old: &SplitRoute<'_>, parent: &SplitRoute<'_>) -> bool {
    let Some(children) = new_table.inheriting.get(&parent.name) else { return false };
    // A route of another rule may have had this match all along.
    children.iter().any(|child| child.request_hash == old.as_ref().request_hash)
        && old.name.0.starts_with(&format!("{}/", parent.rule_name()))
}

fn count_common_groups(route: &SplitRoute<'_>, other: Option<&SplitRoute<'_>>) -> usize {
    let Some(other) = other else { return 0 };
    route.groups.iter().filter(|group| has_group(other, group)).count()
}

/// Whether `route` has a group with the same upstream as `group`, or with a backend in common. One
/// common backend is enough, because a group can gain or lose backends in the same edit.
fn has_group(route: &SplitRoute<'_>, group: &WeightedGroup<'_>) -> bool {
    route.groups.iter().any(|candidate| {
        (group.upstream.is_some() && candidate.upstream == group.upstream)
            || group.backends.keys().any(|address| candidate.backends.contains_key(address))
    })
}

/// The fingerprint that `new` would have with the upstream names and the group order of `old`.
/// Returns `None` if their groups have different backends.
fn fingerprint_as(new: &SplitRoute<'_>, old: &SplitRoute<'_>) -> Option<u64> {
    if new.groups.len() != old.groups.len() {
        return None;
    }
    let mut unmatched = Vec::from_iter(&new.groups);
    let mut renamed = Vec::new();
    for group in &old.groups {
        let index =
            unmatched.iter().position(|other| other.backends.keys().eq(group.backends.keys()))?;
        renamed.push((group.upstream, unmatched.remove(index).weight));
    }
    Some(fingerprint(renamed))
}
