//! Rejects a route that takes requests from a protected route and drops its protection, unless the
//! file says that this is intended. In a stored configuration, these requests get 403.

use std::collections::{BTreeMap, HashSet};

use tidegate_http::route::{Bypass, Exceptions, MatchPlan, PathPattern, takeovers};
use tidegate_limits::Permission;
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::{ClosedOverlaps, HttpPlan, PathMatch, RoutePlan};

use super::barriers::{
    ACCESS, AUTHORIZATION, Barrier, CLAIMS, DENIAL, DENY_LIST, exposes_nothing, find_barrier,
    is_denial, is_open_by_default,
};
use super::site_overlaps::{SiteRoutes, describe_paths};
use super::{Diagnostics, RouteRecord};
use crate::error::quote;
use crate::syntax::positions::Positions;

/// The routes of a rule, with their barriers.
pub(super) struct Barriers<'a> {
    pub(super) http: &'a HttpPlan,
    pub(super) records: &'a [RouteRecord<'a>],
    pub(super) plans: &'a [MatchPlan],
    /// The route of each of the `plans`.
    pub(super) route_indexes: &'a [usize],
    pub(super) sites: Option<&'a SiteRoutes<'a>>,
    pub(super) positions: &'a Positions,
    /// The result of [`of_routes`].
    pub(super) by_route: Vec<Protections>,
}

