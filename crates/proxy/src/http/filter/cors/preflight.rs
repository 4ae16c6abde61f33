//! Routes preflight requests, and ends them with a local response.
//!
//! A preflight belongs to the route of the request that it announces. Its own method is always
//! OPTIONS, and it has only the names of that request's headers, so ordinary routing would miss
//! every route that matches on the method or on headers.

use std::collections::HashSet;

use tidegate_http::message::{Field, RequestHead};
use tidegate_http::route::{ANNOUNCED, Router};

use crate::http::error::{ProxyError, RequestReason};
use crate::http::filter::access::RouteAccess;
use crate::http::filter::context::RoutingContext;
use crate::http::request::Request;
use crate::http::rule::matches::match_plans;
use crate::outcome::Reason;
use crate::plan::cors::{is_preflight, requested_headers, requested_method};
use crate::plan::http_plan::HttpPlan;

/// The headers that a browser may send without announcing them (Fetch, "CORS-safelisted
/// request-header").
const SAFELISTED_HEADERS: [&str; 5] =
    ["accept", "accept-language", "content-language", "content-type", "range"];

/// The response to a preflight, which the route's filter completes. The 204 takes the path of an
/// error because that path skips rate limits, authentication and the route's action.
pub(super) fn no_content() -> ProxyError {
    ProxyError::proxy(204, Reason::Ok)
}

/// Handles the preflights of one rule.
pub(in crate::http::filter) struct Preflights {
    routes: Vec<RouteSettings>,
    /// Whether requests that match no route have a CORS policy.
    rule_has_policy: bool,
    /// `None` if no route matches on headers.
    by_header_name: Option<HeaderNameRouter>,
}

struct RouteSettings {
    access: RouteAccess,
    has_policy: bool,
}

impl Preflights {
    /// Returns `None` if neither the rule nor any of its routes has a CORS policy.
    pub(in crate::http::filter) fn new(plan: &HttpPlan) -> Option<Self> {
        if plan.all_options().all(|options| options.cors.is_none()) {
            return None;
        }
        let routes = plan.routes.iter().map(|route| RouteSettings {
            access: RouteAccess::new(route, plan.parent_of(route)),
            has_policy: route.options.cors.is_some(),
        });
        Some(Preflights {
            routes: routes.collect(),
            rule_has_policy: plan.options.cors.is_some(),
            by_header_name: HeaderNameRouter::new(plan),
        })
    }

    /// # Errors
    /// The request is a preflight that ends with this response.
    pub(in crate::http::filter) fn on_route(
        &self,
        cx: &RoutingContext<'_>,
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        if !is_preflight(cx.head.method, cx.head.fields) {
            return Ok(());
        }
        let (target, response) = match requested_method(cx.head.fields.iter().copied()) {
            Some(method) => (self.find_target(cx, method), no_content()),
            // Without a valid method, the only known route is that of the OPTIONS request.
            None => (cx.matched, ProxyError::client(400, RequestReason::BadPreflight)),
        };
        if !self.has_policy(target) {
            // One route's policy must not approve a request to a route without a policy.
            return match self.has_policy(cx.matched) {
                true => Err(ProxyError::client(404, Reason::NoRoute)),
                false => Ok(()),
            };
        }
        // Without a route the preflight still succeeds, so that the script can see the 404.
        request.route =
            target.map(|index| &cx.http.routes[index]).or(cx.http.fallback.as_ref()).cloned();
        let client = cx.origin.client;
        let is_denied = target.is_some_and(|index| !self.routes[index].access.allows(client));
        if is_denied || !cx.rule.access.allows(client) {
            return Err(ProxyError::client(403, Reason::AccessDenied));
        }
        Err(response)
    }

    /// Finds the route of the request that the preflight announces.
    fn find_target(&self, cx: &RoutingContext<'_>, method: &str) -> Option<usize> {
        let head = RequestHead { method, ..*cx.head };
        let without_names = cx.http.router.find_from(&head, cx.normal_path, &cx.origin.client);
        let Some(router) = &self.by_header_name else { return without_names };
        // A match by header name is a guess. If that route denies the client, the request can
        // succeed only on another route.
        let is_eligible = |index: usize| {
            Some(index) == without_names || self.routes[index].access.allows(cx.origin.client)
        };
        // The router will not see these headers in the announced request either.
        let announced = requested_headers(head.fields.iter().copied()).filter(|name| {
            cx.origin.trusted || !cx.http.identity_headers.requires_trusted_proxy(name)
        });
        let mut names = router.known_names(announced);
        let target = router.find(&head, cx, &names, is_eligible);
        if target.is_some() || cx.http.fallback.is_some() {
            return target;
        }
        // Safelisted headers are assumed only as a last resort, because any request may have them.
        names.extend(router.known_names(SAFELISTED_HEADERS.into_iter()));
        router.find(&head, cx, &names, is_eligible)
    }

    fn has_policy(&self, route: Option<usize>) -> bool {
        route.map_or(self.rule_has_policy, |index| self.routes[index].has_policy)
    }
}

/// A router in which the name of a header satisfies the conditions on its value.
struct HeaderNameRouter {
    router: Router,
    /// The lowercase names in those conditions.
    names: HashSet<String>,
}

impl HeaderNameRouter {
    /// Builds a router for preflights, which list header names without values. Each condition on a
    /// header value also accepts the placeholder `ANNOUNCED`. Returns `None` if no route matches on
    /// headers.
    fn new(plan: &HttpPlan) -> Option<Self> {
        let names: HashSet<_> = plan.matched_headers().map(str::to_ascii_lowercase).collect();
        let (mut matches, matching) = (Vec::new(), plan.options.path_matching);
        for (index, route) in plan.routes.iter().enumerate() {
            // The rule's own router has already reported any error in the matches.
            for mut plan in match_plans(&route.matches, matching).ok()? {
                for (_, values) in &mut plan.headers {
                    values.push(ANNOUNCED.to_owned());
                }
                matches.push((index, plan));
            }
        }
        if names.is_empty() {
            return None;
        }
        Some(HeaderNameRouter { router: Router::from_indexed(matches).ok()?, names })
    }

    /// The `names` that some route matches on. They form a set, so that a long list in the request
    /// cannot make the lookup expensive.
    fn known_names<'n>(&self, names: impl Iterator<Item = &'n str>) -> HashSet<&str> {
        let known = names.filter_map(|name| self.names.get(&name.to_ascii_lowercase()));
        known.map(String::as_str).collect()
    }

    /// Finds the route for `head` with the additional headers `names`.
    fn find(
        &self,
        head: &RequestHead<'_>,
        cx: &RoutingContext<'_>,
        names: &HashSet<&str>,
        is_eligible: impl Fn(usize) -> bool + Copy,
    ) -> Option<usize> {
        let announced = names.iter().map(|name| Field { name, value: ANNOUNCED.as_bytes() });
        let fields: Vec<_> = head.fields.iter().copied().chain(announced).collect();
        self.router.find_where(
            &RequestHead { fields: &fields, ..*head },
            cx.normal_path,
            &cx.origin.client,
            is_eligible,
        )
    }
}
