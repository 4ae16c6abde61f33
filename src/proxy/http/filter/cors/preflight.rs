//! Routes preflight requests, and ends them with a local response.
//!
//! A preflight belongs to the route of the request that it announces. Its own method is always
//! OPTIONS, and it has only the names of that request's headers, so ordinary routing would miss
//! every route that matches on the method or on headers.

use std::collections::HashSet;

use crate::http::message::{Field, RequestHead};
use crate::http::route::Router;
use crate::proxy::http::error::ProxyError;
use crate::proxy::http::filter::{RoutingContext, RuleFilterSettings};
use crate::proxy::http::matches::match_plans;
use crate::proxy::http::request::Request;
use crate::proxy::http_plan::HttpPlan;
use crate::proxy::outcome::Reason;
use crate::traffic::{Access, AccessPlan};

use super::policy::{preflight_method, requested_headers};

/// Stands for the unknown value of an announced header. No request can contain it.
const ANNOUNCED: &str = "\0";

/// The response to a preflight, which the route's filter completes. The 204 takes the path of an
/// error because that path skips rate limits, authentication and the route's action.
pub(super) fn no_content() -> ProxyError {
    ProxyError::proxy(204, Reason::Ok)
}

/// Handles the preflights of one rule.
pub(in crate::proxy::http::filter) struct Preflights {
    /// The access list of each route, or `None` if the route has no CORS policy.
    routes: Vec<Option<Access>>,
    /// The same for requests that match no route.
    unmatched: Option<Access>,
    /// `None` if no route with a policy matches on headers.
    by_header_name: Option<HeaderNameRouter>,
}

impl Preflights {
    /// Returns `None` if neither the rule nor any of its routes has a CORS policy.
    pub(in crate::proxy::http::filter) fn new(
        plan: &HttpPlan,
        settings: &RuleFilterSettings,
    ) -> Option<Self> {
        let routes = plan.routes.iter().enumerate().map(|(index, route)| {
            settings.route(index).cors.as_ref().map(|_| Access::new(&route.access))
        });
        let routes: Vec<_> = routes.collect();
        let unmatched = settings.rule.cors.as_ref().map(|_| Access::new(&AccessPlan::default()));
        let has_policy = unmatched.is_some() || routes.iter().any(Option::is_some);
        has_policy.then(|| Preflights {
            by_header_name: HeaderNameRouter::new(plan, settings),
            routes,
            unmatched,
        })
    }

    /// # Errors
    /// The request is a preflight that ends with this response.
    pub(in crate::proxy::http::filter) fn on_route(
        &self,
        cx: &RoutingContext<'_>,
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        let Some(method) = preflight_method(cx.head.method, cx.head.fields) else { return Ok(()) };
        let announced = RequestHead { method, ..*cx.head };
        let target = match &self.by_header_name {
            Some(router) => router.find(&announced, cx.normal_path),
            None => cx.http.router.find(&announced, cx.normal_path),
        };
        let Some(access) = self.access(target) else {
            // One route's policy must not approve a request to a route without a policy.
            return match self.access(cx.matched) {
                Some(_) => Err(ProxyError::client(404, Reason::NoRoute)),
                None => Ok(()),
            };
        };
        // Without a route the preflight still succeeds, so that the script can see the 404.
        request.route =
            target.map(|index| &cx.http.routes[index]).or(cx.http.fallback.as_ref()).cloned();
        let client = cx.origin.client;
        if !access.allows(client) || !cx.rule.access.allows(client) {
            return Err(ProxyError::client(403, Reason::AccessDenied));
        }
        Err(no_content())
    }

    fn access(&self, route: Option<usize>) -> Option<&Access> {
        route.map_or(&self.unmatched, |index| &self.routes[index]).as_ref()
    }
}

/// A router in which an announced header satisfies the conditions of routes that have a policy.
struct HeaderNameRouter {
    router: Router,
    /// The lowercase names in those conditions.
    names: HashSet<String>,
}

impl HeaderNameRouter {
    fn new(plan: &HttpPlan, settings: &RuleFilterSettings) -> Option<Self> {
        let (mut matches, mut names) = (Vec::new(), HashSet::new());
        for (index, route) in plan.routes.iter().enumerate() {
            // The rule's own router has already reported any error in the matches.
            for mut plan in match_plans(&route.matches).ok()? {
                if settings.route(index).cors.is_some() {
                    for (name, values) in &mut plan.headers {
                        names.insert(name.clone());
                        values.push(ANNOUNCED.to_owned());
                    }
                }
                matches.push((index, plan));
            }
        }
        if names.is_empty() {
            return None;
        }
        Some(HeaderNameRouter { router: Router::from_indexed(matches).ok()?, names })
    }

    fn find(&self, head: &RequestHead<'_>, path: &str) -> Option<usize> {
        // A set, so that a long list in the request cannot make the lookup expensive.
        let announced: HashSet<_> = requested_headers(head.fields.iter().copied())
            .filter_map(|name| self.names.get(&name.to_ascii_lowercase()))
            .collect();
        let announced = announced.iter().map(|name| Field { name, value: ANNOUNCED.as_bytes() });
        let fields: Vec<_> = head.fields.iter().copied().chain(announced).collect();
        self.router.find(&RequestHead { fields: &fields, ..*head }, path)
    }
}
