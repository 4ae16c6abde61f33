//! Applies traffic splits to the configuration, as a pure function of the plan and the overrides.
//!
//! A split applies only while the route has the groups and configured weights that it was issued
//! for. Named groups may be reordered. The backends within a group may change, so that scaling a
//! service does not undo a rollback. Inline groups are identified by position, so a split does not
//! apply if one of them has moved.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::base::{RuleName, stable_hash};
use crate::cluster::overrides::{IssuedSplit, Split};
use crate::config::Plan;
use crate::internal::proxy::RuleSpec;
use crate::internal::proxy::http_plan::{Group, RouteAction, RoutePlan};

/// A route with several groups.
pub(super) struct SplitRoute<'a> {
    /// `rule/route`.
    pub(super) name: RuleName,
    pub(super) rule: &'a RuleName,
    pub(super) plan: &'a RoutePlan,
}

impl<'a> SplitRoute<'a> {
    pub(super) fn all(plan: &'a Plan) -> impl Iterator<Item = Self> {
        plan.rules
            .iter()
            .flat_map(|rule| routes(rule).filter_map(|route| Self::new(&rule.name, route)))
    }

    fn new(rule: &'a RuleName, plan: &'a RoutePlan) -> Option<Self> {
        let name = || RuleName::from(format!("{rule}/{}", plan.name).as_str());
        (plan.action.groups().len() > 1).then(|| SplitRoute { name: name(), rule, plan })
    }

    /// The name of each group in commands: its upstream, or else its position.
    pub(super) fn group_names(&self) -> Vec<String> {
        let groups = self.plan.action.groups();
        let name = |(index, group): (usize, &Group)| {
            group.pool.upstream.as_deref().map_or_else(|| (index + 1).to_string(), str::to_owned)
        };
        groups.iter().enumerate().map(name).collect()
    }

    /// The weights in effect: those of `split` if it applies, or else the configured ones.
    pub(super) fn weights(&self, split: Option<&Split>) -> Vec<u32> {
        let mut weights =
            Vec::from_iter(self.plan.action.groups().iter().map(|group| group.weight));
        if let Some(split) = split.filter(|split| self.accepts(split)) {
            for ((index, _), weight) in self.stored_order().zip(&split.weights) {
                weights[index] = u32::from(*weight);
            }
        }
        weights
    }

    /// Formats the weights in effect as arguments of `tidegate split`.
    pub(super) fn describe(&self, split: Option<&Split>) -> String {
        let pairs = self.group_names().into_iter().zip(self.weights(split));
        Vec::from_iter(pairs.map(|(name, weight)| format!("{name}={weight}"))).join(" ")
    }

    /// Hashes the backends of each inline group.
    pub(super) fn backend_hashes(&self) -> Vec<u32> {
        inline_hashes(&self.layout())
    }

    /// Formats the weights in effect, with the backends of each group.
    pub(super) fn describe_backends(&self, split: &Split) -> String {
        let pairs = self.group_names().into_iter().zip(self.weights(Some(split)));
        let groups = pairs.zip(self.layout()).map(|((name, weight), (_, backends))| {
            format!("{name}={weight} [{}]", Vec::from_iter(backends).join(", "))
        });
        Vec::from_iter(groups).join(" ")
    }

    pub(super) fn accepts(&self, split: &Split) -> bool {
        split.fingerprint == self.fingerprint()
            && split.weights.len() == self.plan.action.groups().len()
            && split.weights.iter().any(|weight| *weight > 0)
            && self.moved_weights(split, &split.backend_hashes).iter().all(|(old, new)| old == new)
    }

    /// The old and new weight under `split` of each inline group that has left its position in the
    /// `previous` backend hashes for another position.
    fn moved_weights(&self, split: &Split, previous: &[u32]) -> Vec<(u16, u16)> {
        let current = self.backend_hashes();
        let has_changed = |index: &usize| current.get(*index) != previous.get(*index);
        let moves = (0..previous.len()).filter(has_changed).filter_map(|from| {
            let to =
                (0..current.len()).find(|to| has_changed(to) && current[*to] == previous[from])?;
            Some((*split.weights.get(from)?, *split.weights.get(to)?))
        });
        moves.collect()
    }

    /// Whether both routes have groups with the same weights and backends, under any names.
    pub(super) fn has_groups_of(&self, other: &SplitRoute<'_>) -> bool {
        let [left, right] = [self.plan, other.plan].map(|plan| {
            BTreeSet::from_iter(plan.action.groups().iter().map(|group| {
                let addresses = group.pool.backends.iter().map(|backend| &backend.address);
                (group.weight, BTreeSet::from_iter(addresses))
            }))
        });
        left == right
    }

