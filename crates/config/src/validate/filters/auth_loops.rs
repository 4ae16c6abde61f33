//! Rejects forward auth whose requests return to the same rule and need forward auth again.

use std::net::SocketAddr;

use tidegate_http::h1::request::parse_request;
use tidegate_http::message::head::{FieldStorage, HeadLimits};
use tidegate_http::route::Router;
use tidegate_http::uri::path::normalize;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::auth_plan::{AuthMethod, ForwardPlan};
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan, RouteMatch};

use super::{Diagnostics, RuleContext};
use crate::validate::listeners::is_loop;
use crate::validate::route_context::RouteRecord;

/// Reports each `auth.forward` that names the rule's own listener, if the auth request could cause
/// another such request.
pub(super) fn check(
    http: &HttpPlan,
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let ranges = context.rule.all_listen_ranges();
    let listen = Vec::from_iter(ranges.into_iter().flat_map(|range| range.addresses()));
    let calls_itself = |options: &HttpOptions| local_service(options, &listen).is_some();
    if !http.all_options().any(calls_itself) {
        return;
    }
    // An invalid match is reported elsewhere.
    let Some(routers) = Routers::new(http, calls_itself) else { return };
    let mut sections = vec![(context.path, &http.options)];
    for route in routes {
        if route.config.auth.is_some() {
            sections.push((route.path.as_str(), &route.options));
        }
    }
    for (path, options) in sections {
        let Some(service) = local_service(options, &listen) else { continue };
        let reached =
            routers.find(service).map_or(&http.options, |index| &http.routes[index].options);
        if calls_itself(reached) {
            let message =
                format!("{} is the rule's own listener, which would cause a loop", service.host);
            let hint =
                "write the address of the auth service, or give this URL a route without `auth`";
            diagnostics.error(&format!("{path}.auth.forward"), message, hint);
        }
    }
}

/// The auth service of `options`, if its address is one of the `listen` addresses.
fn local_service<'o>(options: &'o HttpOptions, listen: &[SocketAddr]) -> Option<&'o ForwardPlan> {
    let AuthMethod::Forward(plan) = &options.auth.as_ref()?.by else { return None };
    let address = plan.pool.backends.first()?.address.literal()?;
    listen.iter().any(|listen| is_loop(*listen, address)).then_some(&**plan)
}

/// Routes auth requests. They carry the client's headers, so a condition on a header or parameter is
/// assumed to have the result that causes a loop.
struct Routers {
    /// The routes that have such conditions and query the rule itself.
    conditional: Router,
    /// The routes without such conditions.
    unconditional: Router,
}

impl Routers {
    /// Builds the routers that predict which route an auth request reaches. Returns `None` if a
    /// match is invalid.
    fn new(http: &HttpPlan, calls_itself: impl Fn(&HttpOptions) -> bool) -> Option<Self> {
        let (mut conditional, mut unconditional) = (Vec::new(), Vec::new());
        for (index, route) in http.routes.iter().enumerate() {
            let matches =
                RouteMatch { headers: Vec::new(), conditions: Vec::new(), ..route.matches.clone() };
            let plans = match_plans(&matches, http.options.path_matching).ok()?;
            let plans = plans.into_iter().map(|plan| (index, plan));
            if route.matches.headers.is_empty() && route.matches.conditions.is_empty() {
                unconditional.extend(plans);
            } else if calls_itself(&route.options) {
                // The request may or may not meet the conditions, so assume the worse case: it does
                // so only for routes that would continue the loop.
                conditional.extend(plans);
            }
        }
        Some(Routers {
            conditional: Router::from_indexed(conditional).ok()?,
            unconditional: Router::from_indexed(unconditional).ok()?,
        })
    }

    /// The index of the route that receives the requests to `service`.
    fn find(&self, service: &ForwardPlan) -> Option<usize> {
        let text = format!("GET {} HTTP/1.1\r\nHost: {}\r\n\r\n", service.target, service.host);
        let mut storage = FieldStorage::new();
        let head = parse_request(text.as_bytes(), &mut storage, &HeadLimits::default()).ok()??;
        let path = normalize(head.path).ok()?;
        self.conditional.find(&head, &path).or_else(|| self.unconditional.find(&head, &path))
    }
}
