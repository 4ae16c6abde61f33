//! Decides what a change of the configuration does to each split. A split follows its route to a new
//! name. A change that would end it by moving its groups, or swap its weights, is rejected: such a
//! change is not meant to shift traffic, but it would restart a stopped canary.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{IssuedSplit, Split};

use super::pool_map::PoolMap;
use super::route_table::RouteTable;
use crate::overrides::split_overrides::{SplitRoute, WeightedGroup, fingerprint};

/// The latest split or reset of each route.
pub(super) type Splits = HashMap<RuleName, IssuedSplit>;

/// The splits that one change affects.
pub(super) struct SplitChange<'a> {
    map: &'a PoolMap,
    stored: &'a Splits,
    old: BTreeMap<RuleName, SplitRoute<'a>>,
    new: BTreeMap<RuleName, SplitRoute<'a>>,
}

impl<'a> SplitChange<'a> {
    pub(super) fn new(map: &'a PoolMap, stored: &'a Splits) -> Self {
        let (old, new) = (SplitRoute::by_name(&map.old), SplitRoute::by_name(&map.new));
        SplitChange { map, stored, old, new }
    }

    /// The splits to issue for the renamed routes. The originals stay for the nodes that have the old
    /// configuration. Resets are copied too, so that undoing a rename does not restore a split.
    pub(super) fn copies(&self) -> Splits {
        let mut copies = Splits::new();
        for (name, route) in &self.old {
            let Some(original) = self.stored.get(name) else { continue };
            let Some(renamed) = self.renamed(route) else { continue };
            let current = self.stored.get(&renamed.name);
            let copy = original.copy_to(&renamed.name);
            let has_effect = if original.is_reset() {
                current.is_some_and(|current| !current.is_reset())
            } else {
                applied_before(route, &original.split) && renamed.accepts(&copy.split)
            };
            if has_effect
                && current.is_none_or(|current| current.since_ms < original.since_ms)
                && copy.split.fits_wire_format()
            {
                copies.insert(renamed.name.clone(), copy);
            }
        }
        copies
    }

    /// Returns a warning for each split that the change ends, or whose inline groups it edits.
    ///
    /// # Errors
    /// The change swaps the weights of a split, or ends it by accident. The error tells the operator
    /// how to proceed.
    pub(super) fn check(&self) -> Result<Vec<String>, String> {
        let mut next = self.stored.clone();
        next.extend(self.copies());
        let mut warnings = Vec::new();
        for (name, route) in &self.old {
            let Some(issued) = self.stored.get(name) else { continue };
            let split = &issued.split;
            if issued.is_reset() || !applied_before(route, split) {
                continue;
            }
            let renamed = self.renamed(route);
            let edited = renamed.or(self.new.get(name));
            if edited.is_some_and(|edited| swaps_weights(route, edited, split)) {
                return Err(format!(
                    "reordering the inline groups of {name} would swap the weights of its split; keep \
                     their order, or write the weights that `tidegate split {name}` shows into the \
                     configuration"
                ));
            }
            // The renamed route has a newer split if the operator has changed it on another node.
            let next_split = edited.and_then(|edited| split_of(&next, edited));
            let has_followed = renamed.is_some() && next_split.is_some();
            if !has_followed && self.ends_by_accident(route, split, &next) {
                let weights = route.format_weights(&route.split_weights(split));
                return Err(format!(
                    "renaming {name} or moving its groups would end its split {weights}; write these \
                     weights into the configuration, or first run `tidegate split {name} --reset`"
                ));
            }
            warnings.extend(split_warning(route, split, edited, next_split));
        }
        Ok(warnings)
    }