    /// Whether both routes select the same requests within their rules.
    pub(super) fn has_match_of(&self, other: &SplitRoute<'_>) -> bool {
        self.plan.matches == other.plan.matches && self.plan.conditions == other.plan.conditions
    }

    /// The upstream name and the backends of each group.
    pub(super) fn layout(&self) -> Vec<(Option<&str>, BTreeSet<String>)> {
        Vec::from_iter(self.plan.action.groups().iter().map(|group| {
            let addresses = group.pool.backends.iter().map(|backend| backend.address.to_string());
            (group.pool.upstream.as_deref(), BTreeSet::from_iter(addresses))
        }))
    }

    /// Whether `split` would shift traffic between backends of the `previous` inline groups, which
    /// it identifies only by position. Promoting a canary is no swap, because no remaining backend
    /// loses weight.
    pub(super) fn swaps_weights(
        &self,
        split: &Split,
        previous: &[(Option<&str>, BTreeSet<String>)],
    ) -> bool {
        let (old, new) = (inline_weights(split, previous), inline_weights(split, &self.layout()));
        let changes = || old.iter().filter_map(|(name, weight)| Some(new.get(name)?.cmp(weight)));
        let is_swap = changes().any(Ordering::is_lt) && changes().any(Ordering::is_gt);
        let moves = self.moved_weights(split, &inline_hashes(previous));
        split.fingerprint == self.fingerprint()
            && (is_swap || moves.iter().any(|(old, new)| new < old))
    }

    /// Builds the split that sets `requested`. No weights, or the configured ones, give a reset.
    pub(super) fn split(&self, requested: &BTreeMap<String, u16>) -> Result<Split, String> {
        if requested.is_empty() {
            return Ok(Split::reset(self.name.clone()));
        }
        let names = self.group_names();
        let mut weights = vec![None; names.len()];
        for (group, weight) in requested {
            let position = || group.trim_start_matches('#').parse::<usize>().ok()?.checked_sub(1);
            let index = names.iter().position(|name| name == group).or_else(position);
            let slot = index.and_then(|index| weights.get_mut(index));
            if slot.ok_or_else(|| format!("unknown group `{group}`"))?.replace(*weight).is_some() {
                return Err(format!("the group `{group}` is listed twice"));
            }
        }
        let weights: Option<Vec<u16>> =
            self.stored_order().map(|(index, _)| weights[index]).collect();
        let weights = weights.ok_or("every group needs a weight")?;
        let mut backend_hashes = self.backend_hashes();
        backend_hashes.truncate(Split::max_backend_hashes(weights.len()));
        let split = Split {
            route: self.name.clone(),
            weights,
            fingerprint: self.fingerprint(),
            backend_hashes,
        };
        if !self.accepts(&split) {
            return Err("at least one weight must be above 0".to_owned());
        }
        let is_configured = self.weights(Some(&split)) == self.weights(None);
        Ok(if is_configured { Split::reset(split.route) } else { split })
    }

    /// The groups with their positions, in the order of [`Split::weights`].
    fn stored_order(&self) -> impl Iterator<Item = (usize, &Group)> {
        let mut groups = Vec::from_iter(self.plan.action.groups().iter().enumerate());
        groups.sort_by(|(_, a), (_, b)| a.pool.upstream.cmp(&b.pool.upstream));
        groups.into_iter()
    }

    pub(super) fn fingerprint(&self) -> u64 {
        let groups = self.plan.action.groups().iter();
        fingerprint(groups.map(|group| (group.pool.upstream.as_deref(), group.weight)).collect())
    }

    /// The fingerprint that this route would have with the upstream names and the order of the
    /// `previous` groups. Returns `None` if those groups have other backends.
    pub(super) fn fingerprint_as(
        &self,
        previous: &[(Option<&str>, BTreeSet<String>)],
    ) -> Option<u64> {
        let mut unmatched = Vec::from_iter(self.plan.action.groups());
        let mut renamed = Vec::new();
        for (upstream, addresses) in previous {
            let index = unmatched.iter().position(|group| {
                let current = group.pool.backends.iter().map(|backend| backend.address.to_string());
                BTreeSet::from_iter(current) == *addresses
            })?;
            renamed.push((*upstream, unmatched.remove(index).weight));
        }
        unmatched.is_empty().then(|| fingerprint(renamed))
    }
}

