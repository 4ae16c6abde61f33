//! Rejects a route that takes requests from a protected route and drops its protection, unless the
//! file says that this is intended. In a stored configuration, these requests get 403.

use std::collections::BTreeMap;

use tidegate_http::route::{Bypass, Exceptions, MatchPlan, OverlapSearch, PathPattern};
use tidegate_limits::{Access, Permission};
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::{ClosedOverlaps, HttpPlan, PathMatch, RoutePlan};

use super::barriers::{
    ACCESS, AUTH, AUTHORIZATION, Barrier, CLAIMS, DENIAL, DENY_LIST, REPEAT_ACCESS,
    denies_everyone, exposes_nothing, find_barrier, is_denial, is_open_by_default, lists_everyone,
    share_backend,
};
use super::site_overlaps::{SiteRoutes, describe_paths};
use super::{Diagnostics, RouteRecord};
use crate::error::quote;
use crate::syntax::positions::Positions;

/// The routes of a rule, with their barriers.
pub(super) struct Barriers<'a> {
    pub(super) http: &'a HttpPlan,
    pub(super) rule_access: &'a Access,
    pub(super) records: &'a [RouteRecord<'a>],
    pub(super) plans: &'a [MatchPlan],
    /// The route of each of the `plans`.
    pub(super) route_indexes: &'a [usize],
    pub(super) sites: Option<&'a SiteRoutes<'a>>,
    pub(super) positions: &'a Positions,
    /// The result of [`of_routes`].
    pub(super) by_route: Vec<Protections>,
}

/// A barrier that a route lifts for every client, because the file says so.
pub(super) struct PublicException {
    /// The index of the route that states the exception. It is the winner's route, or its parent.
    pub(super) route: usize,
    pub(super) barrier: Barrier,
    pub(super) bypass: Bypass,
}