    fn renamed(&self, route: &SplitRoute<'_>) -> Option<&SplitRoute<'a>> {
        self.new.get(self.map.renamed_route(&route.name)?)
    }

    /// Whether the requests or the groups of `route` keep their configured weights, but lose `split`.
    fn ends_by_accident(&self, route: &SplitRoute<'_>, split: &Split, next: &Splits) -> bool {
        let loses_split = match self.new.get(&route.name) {
            Some(edited) => renames_groups(route, edited, split),
            None => self.new.values().any(|parent| {
                becomes_child_of(&self.map.new, route, parent)
                    && parent.fingerprint() == split.fingerprint
                    && parent.weights(split_of(next, parent)) != parent.split_weights(split)
            }),
        };
        loses_split
            || self.moves_groups_to_another_route(route, split)
            || self.moves_match_to_another_route(route, split)
    }

    /// Whether the match of `old` has left for another route with the same configured weights, as when
    /// two routes swap their names.
    fn moves_match_to_another_route(&self, old: &SplitRoute<'_>, split: &Split) -> bool {
        let Some(hash) = old.as_ref().request_hash else { return false };
        if self.new.get(&old.name).is_some_and(|edited| edited.as_ref().request_hash == Some(hash))
        {
            return false;
        }
        let mut routes = self.map.routes_gaining(hash).iter().filter_map(|name| self.new.get(name));
        routes.any(|new| new.fingerprint() == split.fingerprint)
    }

    /// Whether the groups of `old` have left for another route, with their configured weights. This
    /// finds a route whose name, match and backends all change.
    ///
    /// For example, `web/api` with the groups `stable` and `canary` becomes `web/v2` with another path.
    /// `web/v2` now has two of those groups, and had none before, while `web/api` keeps none. If
    /// `web/api` kept both groups, `web/v2` would be a copy, and the split would continue.
    fn moves_groups_to_another_route(&self, old: &SplitRoute<'_>, split: &Split) -> bool {
        let kept_by_old_route = count_common_groups(old, self.new.get(&old.name));
        for (name, new) in &self.new {
            let keeps_weights = new.fingerprint() == split.fingerprint
                || fingerprint_as(new, old) == Some(split.fingerprint);
            if !keeps_weights {
                continue;
            }
            // Routes can share backends, so only a gain is evidence of a move.
            let had_before = count_common_groups(old, self.old.get(name));
            let has_now = count_common_groups(old, Some(new));
            if has_now > had_before && has_now > kept_by_old_route {
                return true;
            }
        }
        false
    }
}

/// Whether `split` applied to the old `route`. That is assumed if its weights are unknown.
fn applied_before(route: &SplitRoute<'_>, split: &Split) -> bool {
    !route.has_weights || route.accepts(split)
}

/// The split that applies to `route`.
fn split_of<'s>(splits: &'s Splits, route: &SplitRoute<'_>) -> Option<&'s Split> {
    splits.get(&route.name).map(|issued| &issued.split).filter(|split| route.accepts(split))
}

/// Describes the effect on `split` of editing the route `old` into `new`, to which `next_split` applies.
fn split_warning(
    old: &SplitRoute<'_>,
    split: &Split,
    new: Option<&SplitRoute<'_>>,
    next_split: Option<&Split>,
) -> Option<String> {
    let ended = format!(
        "the configured groups of {} change, which ends its split {}",
        old.name,
        old.describe(Some(split))
    );
    let Some(new) = new else { return Some(ended) };
    let (name, weights) = (&new.name, new.describe_backends(next_split));
    if next_split.is_none() {
        return Some(format!("{ended}; the weights become {weights}"));
    }
    if new.backend_hashes() == old.backend_hashes() {
        return None;
    }
    Some(format!(
        "the inline groups of {name} change, and its split still applies by position: {weights}; \
         change the weights with `tidegate split {name}`"
    ))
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
    !new.accepts(split) && unnamed_groups(old) == unnamed_groups(new)
}

/// The configured weight and the addresses of each group, for comparing routes regardless of
/// upstream names and group order.
fn unnamed_groups<'a>(route: &SplitRoute<'a>) -> BTreeSet<(u32, Vec<&'a str>)> {
    route.groups.iter().map(|group| (group.weight, group.addresses())).collect()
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
