//! Copies of a route that also enforce the limits of other routes, for requests that are ambiguous
//! or that it takes from a limited path.
//!
//! A copy shares all state with the routes that it combines. Its filters are ordinary ones, so all
//! limits are charged atomically, and plans, metering and `RateLimit` headers need no special case.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_limits::Access;
use tidegate_limits::request_limits::MAX_REQUEST_LIMITS;

use super::HttpRule;
use crate::http::route::Route;
use crate::plan::http_plan::{HttpPlan, RoutePlan};

/// Maximum number of copies that a rule keeps. Clients choose the combinations.
const MAX_COPIES: usize = 256;

/// The index of the matched route, and the other routes in sorted order.
type Combination = (Option<usize>, Vec<LimitedRoute>);

/// A route whose limits apply to a request that another route serves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::http) enum LimitedRoute {
    /// The route with this index loses the request to a route with a higher priority.
    Outranked(usize),
    /// Another reading of the request selects this route. `None` stands for the default backends.
    OtherReading(Option<usize>),
}

/// The copies that recent requests have needed.
#[derive(Default)]
pub(super) struct CombinedRoutes(Mutex<HashMap<Combination, Arc<Route>>>);

impl HttpRule {
    /// The route at index `matched`, with the limits of the `others` added. `plan` must be the plan of
    /// this rule. Returns `None` if an ambiguous request would have more limits than a request can have.
    ///
    /// The result has no access list and no capture patterns, because they can be expensive to build.
    /// The caller applies them from the original route.
    #[cold]
    pub(in crate::http) fn combined_route(
        &self,
        plan: &HttpPlan,
        matched: Option<usize>,
        mut others: Vec<LimitedRoute>,
    ) -> Option<Arc<Route>> {
        others.sort_unstable();
        others.dedup();
        let key = (matched, others);
        if let Some(route) = self.combined.0.lock().get(&key) {
            return Some(Arc::clone(route));
        }
        let route_plan = match matched {
            Some(index) => plan.routes.get(index)?.clone(),
            None => plan.default_route(),
        };
        let parent = plan.parent_of(&route_plan).cloned();
        let route = Arc::new(self.combine(route_plan, parent, &key)?);
        let mut copies = self.combined.0.lock();
        if copies.len() >= MAX_COPIES {
            copies.clear();
        }
        copies.insert(key, Arc::clone(&route));
        Some(route)
    }

    /// Builds a copy of the `matched` route that also has the rate limits and automatic bans of the
    /// `others`. Each limit uses the highest cost among these routes. Returns `None` if there are
    /// too many enforced limits and the route rejects ambiguous requests.
    fn combine(
        &self,
        mut plan: RoutePlan,
        mut parent: Option<RoutePlan>,
        (matched, others): &Combination,
    ) -> Option<Route> {
        let mut parts = self.route_at(*matched)?.parts.clone();
        let options = Arc::make_mut(&mut plan.options);
        for other in [&LimitedRoute::OtherReading(*matched)].into_iter().chain(others) {
            let (route, is_outranked) = match *other {
                LimitedRoute::Outranked(index) => (self.routes.get(index)?, true),
                LimitedRoute::OtherReading(index) => (self.route_at(index)?, false),
            };
            let mut limits = route.parts.limits.clone();
            if is_outranked {
                // These requests do belong to the matched route, so its `skip_user_limits` applies.
                limits.retain(|limit| plan.quotas.inherits(limit.plan()));
            }
            add_missing(&mut parts.limits, &limits);
            add_missing(&mut options.auto_bans, &route.options.auto_bans);
            for limit in &limits {
                let cost = plan.quotas.limit_costs.entry(limit.plan().limit.id).or_default();
                *cost = route.cost.max(*cost);
            }
        }
        // A dry-run limit must not cause a rejection, so those limits are dropped first.
        parts.limits.sort_by_key(|limit| limit.plan().limit.shadow);
        let first_dropped = parts.limits.get(MAX_REQUEST_LIMITS);
        let is_ambiguous =
            others.iter().any(|other| matches!(other, LimitedRoute::OtherReading(_)));
        if is_ambiguous
            && options.rejects_ambiguous
            && first_dropped.is_some_and(|limit| !limit.plan().limit.shadow)
        {
            return None;
        }
        parts.limits.truncate(MAX_REQUEST_LIMITS);
        // The caller applies the access lists of the original route.
        for route in parent.iter_mut().chain([&mut plan]) {
            route.access = Access::default();
        }
        Route::without_captures(
            &plan,
            parent.as_ref(),
            parts,
            &self.filters,
            &self.identity_headers,
        )
        .ok()
    }
}

fn add_missing<T>(all: &mut Vec<Arc<T>>, added: &[Arc<T>]) {
    for item in added {
        if !all.iter().any(|known| Arc::ptr_eq(known, item)) {
            all.push(Arc::clone(item));
        }
    }
}