impl Barriers<'_> {
    /// Reports each barrier that a route drops, once. Returns the overlaps that must be closed, and the
    /// exceptions for public requests.
    pub(super) fn check(
        &self,
        search: &mut OverlapSearch<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> (ClosedOverlaps, Vec<PublicException>) {
        let mut closed = ClosedOverlaps::new();
        let mut losses = BTreeMap::new();
        let (found, exceptions) = self.find_losses(search);
        for (barrier, bypass) in found {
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
            let hint = self.hint(barrier, bypass);
            let field = format!("{}.{}", self.records[route].path, barrier.key);
            diagnostics.unsafe_setting(&field, message, hint);
        }
        (closed, exceptions)
    }

    /// Whether the route `winner` lacks a barrier of the route `protected`. Such a pair either has an
    /// error or is intended, so it needs no warning.
    pub(super) fn lacks_any(&self, winner: usize, protected: usize) -> bool {
        self.missing(winner, protected).next().is_some()
    }

    /// Whether the plan `winner` repeats the methods and the other conditions of the plan `protected`.
    pub(super) fn repeats_conditions(&self, winner: usize, protected: usize) -> bool {
        let (plan, other) = (&self.plans[winner], &self.plans[protected]);
        (other.methods.is_empty() || plan.methods == other.methods) && repeats_tests(plan, other)
    }

    /// The route and the key of each setting that would be an exception for public requests.
    pub(super) fn public_settings(&self) -> impl Iterator<Item = (usize, &'static str)> {
        let settings = (0..self.records.len())
            .flat_map(|route| [AUTH, ACCESS, AUTHORIZATION].map(|barrier| (route, barrier)));
        settings
            .filter(|(route, barrier)| {
                self.admits_everyone(*route, barrier) && self.has_key(*route, barrier.key)
            })
            .map(|(route, barrier)| (route, barrier.key))
    }

    /// Whether `exception` lifts a block by a header, a parameter or a client that its route does not name.
    pub(super) fn lifts_block_of_other_requests(&self, exception: &PublicException) -> bool {
        let PublicException { barrier, bypass, .. } = exception;
        self.blocks_other_requests(barrier, bypass.winner, bypass.protected)
    }

    /// Whether `exception` lifts an `auth` that the protected route only inherits. Such a route, for
    /// example a canary, adds no protection.
    pub(super) fn lifts_inherited_auth(&self, exception: &PublicException) -> bool {
        let route = self.route_indexes[exception.bypass.protected];
        exception.barrier.name == AUTH.name
            && !self.has_key(route, AUTH.key)
            && !self.has_key(route, CLAIMS.key)
    }

    /// Finds the barriers that routes drop, and the barriers that they lift for every client.
    fn find_losses(
        &self,
        search: &mut OverlapSearch<'_>,
    ) -> (Vec<(Barrier, Bypass)>, Vec<PublicException>) {
        let (mut found, mut public) = (Vec::new(), Vec::new());
        // A route below a fixed response is the only way to serve that path, so it is intended.
        for (exceptions, is_fixed) in [(Exceptions::Include, false), (Exceptions::Skip, true)] {
            let is_protected = |plan: usize| {
                let route = self.route_indexes[plan];
                !self.by_route[route].is_empty() && is_denial(&self.http.routes[route]) == is_fixed
            };
            let is_weaker = |winner, protected| {
                self.exposed(winner, protected).any(|barrier| {
                    let route = self.stating_route(&barrier, winner, protected);
                    route.is_none_or(|route| self.admits_everyone(route, &barrier))
                })
            };
            for bypass in search.takeovers(exceptions, usize::MAX, is_protected, is_weaker) {
                for barrier in self.exposed(bypass.winner, bypass.protected) {
                    match self.stating_route(&barrier, bypass.winner, bypass.protected) {
                        None => found.push((barrier, bypass.clone())),
                        Some(route) if self.admits_everyone(route, &barrier) => {
                            public.push(PublicException { route, barrier, bypass: bypass.clone() });
                        }
                        Some(_) => {}
                    }
                }
            }
        }
        found.extend(self.find_unrelated_claims(search).into_iter().map(|bypass| (CLAIMS, bypass)));
        // A parent is the better example than the nested routes that inherit its barrier.
        found.sort_by_key(|(_, bypass)| self.route_of(bypass.protected).parent.is_some());
        (found, public)
    }

    /// Finds the routes whose `require_claims` is not meant for the protected route, because they
    /// also match other requests.
    fn find_unrelated_claims(&self, search: &mut OverlapSearch<'_>) -> Vec<Bypass> {
        let is_protected = |plan: usize| {
            let route = self.route_of(plan);
            let tokens = route.options.auth.as_ref().and_then(|auth| auth.jwt());
            tokens.is_some_and(|tokens| !tokens.required_claims.is_empty()) && !route.is_catch_all()
        };
        let is_weaker = |winner, protected| {
            self.exposed(winner, protected).any(|barrier| barrier == CLAIMS)
                && !self.repeats_match(winner, protected)
        };
        search.takeovers(Exceptions::Skip, usize::MAX, is_protected, is_weaker)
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
        repeats_path && self.repeats_conditions(winner, protected)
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

    /// The route of the plan `winner`, or its parent, if it makes its own decision about `barrier`.
    fn stating_route(&self, barrier: &Barrier, winner: usize, protected: usize) -> Option<usize> {
        let levels = [Some(self.route_indexes[winner]), self.deciding_parent(winner, protected)];
        levels.into_iter().flatten().find(|&route| {
            let authorization = self.http.routes[route].authorization.as_ref();
            let has_allow_list = authorization.is_some_and(|plan| plan.default == Permission::Deny);
            let is_stated = (*barrier == AUTHORIZATION && has_allow_list)
                || barrier.stated_by.iter().any(|key| self.has_key(route, key));
            // `tidegate import` lists everyone as several networks to keep the behavior of the original.
            is_stated
                && !(self.blocks_other_requests(barrier, winner, protected)
                    && self.admits_everyone(route, barrier)
                    && !self.http.routes[route].access.is_allow_list())
        })
    }

    /// Whether the setting with which `route` states an exception to `barrier` selects no clients.
    fn admits_everyone(&self, route: usize, barrier: &Barrier) -> bool {
        let plan = &self.http.routes[route];
        if barrier.key == ACCESS.key {
            lists_everyone(&plan.access) && !self.has_key(route, "match.client")
        } else if barrier.key == AUTHORIZATION.key {
            plan.authorization.as_ref().is_some_and(|policy| policy.allows_everyone())
        } else {
            plan.options.auth.is_none()
        }
    }

    /// Whether `barrier` rejects requests by a header, a parameter or a client, and the plan `winner`
    /// names neither that condition nor a part of the path of the plan `protected`.
    fn blocks_other_requests(&self, barrier: &Barrier, winner: usize, protected: usize) -> bool {
        let (plan, other) = (&self.plans[winner], &self.plans[protected]);
        let rejects_all = || {
            barrier.name == DENIAL.name
                || barrier.key == ACCESS.key && denies_everyone(&self.route_of(protected).access)
        };
        !repeats_tests(plan, other)
            && rejects_all()
            && (other.path == PathPattern::Any || !other.path.is_superset_of(&plan.path))
    }

    fn has_key(&self, route: usize, key: &str) -> bool {
        self.positions.has(&format!("{}.{key}", self.records[route].path))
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

    fn hint(&self, barrier: &Barrier, bypass: &Bypass) -> String {
        // A regex outranks every prefix, and the first of two expressions wins.
        let route = match self.plans[bypass.winner].path {
            PathPattern::Regex(_) => "a `path_regex` route above this one",
            _ => "a route",
        };
        let copy = match barrier.name {
            // On the winning route, a fixed response would block all of its requests.
            name if name == DENIAL.name => {
                "replace that route with an entry of `block`, or copy that `respond`"
            }
            name if name == CLAIMS.name => "copy that route's `auth` and `require_claims` here, or",
            _ => "copy that setting here, or",
        };
        let parent = self.http.parent_of(self.route_of(bypass.winner));
        let mut inherited =
            parent.map(|parent| &parent.access).into_iter().chain([self.rule_access]);
        let opt_out = if self.blocks_other_requests(barrier, bypass.winner, bypass.protected) {
            "to serve these requests, let the new route forward them, because an allow list of \
             everyone is no exception here"
        } else if barrier.key == ACCESS.key && inherited.any(Access::is_allow_list) {
            REPEAT_ACCESS
        } else {
            barrier.opt_out
        };
        format!("{copy} to {route} that has the conditions of both routes; {opt_out}")
    }
}

/// The barriers of each route of `http`.
pub(super) fn of_routes(http: &HttpPlan) -> Vec<Protections> {
    http.routes.iter().map(|route| Protections::barriers_of(route, http.parent_of(route))).collect()
}

/// Whether `plan` has all conditions of `other` on headers, the query and the client.
fn repeats_tests(plan: &MatchPlan, other: &MatchPlan) -> bool {
    other.headers.iter().all(|header| plan.headers.contains(header))
        && other.conditions.iter().all(|condition| plan.conditions.contains(condition))
}
