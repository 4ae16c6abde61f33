//! Pairs each route that serves a request now with the routes that may serve it after a rollback.

use std::collections::{HashMap, HashSet};
use std::iter;
use std::sync::LazyLock;

use tidegate_base::common::Endpoint;
use tidegate_config::Plan;
use tidegate_http::route::{MatchPlan, shared_requests};
use tidegate_limits::Access;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::http_plan::{HttpOptions, RouteAction, RouteMatch, RoutePlan};

static ANY_REQUEST: LazyLock<RouteMatch> = LazyLock::new(RouteMatch::default);

/// Two targets that may get the same request, one in each revision.
#[derive(Clone, Copy)]
pub(super) struct Pair<'a> {
    pub(super) current: Target<'a>,
    pub(super) restored: Target<'a>,
}

/// A route, or the backends of the rule itself.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) rule: &'a RuleSpec,
    pub(super) rule_index: usize,
    pub(super) route_index: Option<usize>,
}

/// The pairs of each current rule and each restored rule that has its name or one of its ports.
pub(super) fn by_rule<'a>(current: &'a Plan, restored: &'a Plan) -> Vec<Vec<Pair<'a>>> {
    let mut by_name = HashMap::new();
    let mut by_port: HashMap<_, Vec<_>> = HashMap::new();
    for (index, rule) in restored.rules.iter().enumerate() {
        by_name.insert(&rule.name, index);
        for address in rule.all_listeners() {
            by_port.entry((address.port(), rule.udp.is_some())).or_default().push((address, index));
        }
    }
    let mut pairs = Vec::new();
    for (index, rule) in current.rules.iter().enumerate() {
        let mut successors = Vec::new();
        for address in rule.all_listeners() {
            let sockets = by_port.get(&(address.port(), rule.udp.is_some())).into_iter().flatten();
            for &(other, successor) in sockets {
                let is_wildcard = address.ip().is_unspecified() || other.ip().is_unspecified();
                if is_wildcard || address == other {
                    successors.push(successor);
                }
            }
        }
        if successors.is_empty() {
            successors.extend(by_name.get(&rule.name));
        }
        successors.sort_unstable();
        successors.dedup();
        for successor in successors {
            pairs.push(of_rules([(current, index), (restored, successor)]));
        }
    }
    pairs
}

impl<'a> Target<'a> {
    pub(super) fn route(self) -> Option<&'a RoutePlan> {
        Some(&self.rule.http.as_ref()?.routes[self.route_index?])
    }

    /// The route and its parent, whose protections apply in addition to those of the rule.
    pub(super) fn levels(self) -> impl Iterator<Item = &'a RoutePlan> {
        let parent = self.route().and_then(|route| self.rule.http.as_ref()?.parent_of(route));
        parent.into_iter().chain(self.route())
    }

    /// The lists that a client must pass, starting with the rule's.
    pub(super) fn access_lists(self) -> impl Iterator<Item = &'a Access> {
        iter::once(&self.rule.access).chain(self.levels().map(|route| &route.access))
    }

    pub(super) fn options(self) -> Option<&'a HttpOptions> {
        let of_rule = &self.rule.http.as_ref()?.options;
        Some(self.route().map_or(of_rule, |route| &route.options))
    }

    pub(super) fn matches(self) -> &'a RouteMatch {
        self.route().map_or(&ANY_REQUEST, |route| &route.matches)
    }

    /// The status of a fixed response. An HTTP rule without backends responds with 404.
    pub(super) fn fixed_status(self) -> Option<u16> {
        match self.route().map(|route| &route.action) {
            Some(RouteAction::Respond { status, .. } | RouteAction::Redirect { status, .. }) => {
                Some(*status)
            }
            None if self.rule.http.is_some() && self.rule.pool.backends.is_empty() => Some(404),
            Some(RouteAction::Forward(_)) | None => None,
        }
    }

    /// Whether the target gets the requests that no other route matches.
    pub(super) fn is_default(self) -> bool {
        self.route().is_none_or(|route| route.matches.hosts.is_empty() && route.is_catch_all())
    }

    fn backends(self) -> HashSet<&'a Endpoint> {
        let pools = match self.route() {
            Some(route) => Vec::from_iter(route.action.groups().iter().map(|group| &*group.pool)),
            None => self.rule.default_pools().collect(),
        };
        pools.into_iter().flat_map(|pool| &pool.backends).map(|backend| &backend.address).collect()
    }
}

/// The indexes of the routes that may serve the `requests` in the rule of `target`. `None` stands for
/// the rule's own backends.
pub(super) fn routes_for(target: Target<'_>, requests: &[MatchPlan]) -> HashSet<Option<usize>> {
    let (targets, plans) = router_entries(target.rule, target.rule_index);
    let shared = shared_requests(requests, &plans, |_, _| true);
    shared.into_iter().map(|(_, entry)| targets[entry].route_index).collect()
}

/// The pairs of the rules with these indexes.
fn of_rules<'a>(rules: [(&'a Plan, usize); 2]) -> Vec<Pair<'a>> {
    let [(current, current_plans), (restored, restored_plans)] =
        rules.map(|(plan, index)| router_entries(&plan.rules.specs[index], index));
    let shared = shared_requests(&current_plans, &restored_plans, |_, _| true).into_iter();
    let mut pairs = Vec::from_iter(
        shared.map(|(one, other)| Pair { current: current[one], restored: restored[other] }),
    );
    // The current version of each restored target that the rollback does not add.
    let kept = pairs.iter().filter(|pair| pair.current.matches() == pair.restored.matches());
    let kept: HashMap<_, _> = kept.map(|pair| (pair.restored.route_index, pair.current)).collect();
    pairs.retain(|&pair| !is_withdrawn(pair, kept.get(&pair.restored.route_index).copied()));
    pairs
}

/// The entries of a rule's router, and the target of each. The rule's own backends come last.
fn router_entries(rule: &RuleSpec, rule_index: usize) -> (Vec<Target<'_>>, Vec<MatchPlan>) {
    let route_count = rule.http.as_ref().map_or(0, |http| http.routes.len());
    let matching = rule.http.as_ref().map(|http| http.options.path_matching).unwrap_or_default();
    let (mut targets, mut plans) = (Vec::new(), Vec::new());
    for route_index in (0..route_count).map(Some).chain([None]) {
        let target = Target { rule, rule_index, route_index };
        plans.extend(match_plans(target.matches(), matching).unwrap_or_default());
        targets.resize(plans.len(), target);
    }
    (targets, plans)
}

/// Whether the rollback removes the current route together with its backends, as it does with a new
/// site. The requests then reach a target that serves other clients already, as `fallback`.
fn is_withdrawn(Pair { current, restored }: Pair<'_>, fallback: Option<Target<'_>>) -> bool {
    let Some(fallback) = fallback else { return false };
    let is_apart = |other: Target<'_>| other.backends().is_disjoint(&current.backends());
    current.route_index != fallback.route_index
        && current.fixed_status().is_none()
        && is_apart(fallback)
        && is_apart(restored)
}
