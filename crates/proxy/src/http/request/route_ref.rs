//! Lends a request's route to the stages that need it while they modify the request.
//!
//! All workers share a route's reference count, so each clone moves a cache line between cores.

use std::borrow::Cow;
use std::sync::Arc;

use super::Request;
use crate::http::route::Route;
use crate::http::rule::HttpRule;

/// A route that is borrowed from its rule. It is owned if a filter has replaced the matched route.
pub(in crate::http) type RouteRef<'r> = Cow<'r, Arc<Route>>;

impl Request {
    /// The request's route, if it has one. The result does not borrow the request.
    #[inline]
    pub(in crate::http) fn route_in<'r>(&self, http: &'r HttpRule) -> Option<RouteRef<'r>> {
        let matched = match self.route_index {
            Some(index) => http.routes.get(index),
            None => http.fallback.as_ref(),
        };
        Some(borrow_or_clone(matched, self.route.as_ref()?))
    }
}

/// Borrows `candidate` if it is the same object as `wanted`, and otherwise clones `wanted`.
fn borrow_or_clone<'r, T>(candidate: Option<&'r Arc<T>>, wanted: &Arc<T>) -> Cow<'r, Arc<T>> {
    match candidate {
        Some(candidate) if Arc::ptr_eq(candidate, wanted) => Cow::Borrowed(candidate),
        _ => Cow::Owned(Arc::clone(wanted)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replaced_route_is_cloned() {
        let (route, other) = (Arc::new("api"), Arc::new("api"));
        for (matched, references) in [(Some(&route), 1), (Some(&other), 2), (None, 2)] {
            let held = borrow_or_clone(matched, &route);
            assert!(Arc::ptr_eq(&held, &route));
            assert_eq!(Arc::strong_count(&route), references);
        }
    }
}
