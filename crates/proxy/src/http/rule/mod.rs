//! An HTTP rule at run time: its routes and its router.

pub(super) mod blocks;
mod closed_overlap;
pub(super) mod combined;
pub(super) mod identity_headers;
pub(super) mod matches;
mod oidc_routes;
pub(super) mod outranked;
pub(super) mod plan_error;

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use blocks::Blocks;
use closed_overlap::ClosedOverlap;
use combined::CombinedRoutes;
use oidc_routes::OidcRoutes;
use outranked::OutrankedRoutes;
use tidegate_base::common::redact::SecretNames;
use tidegate_http::cache::Store;
use tidegate_http::message::RequestHead;
use tidegate_http::route::{Alternatives, Router};
use tidegate_http::{RequestCounts, RequestStats};
use tidegate_limits::NetworkSet;
use tidegate_limits::request_limits::RequestLimit;
use tidegate_net::tls::ManagedCertificates;

use super::filter::RuleFilters;
use super::oidc::OidcClient;
use super::route::{Route, RouteEdits, RouteParts, RuleCache, link_aliases};
use super::rule::identity_headers::IdentityHeaders;
use super::rule::matches::{capture_patterns, match_plans};
use super::rule::plan_error::HttpPlanError;
use crate::plan::auth_plan::AuthMethod;
use crate::plan::http_plan::{HeaderEdits, HttpOptions, HttpPlan, RouteMatch, RoutePlan};

/// The name under which requests without a route are counted. No route can have it.
const NO_ROUTE: &str = "#none";

/// The running state of a rule with `protocol: http`.
// The alignment keeps the reference count, which all workers write, off the fields' cache lines.
#[repr(align(64))]
pub struct HttpRule {
    pub(crate) options: Arc<HttpOptions>,
    /// The proxies whose forwarded headers are trusted.
    pub(super) trusted_proxies: NetworkSet,
    pub(super) router: Router,
    pub(super) alternatives: Alternatives,
    combined: CombinedRoutes,
    /// By the index of the route that rejects the requests.
    closed_overlaps: BTreeMap<usize, ClosedOverlap>,
    /// Set if the rule or a route has `block`.
    pub(super) blocks: Option<Box<Blocks>>,
    /// Set if a route takes requests from a limited path.
    pub(super) outranked: Option<Box<OutrankedRoutes>>,
    /// The host and target of each auth service, joined.
    pub(super) auth_urls: HashSet<String>,
    /// Set if a route has `auth.oidc`.
    pub(super) oidc: Option<Box<OidcRoutes>>,
    pub(super) identity_headers: IdentityHeaders,
    /// Whether a route matches on a header that only trusted proxies may send.
    pub(super) matches_trusted_header: bool,
    /// Indexed as the router's results are.
    pub(super) routes: Vec<Arc<Route>>,
    /// The rule's default backends, which serve the requests that match no route.
    pub(super) fallback: Option<Arc<Route>>,
    /// The edits for responses to requests without a route.
    pub(super) response_edits: RouteEdits,
    pub(super) filters: RuleFilters,
    /// The headers and parameters that carry limit keys or JWTs. The access log masks their values.
    pub(super) secret_names: SecretNames,
    sends_proxy_header: bool,
    /// The source of http-01 responses.
    managed: Option<Arc<ManagedCertificates>>,
    /// The counters for requests without a route. They persist across reloads.
    pub unrouted: Arc<RequestStats>,
}

impl HttpRule {
    /// Builds the routes of `plan`, each from its element of `parts`. `default_parts` holds the rule's
    /// default backends, if it has any.
    ///
    /// # Errors
    /// The plan has an invalid pattern, template or header edit.
    pub fn new(
        plan: &HttpPlan,
        default_parts: Option<RouteParts>,
        parts: Vec<RouteParts>,
        cache: Option<RuleCache>,
    ) -> Result<HttpRule, HttpPlanError> {
        let matching = plan.options.path_matching;
        let mut matches = Vec::with_capacity(plan.routes.len());
        for (index, route) in plan.routes.iter().enumerate() {
            let plans = match_plans(&route.matches, matching)?;
            matches.extend(plans.into_iter().map(|plan| (index, plan)));
        }
        let router = Router::from_indexed(matches.iter().cloned())?;
        let mut closed_overlaps = BTreeMap::new();
        for (route, protected) in &plan.closed_overlaps {
            closed_overlaps.insert(*route, ClosedOverlap::new(&matches, protected)?);
        }
        let mut identity_headers = IdentityHeaders::from_plan(plan);
        if plan.options.forwards_client_cert {
            identity_headers.reserve_client_cert();
        }
        let matches_trusted_header =
            plan.matched_headers().any(|name| identity_headers.requires_trusted_proxy(name));
        let secret_names = plan.secret_names();
        let sends_proxy_header = parts
            .iter()
            .chain(&default_parts)
            .flat_map(|parts| &parts.pools)
            .any(|pool| pool.plan().send_proxy.is_some());
        let filters = RuleFilters::new(plan, cache);
        let build = |route: &RoutePlan, parts| {
            Route::new(route, plan.parent_of(route), parts, &filters, &identity_headers)
        };
        let routes = plan.routes.iter().zip(parts).map(|(route, parts)| build(route, parts));
        let mut routes = routes.collect::<Result<Vec<_>, _>>()?;
        let mut fallback =
            default_parts.map(|parts| build(&plan.default_route(), parts)).transpose()?;
        link_aliases(plan, &mut Vec::from_iter(routes.iter_mut().chain(&mut fallback)))?;
        let response_edits = RouteEdits::for_responses(&plan.response_headers, &plan.options)?;
        // This only validates: requests without a route have no captures for these edits to use.
        capture_patterns(&RouteMatch::default(), response_edits.max_group(), matching)?;
        // Dry-run limits protect nothing, but must count the same requests as enforced limits.
        let is_protected = routes
            .iter()
            .any(|route| route.is_protected() || route.parts.limits.len() > plan.rate_limits.len());
        Ok(HttpRule {
            options: Arc::clone(&plan.options),
            trusted_proxies: plan.trusted_proxies.clone(),
            router,
            alternatives: Alternatives::new(&matches, is_protected),
            combined: CombinedRoutes::default(),
            closed_overlaps,
            blocks: Blocks::new(plan)?,
            outranked: OutrankedRoutes::new(&matches, &plan.outranked_limits)?,
            auth_urls: plan.all_options().filter_map(auth_url).collect(),
            oidc: OidcRoutes::new(plan, fallback.is_some())?,
            identity_headers,
            matches_trusted_header,
            routes: routes.into_iter().map(Arc::new).collect(),
            fallback: fallback.map(Arc::new),
            response_edits,
            filters,
            secret_names,
            sends_proxy_header,
            managed: None,
            unrouted: Arc::default(),
        })
    }

