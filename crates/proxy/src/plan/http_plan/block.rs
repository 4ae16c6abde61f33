//! The `block` entries of a rule and of its routes.

use super::{HttpPlan, RouteMatch};

/// One entry of `block`.
#[derive(Clone, Debug, PartialEq)]
pub struct BlockPlan {
    /// The full name in logs and metrics, such as `web/bots` or `web/shop/block[0]`.
    pub name: String,
    /// The index of the route that has the entry. The entry applies only to the requests that this
    /// route matches, whichever route serves them.
    pub route: Option<usize>,
    /// The requests to reject. `None` stands for all requests.
    pub matches: Option<RouteMatch>,
    /// The requests that are exempt.
    pub unless: Option<RouteMatch>,
    /// The status of the rejection.
    pub status: u16,
}

impl HttpPlan {
    /// The `match` of the route that has `block`, if it is not an entry of the rule.
    pub fn scope_of(&self, block: &BlockPlan) -> Option<&RouteMatch> {
        Some(&self.routes.get(block.route?)?.matches)
    }
}
