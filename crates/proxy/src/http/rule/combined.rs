//! Copies of a route that also enforce the limits of other routes, for ambiguous requests.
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

/// The index of the matched route, and the sorted indexes of the other routes.
type Combination = (Option<usize>, Vec<Option<usize>>);

/// The copies that recent requests have needed.
#[derive(Default)]
pub(super) struct CombinedRoutes(Mutex<HashMap<Combination, Arc<Route>>>);

impl HttpRule {
    /// The route at index `matched`, with the limits of the `others` added. `plan` must be the plan of
    /// this rule. Returns `None` if the routes enforce more limits than one request can have.
    ///
    /// The result has no access list and no capture patterns, because they can be expensive to build.
    /// The caller applies them from the original route.
    #[cold]
    pub(in crate::http) fn combined_route(
        &self,
        plan: &HttpPlan,
        matched: Option<usize>,
        mut others: Vec<Option<usize>>,
    ) -> Option<Arc<Route>> {
        others.sort_unstable();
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
        for index in [matched].into_iter().chain(others) {
            let route = self.route_at(*index)?;
            add_missing(&mut parts.limits, &route.parts.limits);
            add_missing(&mut options.auto_bans, &route.options.auto_bans);
            for limit in &route.parts.limits {
                let cost = plan.quotas.limit_costs.entry(limit.plan().limit.id).or_default();
                *cost = route.cost.max(*cost);
            }
        }
        // A dry-run limit must not cause a rejection, so those limits are dropped first.
        parts.limits.sort_by_key(|limit| limit.plan().limit.shadow);
        let first_dropped = parts.limits.get(MAX_REQUEST_LIMITS);
        if options.rejects_ambiguous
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