impl Barriers<'_> {
    /// Reports each barrier that a route drops, once. Returns the overlaps that must be closed.
    pub(super) fn check(&self, diagnostics: &mut Diagnostics<'_>) -> ClosedOverlaps {
        let mut closed = ClosedOverlaps::new();
        let mut losses = BTreeMap::new();
        for (barrier, bypass) in self.find_losses() {
            let [winner, protected] =
                [bypass.winner, bypass.protected].map(|plan| self.route_indexes[plan]);
            closed.entry(winner).or_default().insert(protected);
            losses.entry((winner, barrier.name)).or_insert((barrier, bypass));
        }
        for (&(route, name), (barrier, bypass)) in &losses {
            // The fix for a parent also applies to its nested routes.
            let parent = self.deciding_parent(bypass.winner, bypass.protected);
            if parent.is_some_and(|parent| losses.contains_key(&(parent, name))) {
                continue;
            }
            let message = format!(
                "{} bypasses the {name} of {} for {}, because only one route serves a request",
                quote(&self.plans[bypass.winner].label()),
                self.records[self.route_indexes[bypass.protected]].label(),
                describe_paths(bypass.example.as_deref())
            );
            let hint = hint(barrier, &self.plans[bypass.winner]);
            let field = format!("{}.{}", self.records[route].path, barrier.key);
            diagnostics.unsafe_setting(&field, message, hint);
        }
        closed
    }

    /// Whether the route `winner` lacks a barrier of the route `protected`. Such a pair either has an
    /// error or is intended, so it needs no warning.
    pub(super) fn lacks_any(&self, winner: usize, protected: usize) -> bool {
        self.missing(winner, protected).next().is_some()
    }

    fn find_losses(&self) -> Vec<(Barrier, Bypass)> {
        let mut found = Vec::new();
        // A route below a fixed response is the only way to serve that path, so it is intended.
        for (exceptions, is_fixed) in [(Exceptions::Include, false), (Exceptions::Skip, true)] {
            let is_protected = |plan: usize| {
                let route = self.route_indexes[plan];
                !self.by_route[route].is_empty() && is_denial(&self.http.routes[route]) == is_fixed
            };
            let is_weaker = |winner, protected| self.dropped(winner, protected).next().is_some();
            for bypass in takeovers(self.plans, exceptions, usize::MAX, is_protected, is_weaker) {
                let dropped = self.dropped(bypass.winner, bypass.protected);
                found.extend(dropped.map(|barrier| (barrier, bypass.clone())));
            }
        }
        found.extend(self.find_unrelated_claims().into_iter().map(|bypass| (CLAIMS, bypass)));
        // A parent is the better example than the nested routes that inherit its barrier.
        found.sort_by_key(|(_, bypass)| self.route_of(bypass.protected).parent.is_some());
        found
    }

    /// Finds the routes whose `require_claims` is not meant for the protected route, because they
    /// also match other requests.
    fn find_unrelated_claims(&self) -> Vec<Bypass> {
        let is_protected = |plan: usize| {
            let route = self.route_of(plan);
            let tokens = route.options.auth.as_ref().and_then(|auth| auth.jwt());
            tokens.is_some_and(|tokens| !tokens.required_claims.is_empty()) && !route.is_catch_all()
        };
        let is_weaker = |winner, protected| {
            self.exposed(winner, protected).any(|barrier| barrier == CLAIMS)
                && !self.repeats_match(winner, protected)
        };
        takeovers(self.plans, Exceptions::Skip, usize::MAX, is_protected, is_weaker)
    }

    /// Whether the plan `winner` repeats the path and the conditions of the plan `protected`.
    fn repeats_match(&self, winner: usize, protected: usize) -> bool {
        let (plan, other) = (&self.plans[winner], &self.plans[protected]);
        let repeats_path = match (&self.route_of(winner).matches.paths[..], &other.path) {
            ([PathMatch::Regex(text)], PathPattern::Prefix(prefix)) => {
                text.starts_with(&format!("^{prefix}/"))
            }
            _ => plan.path == other.path,
        };
        repeats_path
            && (other.methods.is_empty() || plan.methods == other.methods)
            && other.headers.iter().all(|header| plan.headers.contains(header))
            && other.conditions.iter().all(|condition| plan.conditions.contains(condition))
    }

    /// The barriers of the plan `protected` that the plan `winner` drops without saying so.
    fn dropped(&self, winner: usize, protected: usize) -> impl Iterator<Item = Barrier> {
        self.exposed(winner, protected)
            .filter(move |barrier| !self.is_stated(barrier, winner, protected))
    }

    /// The barriers of the plan `protected` for which the plan `winner` needs an exception.
    fn exposed(&self, winner: usize, protected: usize) -> impl Iterator<Item = Barrier> {
        let missing = self.missing(self.route_indexes[winner], self.route_indexes[protected]);
        missing
            .filter(move |barrier| {
                !exposes_nothing(self.route_of(winner))
                    && !self.is_default_response(barrier, winner, protected)
                    && !self.is_separate_host(winner, protected)
            })
            .map(move |barrier| {
                if barrier == ACCESS && self.loses_only_deny_lists(winner, protected) {
                    return DENY_LIST;
                }
                barrier.for_auth_of(self.route_of(winner), self.route_of(protected))
            })
    }

    fn missing(&self, winner: usize, protected: usize) -> impl Iterator<Item = Barrier> {
        let names = self.by_route[protected].all_missing_from(&self.by_route[winner]);
        names.filter_map(move |name| find_barrier(name, &self.http.routes[protected]))
    }

    /// Whether another deny list can replace the lists of the plan `protected` that the plan `winner`
    /// does not inherit. A site's list cannot, because its author may not know about those lists.
    fn loses_only_deny_lists(&self, winner: usize, protected: usize) -> bool {
        let (route, other) = (self.route_of(winner), self.route_of(protected));
        let inherited = self.http.parent_of(route).map(|parent| &parent.access);
        let mut lists =
            self.http.parent_of(other).into_iter().chain([other]).map(|level| &level.access);
        !self.is_site_apart_from(winner, protected)
            && lists.all(|list| is_open_by_default(list) || Some(list) == inherited)
    }

    /// Whether the route of the plan `winner`, or its parent, makes its own decision about `barrier`.
    fn is_stated(&self, barrier: &Barrier, winner: usize, protected: usize) -> bool {
        let levels = [Some(self.route_indexes[winner]), self.deciding_parent(winner, protected)];
        levels.into_iter().flatten().any(|route| {
            let path = &self.records[route].path;
            let authorization = self.http.routes[route].authorization.as_ref();
            let has_allow_list = authorization.is_some_and(|plan| plan.default == Permission::Deny);
            (*barrier == AUTHORIZATION && has_allow_list)
                || barrier.stated_by.iter().any(|key| self.positions.has(&format!("{path}.{key}")))
        })
    }

    /// The parent of the plan `winner`, if its settings can be meant as an exception to the plan
    /// `protected`. The settings of a common parent, or for the whole of a common host, cannot.
    fn deciding_parent(&self, winner: usize, protected: usize) -> Option<usize> {
        let parent = self.route_of(winner).parent?.index;
        let is_common = self.route_of(protected).parent.is_some_and(|other| other.index == parent);
        let has_same_host = self.plans[winner].host == self.plans[protected].host;
        let is_whole_host = has_same_host && self.http.routes[parent].matches.paths.is_empty();
        (!is_common && !is_whole_host).then_some(parent)
    }

    /// Whether `barrier` is the response of the plan `protected` to the requests that routes such as
    /// `winner` leave over.
    fn is_default_response(&self, barrier: &Barrier, winner: usize, protected: usize) -> bool {
        let (parent, other) = (self.route_of(winner).parent, self.route_of(protected));
        let is_parent = parent.is_some_and(|parent| parent.index == self.route_indexes[protected]);
        let (host, path) = (&self.plans[winner].host, &self.plans[winner].path);
        let has_same_path = self.plans[protected]
            == MatchPlan {
                host: host.clone(),
                path: path.clone(),
                matching: self.plans[winner].matching,
                ..MatchPlan::default()
            };
        barrier.name == DENIAL.name && (is_parent || has_same_path || other.is_catch_all())
    }

    /// Whether the plan `protected` serves all remaining hosts, and its barrier is not meant for the
    /// host of the plan `winner`.
    fn is_separate_host(&self, winner: usize, protected: usize) -> bool {
        let (route, other) = (self.route_of(winner), self.route_of(protected));
        if self.plans[winner].host == self.plans[protected].host || !other.is_catch_all() {
            return false;
        }
        // The author of a site may not know about a route in another file.
        !(self.is_site_apart_from(winner, protected) || share_backend(route, other))
    }

    fn is_site_apart_from(&self, winner: usize, protected: usize) -> bool {
        let (winner, protected) = (self.route_indexes[winner], self.route_indexes[protected]);
        self.sites.is_some_and(|sites| sites.is_site_apart_from(winner, protected))
    }

    fn route_of(&self, plan: usize) -> &RoutePlan {
        &self.http.routes[self.route_indexes[plan]]
    }
}

/// The barriers of each route of `http`.
pub(super) fn of_routes(http: &HttpPlan) -> Vec<Protections> {
    http.routes.iter().map(|route| Protections::barriers_of(route, http.parent_of(route))).collect()
}

fn hint(barrier: &Barrier, winner: &MatchPlan) -> String {
    // A regex outranks every prefix, and the first of two expressions wins.
    let route = match winner.path {
        PathPattern::Regex(_) => "a `path_regex` route above this one",
        _ => "a route",
    };
    let copy = match barrier.name {
        // On the winning route, a fixed response would block all of its requests.
        name if name == DENIAL.name => "copy that `respond`",
        name if name == CLAIMS.name => "copy that route's `auth` and `require_claims` here, or",
        _ => "copy that setting here, or",
    };
    format!("{copy} to {route} that has the conditions of both routes; {}", barrier.opt_out)
}

fn share_backend(route: &RoutePlan, other: &RoutePlan) -> bool {
    let [addresses, others] = [route, other].map(|route| {
        let backends = route.action.groups().iter().flat_map(|group| &group.pool.backends);
        backends.map(|backend| &backend.address).collect::<HashSet<_>>()
    });
    !addresses.is_disjoint(&others)
}
