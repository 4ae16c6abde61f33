//! Finds the limited paths that lose requests to a route which wins by its host or by a regular
//! expression. If the routes share a backend, those requests still count toward the limits.

use std::collections::{BTreeSet, HashSet};

use tidegate_base::common::LimitId;
use tidegate_http::route::{Exceptions, MatchPlan, OverlapSearch, PathPattern};
use tidegate_limits::request_limits::MAX_REQUEST_LIMITS;
use tidegate_proxy::plan::http_plan::{HttpPlan, OutrankedLimits, RoutePlan};

use super::barriers::share_backend;
use super::{Diagnostics, RouteRecord};
use crate::error::quote;

/// The result of the search.
pub(super) struct Outranked {
    pub(super) limits: OutrankedLimits,
    /// The plans of each winner and each limited route that are known to share a backend.
    enforced: BTreeSet<(usize, usize)>,
}

/// The settings of a route that count its requests.
struct Limits {
    ids: HashSet<LimitId>,
    cost: u32,
    auto_ban_count: usize,
}

impl Outranked {
    /// `route_indexes` has the route of each of the `plans`.
    pub(super) fn find(
        http: &HttpPlan,
        records: &[RouteRecord<'_>],
        plans: &[MatchPlan],
        route_indexes: &[usize],
        search: &mut OverlapSearch<'_>,
    ) -> Self {
        let route_of = |plan: usize| &http.routes[route_indexes[plan]];
        let forwards = |plan: usize| !route_of(plan).action.groups().is_empty();
        let by_route = Vec::from_iter(http.routes.iter().map(|route| Limits::of(http, route)));
        let limits_of = |plan: usize| &by_route[route_indexes[plan]];
        let of_rule = Limits::of(http, &http.default_route());
        // Every route is inside a route for all paths.
        let is_limited = |plan: usize| {
            plans[plan].path != PathPattern::Any
                && forwards(plan)
                && limits_of(plan).adds_to(&of_rule)
        };
        // Siblings share the limits and the `auto_ban` entries of their parent.
        let is_weaker = |winner: usize, limited: usize| {
            let has_own_ban =
                records[route_indexes[limited]].config.auto_ban.iter().any(Option::is_some);
            forwards(winner)
                && route_indexes[winner] != route_indexes[limited]
                && (has_own_ban
                    || !has_same_parent(route_of(winner), route_of(limited))
                    || limits_of(limited).adds_to(limits_of(winner)))
        };
        let mut found = search.takeovers(Exceptions::Include, usize::MAX, is_limited, is_weaker);
        let outranked: HashSet<_> = found.iter().map(|bypass| bypass.protected).collect();
        let inner = search.inner_routes(|plan| outranked.contains(&plan));
        let inner_of = |plan: usize| inner.get(&plan).map_or(&[][..], Vec::as_slice);
        found.retain(|bypass| inner_of(bypass.protected).binary_search(&bypass.winner).is_err());
        let (mut limits, mut enforced) = (OutrankedLimits::new(), BTreeSet::new());
        for (winner, limited) in found.iter().map(|bypass| (bypass.winner, bypass.protected)) {
            // Names can resolve to the same address, so the node compares the backends again.
            limits.entry(limited).or_insert_with(|| inner_of(limited).to_vec());
            if share_backend(route_of(winner), route_of(limited)) {
                enforced.insert((winner, limited));
            }
        }
        Outranked { limits, enforced }
    }

    /// Whether the requests that the plan `winner` takes from the plan `limited` still count toward
    /// the protection with the quoted `key`.
    pub(super) fn enforces(&self, key: &str, winner: usize, limited: usize) -> bool {
        matches!(key, "`rate_limit`" | "`cost`" | "`auto_ban`")
            && self.enforced.contains(&(winner, limited))
    }

    /// Reports each route whose requests would have more limits than a request can have.
    pub(super) fn check_count(
        &self,
        http: &HttpPlan,
        records: &[RouteRecord<'_>],
        route_indexes: &[usize],
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let mut reported = HashSet::new();
        for &(winner, limited) in &self.enforced {
            let (winner, limited) = (route_indexes[winner], route_indexes[limited]);
            let [own, other] = [winner, limited].map(|route| Limits::of(http, &http.routes[route]));
            let count = own.ids.union(&other.ids).count();
            if count > MAX_REQUEST_LIMITS && reported.insert(winner) {
                let message = format!(
                    "{} takes requests from {}, so {count} rate limits apply to them",
                    quote(&records[winner].name),
                    records[limited].label()
                );
                let hint = format!(
                    "keep at most {MAX_REQUEST_LIMITS}, or add a route that has the conditions of both routes"
                );
                diagnostics.unsafe_setting(&records[winner].path, message, hint);
            }
        }
    }
}

impl Limits {
    fn of(http: &HttpPlan, route: &RoutePlan) -> Self {
        Limits {
            ids: http.limits_of(route).iter().map(|plan| plan.limit.id).collect(),
            cost: route.quotas.cost,
            auto_ban_count: route.options.auto_bans.len(),
        }
    }

    fn adds_to(&self, other: &Limits) -> bool {
        !self.ids.is_subset(&other.ids)
            || self.cost > other.cost && !self.ids.is_empty()
            || self.auto_ban_count > other.auto_ban_count
    }
}

fn has_same_parent(route: &RoutePlan, other: &RoutePlan) -> bool {
    route.parent.zip(other.parent).is_some_and(|(one, other)| one.index == other.index)
}