    /// Makes the rule respond to the http-01 challenges of `managed`.
    #[cfg(feature = "node")]
    pub fn with_managed(self, managed: Arc<ManagedCertificates>) -> HttpRule {
        HttpRule { managed: Some(managed), ..self }
    }

    pub(crate) fn managed(&self) -> Option<&ManagedCertificates> {
        self.managed.as_deref()
    }

    /// The rule's cache, if any route uses it.
    pub fn cache_store(&self) -> Option<&Arc<Store>> {
        self.filters.cache.as_ref().map(|cache| &cache.store)
    }

    /// The route that serves a request with this `head`, whose path is normalized. The client is
    /// unknown, so routes with `match.client` are skipped.
    pub fn route_for(&self, head: &RequestHead<'_>) -> Option<&Arc<Route>> {
        self.route_at(self.router.find(head, head.path))
    }

    /// The route for a result of the router. `None` selects the default backends.
    #[inline]
    pub(super) fn route_at(&self, index: Option<usize>) -> Option<&Arc<Route>> {
        index.map(|index| &self.routes[index]).or(self.fallback.as_ref())
    }

    /// The OIDC client whose cookies have this `tag`.
    pub(super) fn oidc_client(&self, tag: &str) -> Option<&Arc<OidcClient>> {
        let index = self.oidc.as_ref()?.route_of_client(tag)?;
        self.route_at(index)?.parts.auth.as_ref()?.oidc()
    }

    /// The requests that the route at `index` must reject.
    #[inline]
    pub(super) fn closed_overlap(&self, index: Option<usize>) -> Option<&ClosedOverlap> {
        self.closed_overlaps.get(&index?)
    }

    /// Validates `route`.
    ///
    /// # Errors
    /// The route has an invalid pattern, template or header edit.
    pub fn validate_route(route: &RoutePlan) -> Result<(), HttpPlanError> {
        match_plans(&route.matches, route.options.path_matching)?;
        let parts = RouteParts::default();
        Route::new(route, None, parts, &RuleFilters::default(), &IdentityHeaders::default())
            .map(drop)
    }

    /// Validates `edits`.
    ///
    /// # Errors
    /// A header cannot be edited, or a value is invalid.
    pub fn validate_edits(edits: &HeaderEdits) -> Result<(), HttpPlanError> {
        RouteEdits::new(edits).map(drop)
    }

    /// The rate limits of all routes, each once, although the rule's limits apply to every route.
    pub fn limits(&self) -> impl Iterator<Item = &Arc<RequestLimit>> {
        let mut seen = HashSet::new();
        let all_limits = self.routes().flat_map(|route| &route.parts.limits);
        all_limits.filter(move |limit| seen.insert(Arc::as_ptr(limit)))
    }

    /// The counts of all routes by name, followed by `#none` if any request had no route.
    pub fn counts(&self) -> impl Iterator<Item = (&str, RequestCounts)> {
        let unrouted = Some((NO_ROUTE, self.unrouted.counts()));
        let routes = self.routes().map(|route| (&*route.name, route.parts.stats.counts()));
        routes.chain(unrouted.filter(|(_, counts)| counts.requests() > 0))
    }

    /// The name for requests without a route, unless [`HttpRule::counts`] already includes it.
    pub(crate) fn unused_route_name(&self) -> Option<&'static str> {
        (self.unrouted.counts().requests() == 0).then_some(NO_ROUTE)
    }

    /// All routes, with the rule's default backends last.
    pub fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.iter().chain(&self.fallback)
    }

    /// Whether `peer` may report client addresses, as a trusted proxy or in `client_ip_header`.
    pub(crate) fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.trusted_proxies.contains(peer)
            || self.options.client_ip_header.as_ref().is_some_and(|header| header.is_sender(peer))
    }

    /// Whether any backend receives a PROXY header.
    pub(crate) fn sends_proxy_header(&self) -> bool {
        self.sends_proxy_header
    }

    pub(super) fn route(&self, name: &str) -> Option<&Arc<Route>> {
        self.routes().find(|route| *route.name == *name)
    }
}

impl fmt::Debug for HttpRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.routes().map(|route| &route.name).collect();
        f.debug_struct("HttpRule").field("routes", &names).finish_non_exhaustive()
    }
}

fn auth_url(options: &HttpOptions) -> Option<String> {
    let AuthMethod::Forward(plan) = &options.auth.as_ref()?.by else { return None };
    Some(format!("{}{}", plan.host, plan.target))
}
