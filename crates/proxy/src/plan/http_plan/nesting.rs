//! The link from a nested route to its parent.
//!
//! A nested route is an ordinary entry of [`HttpPlan::routes`], with its match and its inherited
//! settings resolved. It precedes its parent, so it wins if both have the same priority. The link
//! remains for the parent's limits, `access` and `authorization`, which apply in addition to its own.

use tidegate_limits::request_limits::RequestLimitPlan;

use super::{HttpPlan, RoutePlan};

/// Identifies the parent of a nested route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParentLink {
    /// The parent's index in [`HttpPlan::routes`].
    pub index: usize,
    /// Whether the nested route has no action of its own, and shares the parent's pools.
    pub shares_action: bool,
}

impl HttpPlan {
    /// The parent of `route`, if it is nested.
    pub fn parent_of(&self, route: &RoutePlan) -> Option<&RoutePlan> {
        self.routes.get(route.parent?.index)
    }

    /// All rate limits that apply to `route`.
    pub fn limits_of<'a>(&'a self, route: &'a RoutePlan) -> Vec<&'a RequestLimitPlan> {
        let mut limits = Vec::from_iter(&self.rate_limits);
        for level in self.parent_of(route).into_iter().chain([route]) {
            limits.retain(|limit| level.quotas.inherits(limit));
            limits.extend(&level.rate_limits);
        }
        let shared = route.quotas.shared_limits.iter();
        limits.extend(shared.map(|index| &self.shared_limits[*index].plan));
        limits
    }
}

impl RoutePlan {
    /// Whether the route uses the action of its parent.
    pub fn inherits_action(&self) -> bool {
        self.parent.is_some_and(|parent| parent.shares_action)
    }

    /// The name of the route that defines this route's action. Splits and sticky cookies belong to it.
    pub fn action_owner(&self) -> &str {
        if self.inherits_action() { top_level_name(&self.name) } else { &self.name }
    }
}

/// Returns `shop` for the route `shop` and for its nested route `shop/upload`.
pub fn top_level_name(route: &str) -> &str {
    route.split_once('/').map_or(route, |(parent, _)| parent)
}
