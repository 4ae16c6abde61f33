//! Decides what a change of the configuration does to each split.
//!
//! A new route or upstream that takes requests from a split one, and has the same groups, gets that
//! split too. Nodes with the old and the new configuration read the same splits, so only a new name
//! can get one. A change that would give the requests to an existing name with other weights, or swap
//! the weights, is rejected: it is not meant to shift traffic, but it would restart a stopped canary.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::{IssuedSplit, Split};

use super::matching::unique_pairs;
use super::pool_map::PoolMap;
use crate::overrides::split_overrides::{SplitRoute, WeightedGroup, fingerprint};

/// The latest split or reset of each route and upstream.
pub(super) type Splits = HashMap<RuleName, IssuedSplit>;

/// The splits that one change affects.
pub(super) struct SplitChange<'a> {
    stored: &'a Splits,
    old: BTreeMap<RuleName, SplitRoute<'a>>,
    new: BTreeMap<RuleName, SplitRoute<'a>>,
    /// For each old name, the other names that take over its requests.
    successors: BTreeMap<RuleName, Vec<Successor>>,
}

struct Successor {
    name: RuleName,
    /// See [`super::takeovers::Takeover::is_fallback`].
    is_fallback: bool,
}

impl<'a> SplitChange<'a> {
    pub(super) fn new(map: &'a PoolMap, stored: &'a Splits) -> Self {
        let (old, new) = (SplitRoute::by_name(&map.old), SplitRoute::by_name(&map.new));
        let mut change = SplitChange { stored, old, new, successors: BTreeMap::new() };
        if stored.values().all(IssuedSplit::is_reset) {
            return change;
        }
        let (old, new) = (&change.old, &change.new);
        for takeover in map.takeovers(|from, to| old.contains_key(from) && new.contains_key(to)) {
            let successor =
                Successor { name: takeover.to.clone(), is_fallback: takeover.is_fallback };
            change.successors.entry(takeover.from.clone()).or_default().push(successor);
        }
        for (from, name) in change.renames_with_other_requests() {
            change.successors.entry(from).or_default().push(Successor { name, is_fallback: false });
        }
        change
    }

    /// The splits to issue for the new names. The originals stay for the nodes that have the old
    /// configuration. Resets are copied too, so that undoing a rename does not restore a split.
    pub(super) fn copies(&self) -> Splits {
        let mut copies = Splits::new();
        for (name, route) in &self.old {
            let Some(original) = self.stored.get(name) else { continue };
            for (next, _) in self.successors_of(name) {
                let Some(copy) = self.copy(route, original, next) else { continue };
                // If several routes become one, the latest split wins, and any split beats a reset.
                let rank = |issued: &IssuedSplit| (!issued.is_reset(), issued.since_ms);
                if copies.get(&next.name).is_none_or(|other| rank(other) < rank(&copy)) {
                    copies.insert(next.name.clone(), copy);
                }
            }
        }
        copies
    }

    /// Returns a warning for each split that the change ends, that some of its requests leave, or
    /// whose inline groups it edits.
    ///
    /// # Errors
    /// The change swaps the weights of a split, or ends it by accident. The error tells the operator
    /// how to proceed.
    pub(super) fn check(&self) -> Result<Vec<String>, String> {
        let (copies, mut next_splits) = (self.copies(), self.stored.clone());
        next_splits.extend(copies.clone());
        let mut warnings = Vec::new();
        for (name, route) in &self.old {
            let Some(issued) = self.stored.get(name) else { continue };
            let split = &issued.split;
            if issued.is_reset() || !applied_before(route, split) {
                continue;
            }
            let (mut edited, mut has_followed) = (self.new.get(name), false);
            for (next, is_fallback) in self.successors_of(name) {
                let next_split = split_of(&next_splits, next);
                let is_new = !self.old.contains_key(&next.name);
                // A new name has a newer split if the operator has changed it on another node.
                has_followed |= is_new && next_split.is_some();
                let Some(expected) = weights_in(next, route, split) else {
                    // A renamed route can have other inline backends.
                    if is_new && next_split.is_some() {
                        edited = edited.or(Some(next));
                    }
                    continue;
                };
                if has_same_shares(&expected, &next.weights(next_split)) {
                    has_followed = true;
                    continue;
                }
                let is_occupied = copies.contains_key(&next.name) || !is_new && !is_fallback;
                if is_occupied && has_same_configuration(next, route, split) {
                    return Err(conflict(route, split, next, &expected));
                }
                warnings.push(format!(
                    "{} takes requests from {name}, but not its split {}; their weights become {}",
                    next.name,
                    route.format_weights(&route.split_weights(split)),
                    next.describe(next_split),
                ));
            }
            if edited.is_some_and(|edited| swaps_weights(route, edited, split)) {
                return Err(format!(
                    "reordering the inline groups of {name} would swap the weights of its split; keep \
                     their order, or write the weights that `tidegate split {name}` shows into the \
                     configuration"
                ));
            }
            if self.new.get(name).is_some_and(|edited| renames_groups(route, edited, split))
                || !has_followed && self.moves_groups_to_another_route(route, split)
            {
                let weights = route.format_weights(&route.split_weights(split));
                return Err(format!(
                    "renaming {name} or moving its groups would end its split {weights}; write these \
                     weights into the configuration, or first run `tidegate split {name} --reset`"
                ));
            }
            if edited.is_some() || !has_followed {
                let next_split = edited.and_then(|edited| split_of(&next_splits, edited));
                warnings.extend(split_warning(route, split, edited, next_split));
            }
        }
        Ok(warnings)
    }

