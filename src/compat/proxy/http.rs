//! An HTTP rule at run time, with its routes and authenticators.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::uri::path::PathMatching;
use tidegate_http::{RequestCounts, RequestStats};
use tidegate_limits::request_limits::RequestLimit;
use tidegate_limits::{ClientPacers, ConnectionCaps};
use tidegate_proxy::http::{self as internal, HttpPlanError, PasswordThreads, ShadowedRoute};

use super::auth_plan::{AuthMethod, AuthPlan};
use super::http_plan::{HeaderEdits, HttpPlan, RouteMatch, RoutePlan};
use crate::compat::upstream::{Pool, PoolPlan};

/// The running state of a rule with `protocol: http`.
pub struct HttpRule {
    inner: Mutex<Arc<internal::HttpRule>>,
    pub(super) plan: HttpPlan,
    routes: Vec<Arc<Route>>,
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
    ) -> Result<HttpRule, HttpPlanError> {
        let inner = internal::HttpRule::new(
            &plan.to_internal(),
            default_parts.as_ref().map(RouteParts::to_internal),
            parts.iter().map(RouteParts::to_internal).collect(),
            None,
        )?;
        let parts = parts.into_iter().take(plan.routes.len()).chain(default_parts);
        let names = inner.routes().map(|route| Arc::clone(&route.name));
        let routes =
            names.zip(parts).map(|(name, parts)| Arc::new(Route { name, parts })).collect();
        Ok(HttpRule {
            inner: Mutex::new(Arc::new(inner)),
            plan: plan.clone(),
            routes,
            unrouted: Arc::default(),
        })
    }

    /// Validates `route`.
    ///
    /// # Errors
    /// The route has an invalid pattern, template or header edit.
    pub fn validate_route(route: &RoutePlan) -> Result<(), HttpPlanError> {
        internal::HttpRule::validate_route(&route.to_internal())
    }

    /// Validates `edits`.
    ///
    /// # Errors
    /// A header cannot be edited, or a value is invalid.
    pub fn validate_edits(edits: &HeaderEdits) -> Result<(), HttpPlanError> {
        internal::HttpRule::validate_edits(edits)
    }

    /// The routes, or parts of routes, that are unreachable because another route shadows them.
    pub fn shadowed_routes(matches: &[RouteMatch]) -> Vec<ShadowedRoute> {
        internal::find_shadowed(matches, &[], PathMatching::Normalized)
    }

    /// The rate limits of all routes, each once, although the rule's limits apply to every route.
    pub fn limits(&self) -> impl Iterator<Item = &Arc<RequestLimit>> {
        let mut seen = HashSet::new();
        let all_limits = self.routes().flat_map(|route| &route.parts.limits);
        all_limits.filter(move |limit| seen.insert(Arc::as_ptr(limit)))
    }

    /// The counts of all routes by name, followed by `#none` if any request had no route.
    pub fn counts(&self) -> impl Iterator<Item = (&str, RequestCounts)> {
        let unrouted = Some(("#none", self.unrouted.counts()));
        let routes = self.routes().map(|route| (&*route.name, route.parts.stats.counts()));
        routes.chain(unrouted.filter(|(_, counts)| counts.requests() > 0))
    }

    /// All routes, with the rule's default backends last.
    pub fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.iter()
    }

    pub(super) fn to_internal(&self) -> Arc<internal::HttpRule> {
        let mut inner = self.inner.lock();
        // The owner can replace `unrouted` until the rule is shared with the workers.
        if let Some(inner) = Arc::get_mut(&mut inner) {
            inner.unrouted = Arc::clone(&self.unrouted);
        }
        Arc::clone(&inner)
    }
}

impl fmt::Debug for HttpRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.lock().fmt(f)
    }
}

/// One route of an HTTP rule.
#[non_exhaustive]
pub struct Route {
    /// The route's name in limits, metrics and commands. It is empty for the rule's default backends.
    pub name: Arc<str>,
    /// The route's pools, limits and counters.
    pub parts: RouteParts,
}

/// The objects that a route needs besides its plan. They can persist across reloads.
#[derive(Clone, Default)]
pub struct RouteParts {
    /// The pool of each group, in the order of the plan. Empty if the route does not forward.
    pub pools: Vec<Arc<Pool>>,
    /// The rate limits of the route and of its rule.
    pub limits: Vec<Arc<RequestLimit>>,
    /// The limits on concurrent requests.
    pub caps: Option<Arc<ConnectionCaps>>,
    /// The bandwidth limit per client, in addition to the rule's.
    pub client_pacers: Option<Arc<ClientPacers>>,
    /// The authenticator. If the plan has `auth` and this is `None`, every request is rejected.
    pub auth: Option<Arc<Authenticator>>,
    /// The request counters. They persist across reloads as long as the route keeps its name.
    pub stats: Arc<RequestStats>,
    /// The keys for sticky cookies.
    pub cookie_keys: Arc<CookieKeys>,
}

impl RouteParts {
    pub(in crate::compat) fn to_internal(&self) -> internal::RouteParts {
        internal::RouteParts {
            pools: self.pools.iter().map(|pool| Arc::clone(&pool.inner)).collect(),
            full_name: None,
            mirror: None,
            parent_caps: None,
            parent_pacers: None,
            limits: self.limits.clone(),
            caps: self.caps.clone(),
            client_pacers: self.client_pacers.clone(),
            auth: self.auth.as_ref().map(|auth| Arc::clone(&auth.inner)),
            stats: Arc::clone(&self.stats),
            cookie_keys: Arc::clone(&self.cookie_keys),
        }
    }
}

/// The running state of a route's `auth`.
pub struct Authenticator {
    inner: Arc<internal::Authenticator>,
    plan: Arc<AuthPlan>,
    pool: Option<Arc<Pool>>,
}

impl Authenticator {
    /// Builds the authenticator for `plan`. Passwords are verified on `threads`, and `start_pool`
    /// creates the pool of an auth service. The credential cache is inherited from a previous
    /// authenticator with the same password file.
    pub fn new<'a>(
        plan: Arc<AuthPlan>,
        threads: &Arc<PasswordThreads>,
        previous_authenticators: impl IntoIterator<Item = &'a Arc<Authenticator>>,
        start_pool: impl FnOnce(&PoolPlan) -> Arc<Pool>,
    ) -> Arc<Authenticator> {
        let pool = match &plan.by {
            AuthMethod::Basic { .. } => None,
            AuthMethod::Forward(forward) => Some(start_pool(&forward.pool)),
        };
        let inner = internal::Authenticator::new(
            Arc::new(plan.to_internal()),
            threads,
            // The library has no JWT auth.
            (&Arc::default(), &Arc::default()),
            &Arc::default(),
            previous_authenticators.into_iter().map(|auth| &auth.inner),
            |_| Arc::clone(&pool.as_ref().expect("only forward auth needs a pool").inner),
        );
        Arc::new(Authenticator { inner, plan, pool })
    }

    /// The settings from which the authenticator was built.
    pub fn plan(&self) -> &Arc<AuthPlan> {
        &self.plan
    }

    /// The pool of the auth service, or `None` for basic auth.
    pub fn pool(&self) -> Option<&Arc<Pool>> {
        self.pool.as_ref()
    }
}
