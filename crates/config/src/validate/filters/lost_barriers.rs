//! Rejects a route that takes requests from a protected route and drops its protection, unless the
//! file says that this is intended. In a stored configuration, these requests get 403.

use std::collections::{BTreeMap, HashSet};

use tidegate_http::route::{Bypass, Exceptions, MatchPlan, takeovers};
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::{ClosedOverlaps, HttpPlan, RoutePlan};

use super::barriers::{Barrier, DENIAL, find_barrier, is_denial, keeps_path};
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
        for bypass in self.find_bypasses() {
            let [winner, protected] =
                [bypass.winner, bypass.protected].map(|plan| self.route_indexes[plan]);
            closed.entry(winner).or_default().insert(protected);
            for barrier in self.dropped(bypass.winner, bypass.protected) {
                losses.entry((winner, barrier.name)).or_insert((barrier, bypass.clone()));
            }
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
            let hint = format!(
                "copy that setting here or to a narrower route, or write `{}` if these requests are public",
                barrier.opt_out
            );
            let field = format!("{}.{}", self.records[route].path, barrier.stated_by[0]);
            diagnostics.unsafe_setting(&field, message, hint);
        }
        closed
    }

    /// Whether the route `winner` lacks a barrier of the route `protected`. Such a pair either has an
    /// error or is intended, so it needs no warning.
    pub(super) fn lacks_any(&self, winner: usize, protected: usize) -> bool {
        self.missing(winner, protected).next().is_some()
    }

    fn find_bypasses(&self) -> Vec<Bypass> {
        let mut found = Vec::new();
        // A route below a fixed response is the only way to serve that path, so it is intended.
        for (exceptions, is_fixed) in [(Exceptions::Include, false), (Exceptions::Skip, true)] {
            let is_protected = |plan: usize| {
                let route = self.route_indexes[plan];
                !self.by_route[route].is_empty() && is_denial(&self.http.routes[route]) == is_fixed
            };
            let is_weaker = |winner, protected| self.dropped(winner, protected).next().is_some();
            found.extend(takeovers(self.plans, exceptions, usize::MAX, is_protected, is_weaker));
        }
        // A parent is the better example than the nested routes that inherit its barrier.
        found.sort_by_key(|bypass| self.route_of(bypass.protected).parent.is_some());
        found
    }

    /// The barriers of the plan `protected` that the plan `winner` drops without saying so.
    fn dropped(&self, winner: usize, protected: usize) -> impl Iterator<Item = &'static Barrier> {
        let missing = self.missing(self.route_indexes[winner], self.route_indexes[protected]);
        missing.filter(move |barrier| {
            !keeps_path(self.route_of(winner))
                && !self.is_stated(barrier, winner, protected)
                && !self.is_default_response(barrier, winner, protected)
                && !self.is_separate_host(winner, protected)
        })
    }

    fn missing(&self, winner: usize, protected: usize) -> impl Iterator<Item = &'static Barrier> {
        let names = self.by_route[protected].all_missing_from(&self.by_route[winner]);
        names.filter_map(move |name| find_barrier(name, &self.http.routes[protected]))
    }

    /// Whether the route of the plan `winner`, or its parent, makes its own decision about `barrier`.
    fn is_stated(&self, barrier: &Barrier, winner: usize, protected: usize) -> bool {
        let is_site = self.is_site_apart_from(winner, protected);
        let keys = if is_site { barrier.stated_in_site_by } else { barrier.stated_by };
        let levels = [Some(self.route_indexes[winner]), self.deciding_parent(winner, protected)];
        levels.into_iter().flatten().any(|route| {
            keys.iter()
                .any(|key| self.positions.has(&format!("{}.{key}", self.records[route].path)))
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

fn share_backend(route: &RoutePlan, other: &RoutePlan) -> bool {
    let [addresses, others] = [route, other].map(|route| {
        let backends = route.action.groups().iter().flat_map(|group| &group.pool.backends);
        backends.map(|backend| &backend.address).collect::<HashSet<_>>()
    });
    !addresses.is_disjoint(&others)
}
