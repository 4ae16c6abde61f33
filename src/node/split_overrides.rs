//! Applies traffic splits to the configuration, as a pure function of the plan and the overrides.
//!
//! A split applies only while the route has the groups and configured weights that it was issued
//! for. The backends within a group may change, so that scaling a service does not undo a rollback.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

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
        match split.filter(|split| self.accepts(split)) {
            Some(split) => split.weights.iter().copied().map(u32::from).collect(),
            None => self.plan.action.groups().iter().map(|group| group.weight).collect(),
        }
    }

    /// Formats the weights in effect as arguments of `tidegate split`.
    pub(super) fn describe(&self, split: Option<&Split>) -> String {
        let pairs = self.group_names().into_iter().zip(self.weights(split));
        Vec::from_iter(pairs.map(|(name, weight)| format!("{name}={weight}"))).join(" ")
    }

    pub(super) fn accepts(&self, split: &Split) -> bool {
        split.fingerprint == self.fingerprint()
            && split.weights.len() == self.plan.action.groups().len()
            && split.weights.iter().any(|weight| *weight > 0)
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
        let weights: Option<Vec<u16>> = weights.into_iter().collect();
        let weights = weights.ok_or("every group needs a weight")?;
        let split = Split { route: self.name.clone(), weights, fingerprint: self.fingerprint() };
        if !self.accepts(&split) {
            return Err("at least one weight must be above 0".to_owned());
        }
        let is_configured = self.weights(Some(&split)) == self.weights(None);
        Ok(if is_configured { Split::reset(split.route) } else { split })
    }

    /// Nodes of different versions compare this hash, so it must never change.
    fn fingerprint(&self) -> u64 {
        self.plan.action.groups().iter().fold(1, |hash, group| {
            let text =
                format!("{} {}", group.pool.upstream.as_deref().unwrap_or_default(), group.weight);
            stable_hash(hash, text.as_bytes())
        })
    }
}

/// Returns `plan` with the weights of the `splits` that apply to it.
pub(super) fn apply<'a>(
    mut plan: Cow<'a, Plan>,
    splits: &HashMap<RuleName, IssuedSplit>,
) -> Cow<'a, Plan> {
    if splits.is_empty() {
        return plan;
    }
    for rule in plan.to_mut().rules.iter_mut() {
        for route in rule.http.iter_mut().flat_map(|http| &mut http.routes) {
            let weights = SplitRoute::new(&rule.name, route)
                .and_then(|route| Some(route.weights(Some(&splits.get(&route.name)?.split))));
            if let (Some(weights), RouteAction::Forward(groups)) = (weights, &mut route.action) {
                groups.iter_mut().zip(weights).for_each(|(group, weight)| group.weight = weight);
            }
        }
    }
    plan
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

fn routes(rule: &RuleSpec) -> impl Iterator<Item = &RoutePlan> {
    rule.http.iter().flat_map(|http| &http.routes)
}