    /// The routes that take over requests from `name`, each with [`Successor::is_fallback`].
    fn successors_of(&self, name: &RuleName) -> impl Iterator<Item = (&SplitRoute<'a>, bool)> {
        let successors = self.successors.get(name).into_iter().flatten();
        successors.map(|successor| (&self.new[&successor.name], successor.is_fallback))
    }

    /// The split or reset to issue for `next`, which takes requests from `route`.
    fn copy(
        &self,
        route: &SplitRoute<'_>,
        original: &IssuedSplit,
        next: &SplitRoute<'_>,
    ) -> Option<IssuedSplit> {
        let current = self.stored.get(&next.name);
        // A name whose split has ended with its route starts again when the route returns.
        let is_outdated = |current: &IssuedSplit| {
            current.since_ms < original.since_ms || current.split.has_ended()
        };
        if self.old.contains_key(&next.name) || !current.is_none_or(is_outdated) {
            return None;
        }
        let (copy, is_renamed) =
            (original.copy_to(&next.name), !self.new.contains_key(&route.name));
        if original.is_reset() {
            let has_effect = is_renamed && current.is_some_and(|current| !current.is_reset());
            return has_effect.then_some(copy);
        }
        if !applied_before(route, &original.split) {
            return None;
        }
        let split = match weights_in(next, route, &original.split) {
            Some(weights) if has_same_configuration(next, route, &original.split) => {
                let weights = weights.into_iter().map(|weight| weight as u16);
                next.split(&next.group_names().into_iter().zip(weights).collect()).ok()?
            }
            None if is_renamed => copy.split,
            _ => return None,
        };
        (next.accepts(&split) && split.fits_wire_format()).then_some(IssuedSplit { split, ..copy })
    }

    /// Pairs the removed and the added names that have the same groups but share no request, as when
    /// a route's name and match both change. A layout from 0.8.0 has no matches, so it needs this too.
    fn renames_with_other_requests(&self) -> Vec<(RuleName, RuleName)> {
        let (mut removed, mut continued) = (Vec::new(), HashSet::new());
        for route in self.old.values().filter(|route| !self.new.contains_key(&route.name)) {
            let successors =
                self.successors_of(&route.name).filter(|(_, is_fallback)| !is_fallback);
            let names = Vec::from_iter(successors.map(|(next, _)| &next.name));
            if names.is_empty() {
                removed.push(route);
            }
            continued.extend(names);
        }
        let is_added = |name: &RuleName| !self.old.contains_key(name) && !continued.contains(name);
        let added = Vec::from_iter(self.new.values().filter(|route| is_added(&route.name)));
        // The routes of a renamed rule often have the same groups, but they keep their own names.
        let mut pairs = unique_pairs(&removed, &added, |route| {
            (group_identities(route), route.name.0.rsplit('/').next())
        });
        pairs.extend(unique_pairs(&removed, &added, group_identities));
        let pairs = pairs.into_iter().map(|(from, to)| (from.name.clone(), to.name.clone()));
        BTreeSet::from_iter(pairs).into_iter().collect()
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
            let keeps_weights =
                new.fingerprint() == split.fingerprint || has_same_configuration(new, old, split);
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

fn count_common_groups(route: &SplitRoute<'_>, other: Option<&SplitRoute<'_>>) -> usize {
    let Some(other) = other else { return 0 };
    route.groups.iter().filter(|group| has_group(other, group)).count()
}

/// Whether `route` has a group like `group`.
fn has_group(route: &SplitRoute<'_>, group: &WeightedGroup<'_>) -> bool {
    route.groups.iter().any(|candidate| candidate.is_like(group))
}

/// Each group as its upstream or its inline backends, regardless of their order.
fn group_identities<'a>(route: &SplitRoute<'a>) -> BTreeSet<Vec<&'a str>> {
    let identity = |group: &WeightedGroup<'a>| match group.upstream {
        Some(_) => vec![&*group.pool.0],
        None => group.addresses(),
    };
    route.groups.iter().map(identity).collect()
}

/// The weights that the `split` of `old` gives to the groups of `new`, if both have the same groups.
fn weights_in(new: &SplitRoute<'_>, old: &SplitRoute<'_>, split: &Split) -> Option<Vec<u32>> {
    let weights = old.split_weights(split);
    Some(new.positions_in(old)?.into_iter().map(|position| weights[position]).collect())
}

/// Whether `new` has the groups of `old`, with the configured weights that `split` was issued for.
fn has_same_configuration(new: &SplitRoute<'_>, old: &SplitRoute<'_>, split: &Split) -> bool {
    let Some(positions) = old.positions_in(new) else { return false };
    let weights = positions.into_iter().map(|position| new.groups[position].weight);
    let names = old.groups.iter().map(|group| group.upstream);
    fingerprint(names.zip(weights).collect()) == split.fingerprint
}

fn has_same_shares(left: &[u32], right: &[u32]) -> bool {
    let [left_total, right_total] =
        [left, right].map(|weights| weights.iter().copied().map(u64::from).sum::<u64>());
    let mut pairs = left.iter().zip(right);
    pairs.all(|(left, right)| u64::from(*left) * right_total == u64::from(*right) * left_total)
}

/// The error for requests that would leave the `split` of `old` for other weights of `new`.
fn conflict(old: &SplitRoute<'_>, split: &Split, new: &SplitRoute<'_>, expected: &[u32]) -> String {
    format!(
        "{to} has other weights, so giving it requests of {from} would end its split {} for them; \
         first give both the same weights, as with `tidegate split {to} {}`, or run `tidegate split \
         {from} --reset`",
        old.format_weights(&old.split_weights(split)),
        new.format_weights(expected),
        from = old.name,
        to = new.name,
    )
}

#[cfg(test)]
mod tests;
