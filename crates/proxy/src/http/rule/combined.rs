//! Copies of a route that also enforce the limits of other routes, for requests that are ambiguous
//! or that it takes from a limited path.
//!
//! A copy shares all state with the routes that it combines. Its filters are ordinary ones, so all
//! limits are charged atomically, and plans, metering and `RateLimit` headers need no special case.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tidegate_limits::Access;
use tidegate_limits::request_limits::MAX_REQUEST_LIMITS;

use super::HttpRule;
use crate::http::route::Route;
use crate::plan::http_plan::{HttpPlan, RoutePlan};

/// Maximum number of copies that a rule keeps for ambiguous requests. Clients choose the combinations.
const MAX_COPIES: usize = 256;
/// Number of copies that a route keeps in addition to one for each outranked path. They serve the
/// requests that match several of those paths.
const SPARE_COPIES: usize = 16;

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
pub(super) struct CombinedRoutes {
    ambiguous: Copies,
    /// The copies that add only outranked limits, for the default backends and then for each route.
    /// Ordinary requests need them, so routes share neither a lock nor a size limit.
    outranking: OnceLock<Box<[Copies]>>,
}

type Copies = RwLock<HashMap<Combination, Arc<Route>>>;

impl CombinedRoutes {
    /// The cache for a combination of a rule with `route_count` routes, and its maximum size.
    fn cache_for(
        &self,
        (matched, others): &Combination,
        route_count: usize,
        outranked_count: usize,
    ) -> (&Copies, usize) {
        if is_ambiguous(others) {
            return (&self.ambiguous, MAX_COPIES);
        }
        let by_route =
            self.outranking.get_or_init(|| (0..=route_count).map(|_| Copies::default()).collect());
        (&by_route[matched.map_or(0, |index| index + 1)], outranked_count + SPARE_COPIES)
    }
}

impl HttpRule {
    /// The route at index `matched`, with the limits of the `others` added. `plan` must be the plan of
    /// this rule. Returns `None` if an ambiguous request would have more limits than a request can have.
    ///
    /// The result has no access list and no capture patterns, because they can be expensive to build.
    /// The caller applies them from the original route.
    #[inline(never)]
    pub(in crate::http) fn combined_route(
        &self,
        plan: &HttpPlan,
        matched: Option<usize>,
        mut others: Vec<LimitedRoute>,
    ) -> Option<Arc<Route>> {
        others.sort_unstable();
        others.dedup();
        let key = (matched, others);
        let (cache, max_copies) =
            self.combined.cache_for(&key, self.routes.len(), plan.outranked_limits.len());
        if let Some(route) = cache.read().get(&key) {
            return Some(Arc::clone(route));
        }
        let route_plan = match matched {
            Some(index) => plan.routes.get(index)?.clone(),
            None => plan.default_route(),
        };
        let parent = plan.parent_of(&route_plan).cloned();
        let route = Arc::new(self.combine(route_plan, parent, &key)?);
        let mut copies = cache.write();
        if copies.len() >= max_copies {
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
        if is_ambiguous(others)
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

fn is_ambiguous(others: &[LimitedRoute]) -> bool {
    others.iter().any(|other| matches!(other, LimitedRoute::OtherReading(_)))
}

fn add_missing<T>(all: &mut Vec<Arc<T>>, added: &[Arc<T>]) {
    for item in added {
        if !all.iter().any(|known| Arc::ptr_eq(known, item)) {
            all.push(Arc::clone(item));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ptr;

    use super::*;

    #[test]
    fn each_route_has_its_own_cache_for_outranked_limits() {
        let combined = CombinedRoutes::default();
        let cache = |matched, other| combined.cache_for(&(matched, vec![other]), 1000, 300);
        let (first, max_copies) = cache(Some(0), LimitedRoute::Outranked(1));
        assert!(max_copies > 300);
        assert!(ptr::eq(first, cache(Some(0), LimitedRoute::Outranked(2)).0));
        for (matched, other) in [
            (None, LimitedRoute::Outranked(1)),
            (Some(999), LimitedRoute::Outranked(1)),
            (Some(0), LimitedRoute::OtherReading(Some(1))),
        ] {
            assert!(!ptr::eq(first, cache(matched, other).0), "{matched:?}");
        }
    }
}