/// Returns `plan` with the weights of the `splits` that apply to `file_plan`, which is the same
/// plan without backend overrides.
pub(super) fn apply<'a>(
    mut plan: Cow<'a, Plan>,
    file_plan: &Plan,
    splits: &HashMap<RuleName, IssuedSplit>,
) -> Cow<'a, Plan> {
    if splits.is_empty() {
        return plan;
    }
    let by_route: HashMap<_, _> = SplitRoute::all(file_plan)
        .filter_map(|route| {
            let weights = route.weights(Some(&splits.get(&route.name)?.split));
            Some((route.name, weights))
        })
        .collect();
    for rule in plan.to_mut().rules.iter_mut() {
        for route in rule.http.iter_mut().flat_map(|http| &mut http.routes) {
            let weights = SplitRoute::new(&rule.name, route)
                .and_then(|route| by_route.get(&route.name).cloned());
            if let (Some(weights), RouteAction::Forward(groups)) = (weights, &mut route.action) {
                groups.iter_mut().zip(weights).for_each(|(group, weight)| group.weight = weight);
            }
        }
    }
    plan
}

/// Whether the groups of `split` have left their route for another route of `plan`, where they have
/// their old configured weights. `previous` returns the earlier layout of a route.
pub(super) fn is_renamed<'a>(
    plan: &Plan,
    split: &Split,
    previous: impl Fn(&RuleName) -> Vec<(Option<&'a str>, BTreeSet<String>)>,
) -> bool {
    let groups = previous(&split.route);
    // A group can gain or lose backends in the same edit.
    let kept_groups = |layout: Vec<(Option<&str>, BTreeSet<String>)>| {
        let kept = groups.iter().filter(|(upstream, backends)| {
            layout.iter().any(|(name, listed)| {
                upstream.is_some() && name == upstream || !listed.is_disjoint(backends)
            })
        });
        kept.count()
    };
    let namesake = SplitRoute::all(plan).find(|route| route.name == split.route);
    let in_namesake = namesake.map_or(0, |route| kept_groups(route.layout()));
    SplitRoute::all(plan).any(|route| {
        let fingerprints = [Some(route.fingerprint()), route.fingerprint_as(&groups)];
        fingerprints.contains(&Some(split.fingerprint))
            && kept_groups(route.layout()) > in_namesake.max(kept_groups(previous(&route.name)))
    })
}

/// The weights of all groups of `rule`.
pub(super) fn group_weights(rule: &RuleSpec) -> impl Iterator<Item = u32> {
    routes(rule).flat_map(|route| route.action.groups()).map(|group| group.weight)
}

/// The note for `tidegate backend weight` if a pool that it changed is one of several groups.
pub(super) fn backend_weight_note(plan: &Plan, is_changed: impl Fn(&RuleName) -> bool) -> String {
    let route = SplitRoute::all(plan)
        .find(|route| route.plan.action.groups().iter().any(|group| is_changed(&group.pool.rule)));
    route.map_or_else(String::new, |route| {
        format!(
            "; this applies only within its group, whose share of requests is unchanged: set that \
             with `tidegate split {} {}=WEIGHT`",
            route.name,
            route.group_names().join("=WEIGHT ")
        )
    })
}

/// For each backend, the total weight that `split` gives to the inline `groups` that list it.
fn inline_weights(
    split: &Split,
    groups: &[(Option<&str>, BTreeSet<String>)],
) -> HashMap<String, u32> {
    let mut weights = HashMap::<String, u32>::new();
    // A split stores the weights of inline groups first.
    let inline = groups.iter().filter(|(upstream, _)| upstream.is_none());
    for ((_, backends), weight) in inline.zip(&split.weights) {
        for backend in backends {
            *weights.entry(backend.clone()).or_default() += u32::from(*weight);
        }
    }
    weights
}

/// Hashes the backends of each inline group. Splits store these hashes, so they must never change.
fn inline_hashes(groups: &[(Option<&str>, BTreeSet<String>)]) -> Vec<u32> {
    let inline = groups.iter().filter(|(upstream, _)| upstream.is_none());
    let hashes = inline.map(|(_, backends)| {
        backends.iter().fold(1, |hash, backend| stable_hash(hash, backend.as_bytes()))
    });
    hashes.map(|hash: u64| hash as u32).collect()
}

fn routes(rule: &RuleSpec) -> impl Iterator<Item = &RoutePlan> {
    rule.http.iter().flat_map(|http| &http.routes)
}

/// Hashes the upstream name and weight of each group. Nodes of different versions compare this hash,
/// so it must never change.
fn fingerprint(mut groups: Vec<(Option<&str>, u32)>) -> u64 {
    groups.sort_by_key(|(upstream, _)| *upstream);
    groups.into_iter().fold(1, |hash, (upstream, weight)| {
        stable_hash(hash, format!("{} {weight}", upstream.unwrap_or_default()).as_bytes())
    })
}
