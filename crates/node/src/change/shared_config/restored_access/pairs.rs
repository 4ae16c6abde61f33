//! Pairs each route that serves a request now with the routes that may serve it after a rollback.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use tidegate_base::common::Endpoint;
use tidegate_config::Plan;
use tidegate_http::route::{Condition, ValueTest};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::{HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan};

use super::clients::covers;
use crate::change::shared_config::request_scope::RequestScope;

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
            pairs.push(of_rules(&Routes::new(current, index), &Routes::new(restored, successor)));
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
            None => vec![&self.rule.pool],
        };
        pools.into_iter().flat_map(|pool| &pool.backends).map(|backend| &backend.address).collect()
    }
}

/// The targets of one rule.
struct Routes<'a> {
    targets: Vec<(Target<'a>, RequestScope)>,
    by_location: HashMap<(&'a [String], &'a [PathMatch]), Vec<Target<'a>>>,
}

impl<'a> Routes<'a> {
    fn new(plan: &'a Plan, rule_index: usize) -> Self {
        let rule = &*plan.rules.specs[rule_index];
        let target = |route_index| Target { rule, rule_index, route_index };
        let route_count = rule.http.as_ref().map_or(0, |http| http.routes.len());
        let mut targets = Vec::from_iter((0..route_count).map(Some).map(target));
        if !targets.iter().any(|target| target.is_default()) {
            targets.push(target(None));
        }
        let mut routes = Routes { targets: Vec::new(), by_location: HashMap::new() };
        for target in targets {
            let matches = target.matches();
            routes.by_location.entry((&matches.hosts, &matches.paths)).or_default().push(target);
            let scope = RequestScope { matches: matches.clone(), alpn: Vec::new() };
            routes.targets.push((target, scope));
        }
        routes
    }

    /// The target with the conditions of `other`, which may accept further values.
    fn counterpart(&self, other: Target<'a>) -> Option<Target<'a>> {
        let matches = other.matches();
        let candidates = self.by_location.get(&(&matches.hosts[..], &matches.paths[..]))?;
        let equal = candidates.iter().find(|target| target.matches() == matches);
        let wider = || candidates.iter().find(|target| accepts_more(target.matches(), matches));
        equal.or_else(wider).copied()
    }

    /// The targets that may get the requests of a route with this `scope`, which only the rule
    /// `origin` has.
    fn fallbacks(&self, scope: &RequestScope, origin: &Routes<'a>) -> Vec<Target<'a>> {
        let overlaps = |other: &RequestScope| scope.may_precede(other) || other.may_precede(scope);
        let rivals = Vec::from_iter(self.targets.iter().filter(|(_, other)| overlaps(other)));
        let mut fallbacks = Vec::new();
        for (target, fallback) in rivals.iter().filter(|(_, other)| scope.may_precede(other)) {
            // Such a target gets the common requests in both revisions.
            let wins_tie = fallback.may_precede(scope)
                && condition_rank(&fallback.matches) > condition_rank(&scope.matches)
                && origin.counterpart(*target).is_some();
            if wins_tie || are_exclusive(&scope.matches, &fallback.matches) {
                continue;
            }
            let scopes = rivals.iter().map(|(_, other)| other);
            let preceding = Vec::from_iter(scopes.filter(|other| !fallback.may_precede(other)));
            if scope.may_fall_to(fallback, &preceding) {
                fallbacks.push(*target);
            }
        }
        fallbacks
    }
}

fn of_rules<'a>(current: &Routes<'a>, restored: &Routes<'a>) -> Vec<Pair<'a>> {
    let mut pairs = Vec::new();
    for &(target, ref scope) in &current.targets {
        if let Some(restored) = restored.counterpart(target) {
            pairs.push(Pair { current: target, restored });
            continue;
        }
        for restored in restored.fallbacks(scope, current) {
            if !is_withdrawn(target, restored, current.counterpart(restored)) {
                pairs.push(Pair { current: target, restored });
            }
        }
    }
    for &(target, ref scope) in &restored.targets {
        let rivals = current
            .counterpart(target)
            .map_or_else(|| current.fallbacks(scope, restored), |counterpart| vec![counterpart]);
        pairs.extend(rivals.into_iter().map(|current| Pair { current, restored: target }));
    }
    pairs
}

/// Whether the rollback removes `route` together with its backends, as it does with a new site. The
/// requests then reach the `fallback`, whose current version already serves other clients.
fn is_withdrawn(route: Target<'_>, fallback: Target<'_>, current: Option<Target<'_>>) -> bool {
    let backends = route.backends();
    route.fixed_status().is_none()
        && current.is_some_and(|current| current.backends().is_disjoint(&backends))
        && fallback.backends().is_disjoint(&backends)
}

/// Orders the routes with the same host and path. The router prefers the greater rank.
fn condition_rank(matches: &RouteMatch) -> (bool, usize) {
    (!matches.methods.is_empty(), matches.headers.len() + matches.conditions.len())
}

/// Whether the methods or the conditions show that no request matches both routes.
fn are_exclusive(one: &RouteMatch, other: &RouteMatch) -> bool {
    let have_methods = !one.methods.is_empty() && !other.methods.is_empty();
    let conflicts = |own: &Condition| other.conditions.iter().any(|test| own.conflicts_with(test));
    have_methods && !one.methods.iter().any(|method| other.methods.contains(method))
        || one.conditions.iter().any(conflicts)
}

/// Whether `wide` has the conditions of `narrow`, each with at least its values.
fn accepts_more(wide: &RouteMatch, narrow: &RouteMatch) -> bool {
    let has_header = |(name, values): &(String, Vec<String>)| {
        wide.headers.iter().any(|(other, accepted)| other == name && has_all(accepted, values))
    };
    let has_condition =
        |narrow: &Condition| wide.conditions.iter().any(|wide| is_wider(wide, narrow));
    wide.methods == narrow.methods
        && wide.headers.len() == narrow.headers.len()
        && wide.conditions.len() == narrow.conditions.len()
        && narrow.headers.iter().all(has_header)
        && narrow.conditions.iter().all(has_condition)
}

fn is_wider(wide: &Condition, narrow: &Condition) -> bool {
    (wide.subject, &wide.name) == (narrow.subject, &narrow.name)
        && match (&wide.test, &narrow.test) {
            (ValueTest::OneOf(accepted), ValueTest::OneOf(values)) => has_all(accepted, values),
            (ValueTest::Within(networks), ValueTest::Within(others)) => covers(networks, others),
            (test, other) => test == other,
        }
}

pub(super) fn has_all(list: &[String], values: &[String]) -> bool {
    values.iter().all(|value| list.contains(value))
}
