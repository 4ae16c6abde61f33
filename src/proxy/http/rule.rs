//! The routes of a rule at work.

use std::borrow::Cow;
use std::collections::HashSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::IpNet;

use crate::http::authority::Authority;
use crate::http::edits::Edits;
use crate::http::field_name::same;
use crate::http::overrides::PATH_HEADERS;
use crate::http::path;
use crate::http::route::{Alternatives, Router};
use crate::http::sticky_cookie::CookieKeys;
use crate::http::template::{Template, Values};
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::http_plan::{
    HeaderEdits, HttpOptions, HttpPlan, RouteAction, RouteMatch, RoutePlan,
};
use crate::traffic::request_limits::{RequestLimit, RequestLimits};
use crate::traffic::{
    Access, AccessPlan, Authorization, AuthorizationPlan, ClientPacers, ConnectionCaps,
};
use crate::upstream::Pool;

use super::auth::Authenticator;
use super::fault::HttpFault;
use super::identity_headers::IdentityHeaders;
use super::matches::{Hidden, hidden, match_plans, matches_delimiter};
use super::sticky::Sticky;
use crate::http::{RequestCounts, RequestStats};

/// What a rule with `protocol: http` works with.
pub struct HttpRule {
    pub(super) options: HttpOptions,
    /// Peers that are believed about the clients before them.
    pub(super) trusted: Vec<IpNet>,
    pub(super) router: Router,
    pub(super) alternatives: Alternatives,
    pub(super) identity_headers: IdentityHeaders,
    /// Whether a route matches on a header that only trusted proxies may send.
    pub(super) matches_trusted_header: bool,
    /// By the router's index.
    pub(super) routes: Vec<Arc<Route>>,
    /// The rule's own backends, which serve what no route takes.
    pub(super) fallback: Option<Arc<Route>>,
    /// Of answers to requests that have no route.
    pub(super) response_edits: RouteEdits,
    /// What became of requests that took no route; carried over by reloads.
    pub unrouted: Arc<RequestStats>,
}

/// The name by which counts know the requests that took no route. No route can have it.
const NO_ROUTE: &str = "#none";

/// One route at work.
pub struct Route {
    /// As limits, metrics and commands know it; empty: the rule's own backends.
    pub name: Arc<str>,
    /// Its pools, limits and counts.
    pub parts: RouteParts,
    pub(super) options: HttpOptions,
    pub(super) action: Action,
    pub(super) prefix: Option<PrefixChange>,
    pub(super) request_edits: RouteEdits,
    /// The edits for a request from a trusted proxy, which may report the client address in a header
    /// that another route sets to `{client}`.
    pub(super) trusted_edits: Edits,
    pub(super) response_edits: RouteEdits,
    pub(super) limits: RequestLimits,
    pub(super) access: Access,
    /// By identity, besides that of the rule.
    pub(super) authorization: Option<Authorization>,
    /// For comparing the protection of two routes.
    pub(super) authorization_plan: Option<AuthorizationPlan>,
    /// Whether a path pattern contains `;` or an encoded slash.
    pub(super) matches_delimiter: bool,
    /// Whether its backends may get several requests on one connection.
    pub(super) keeps_connections: bool,
    /// Whether bodies of its requests are held to a pace, besides that of the rule.
    pub(super) paces_uploads: bool,
    /// How its clients keep their backends; `None`: they do not.
    pub(super) sticky: Option<Sticky>,
}

/// What a route is built from, beside its plan.
#[derive(Clone, Default)]
pub struct RouteParts {
    /// Backends of each group, in the order of the plan; none where it does not forward.
    pub pools: Vec<Arc<Pool>>,
    /// Its own limits and those of the rule.
    pub limits: Vec<Arc<RequestLimit>>,
    /// Requests at once.
    pub caps: Option<Arc<ConnectionCaps>>,
    /// Bandwidth of each client, besides that of the rule.
    pub client_pacers: Option<Arc<ClientPacers>>,
    /// Who judges its requests. Where the plan has somebody and this has not, all are refused.
    pub auth: Option<Arc<Authenticator>>,
    /// What it has done; carried over by reloads as long as it keeps its name.
    pub stats: Arc<RequestStats>,
    /// Of sticky cookies.
    pub cookie_keys: Arc<CookieKeys>,
}

/// What the requests of a route get.
pub(super) enum Action {
    Forward(Groups),
    Redirect { to: Template, status: u16 },
    Respond { status: u16, content_type: String, body: Vec<u8> },
}

/// Pools with their share of the requests.
pub(super) struct Groups {
    /// Each with the sum of the weights up to it.
    pools: Vec<(u32, Arc<Pool>)>,
}

/// Edits of a head, with their values.
#[derive(Default)]
pub(super) struct RouteEdits {
    pub(super) edits: Arc<Edits>,
    values: Vec<Template>,
}

/// What becomes of the front of a path.
pub(super) struct PrefixChange {
    pub(super) strip: String,
    pub(super) with: String,
}

impl HttpRule {
    /// The routes of `plan`, with one of `parts` for each; `own` has the rule's own backends.
    ///
    /// # Errors
    /// The first text of the plan that means nothing.
    pub fn new(
        plan: &HttpPlan,
        own: Option<RouteParts>,
        parts: Vec<RouteParts>,
    ) -> Result<HttpRule, HttpFault> {
        let mut matches = Vec::with_capacity(plan.routes.len());
        for (index, route) in plan.routes.iter().enumerate() {
            matches.extend(match_plans(&route.matches)?.into_iter().map(|plan| (index, plan)));
        }
        let router = Router::of_routes(matches.iter().cloned())?;
        let alternatives = Alternatives::new(&matches, plan.routes.iter().any(is_protected));
        let identity_headers = IdentityHeaders::of(plan);
        let mut matched = plan.routes.iter().flat_map(|route| &route.matches.headers);
        let matches_trusted_header = matched.any(|(name, _)| identity_headers.needs_trust(name));
        let reserve = |mut route: Route| {
            route.trusted_edits = Edits::clone(&route.request_edits.edits);
            route.trusted_edits.withhold(identity_headers.user_names().iter().map(String::as_str));
            let names = identity_headers.names().iter().map(String::as_str);
            Arc::make_mut(&mut route.request_edits.edits).withhold(names);
            Arc::new(route)
        };
        let routes = plan.routes.iter().zip(parts);
        let routes = routes.map(|(route, parts)| Route::new(route, parts).map(reserve));
        let routes = routes.collect::<Result<_, _>>()?;
        let fallback = own.map(|parts| Route::of_rule(plan, parts).map(reserve)).transpose()?;
        Ok(HttpRule {
            options: plan.options.clone(),
            trusted: plan.trusted_proxies.clone(),
            router,
            alternatives,
            identity_headers,
            matches_trusted_header,
            routes,
            fallback,
            response_edits: RouteEdits::new(&plan.response_headers)?,
            unrouted: Arc::default(),
        })
    }

    /// Whether `route` can be carried out.
    ///
    /// # Errors
    /// The first text of the plan that means nothing.
    pub fn check(route: &RoutePlan) -> Result<(), HttpFault> {
        match_plans(&route.matches)?;
        Route::new(route, RouteParts::default()).map(|_| ())
    }

    /// Whether `edits` can be carried out.
    ///
    /// # Errors
    /// The first text of the plan that means nothing.
    pub fn check_edits(edits: &HeaderEdits) -> Result<(), HttpFault> {
        RouteEdits::new(edits).map(|_| ())
    }

    /// What no request takes of these routes, because another one takes all of it.
    pub fn hidden(matches: &[RouteMatch]) -> Vec<Hidden> {
        hidden(matches)
    }

    /// Whether `peer` is believed about the clients before it.
    pub(in crate::proxy) fn trusts(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.trusted.iter().any(|network| network.contains(&peer))
    }

    /// Whether any of its backends wants to learn of the client by a PROXY header.
    pub(in crate::proxy) fn sends_proxy(&self) -> bool {
        let mut pools = self.routes().flat_map(|route| &route.parts.pools);
        pools.any(|pool| pool.plan().send_proxy.is_some())
    }

    /// The limits of all routes, each once: those of the rule hold for every route.
    pub fn limits(&self) -> impl Iterator<Item = &Arc<RequestLimit>> {
        let mut seen = HashSet::new();
        let all = self.routes().flat_map(|route| &route.parts.limits);
        all.filter(move |limit| seen.insert(Arc::as_ptr(limit)))
    }

    /// The counts of all routes by name, and those of `#none` if there are any.
    pub fn counts(&self) -> impl Iterator<Item = (&str, RequestCounts)> {
        let unrouted = Some((NO_ROUTE, self.unrouted.counts()));
        let routes = self.routes().map(|route| (&*route.name, route.parts.stats.counts()));
        routes.chain(unrouted.filter(|(_, counts)| counts.requests() > 0))
    }

    /// All routes, the rule's own backends last.
    pub fn routes(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.routes.iter().chain(&self.fallback)
    }
}

impl fmt::Debug for HttpRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.routes().map(|route| &route.name).collect();
        f.debug_struct("HttpRule").field("routes", &names).finish_non_exhaustive()
    }
}

impl Route {
    fn new(plan: &RoutePlan, parts: RouteParts) -> Result<Route, HttpFault> {
        let action = match &plan.action {
            RouteAction::Forward(groups) => {
                let weights = groups.iter().map(|group| group.weight);
                Action::Forward(Groups::new(weights.zip(parts.pools.iter().cloned())))
            }
            RouteAction::Redirect { to, status } => {
                Action::Redirect { to: Template::parse_redirect(to)?, status: *status }
            }
            RouteAction::Respond { status, body, content_type } => Action::Respond {
                status: *status,
                content_type: content_type.clone(),
                body: body.clone().into_bytes(),
            },
        };
        Ok(Route {
            name: plan.name.as_str().into(),
            options: plan.options.clone(),
            action,
            prefix: PrefixChange::new(plan.strip_prefix.as_deref(), plan.rewrite_prefix.as_deref()),
            request_edits: RouteEdits::new(&plan.request_headers)?.withholding(&plan.options),
            trusted_edits: Edits::default(),
            response_edits: RouteEdits::new(&plan.response_headers)?,
            limits: RequestLimits::new(parts.limits.iter().cloned()),
            access: Access::new(&plan.access),
            authorization: plan.authorization.as_ref().map(Authorization::new),
            authorization_plan: plan.authorization.clone(),
            matches_delimiter: matches_delimiter(&plan.matches),
            keeps_connections: parts.keep_connections(&plan.options),
            paces_uploads: plan.bandwidth.client.upload.is_some() || parts.pace_uploads(),
            sticky: parts.sticky(&plan.options),
            parts,
        })
    }

    /// The route that the rule's own backends are.
    fn of_rule(plan: &HttpPlan, parts: RouteParts) -> Result<Route, HttpFault> {
        let options = &plan.options;
        let groups = Groups::new(parts.pools.iter().map(|pool| (1, Arc::clone(pool))));
        Ok(Route {
            name: "".into(),
            options: options.clone(),
            action: Action::Forward(groups),
            prefix: PrefixChange::new(plan.strip_prefix.as_deref(), plan.rewrite_prefix.as_deref()),
            request_edits: RouteEdits::new(&plan.request_headers)?.withholding(options),
            trusted_edits: Edits::default(),
            response_edits: RouteEdits::new(&plan.response_headers)?,
            limits: RequestLimits::new(parts.limits.iter().cloned()),
            access: Access::new(&AccessPlan::default()),
            authorization: None,
            authorization_plan: None,
            matches_delimiter: false,
            keeps_connections: parts.keep_connections(options),
            paces_uploads: parts.pace_uploads(),
            sticky: parts.sticky(options),
            parts,
        })
    }

    /// The place of `pool` among the groups, as they are written.
    pub(super) fn group_of(&self, pool: &Pool) -> usize {
        let name = &pool.plan().rule;
        self.parts.pools.iter().position(|own| own.plan().rule == *name).unwrap_or(0)
    }
}

impl RouteParts {
    /// Whether connections to the backends serve further requests. One that begins with a PROXY header
    /// is for a single client.
    fn keep_connections(&self, options: &HttpOptions) -> bool {
        options.reuse_backends && self.pools.iter().all(|pool| pool.plan().send_proxy.is_none())
    }

    /// Whether any of the backends has a bandwidth for what it gets.
    fn pace_uploads(&self) -> bool {
        self.pools.iter().any(|pool| pool.plan().bandwidth.upload.is_some())
    }

    /// How clients keep the backends, where there are any.
    fn sticky(&self, options: &HttpOptions) -> Option<Sticky> {
        let (plan, pool) = (options.sticky.as_ref()?, self.pools.first()?);
        Some(Sticky::new(plan, &pool.plan().rule.0, &self.cookie_keys))
    }
}

impl Groups {
    fn new(weighted: impl Iterator<Item = (u32, Arc<Pool>)>) -> Self {
        let sum = |sum: &mut u32, (weight, pool): (u32, Arc<Pool>)| {
            *sum = sum.saturating_add(weight);
            Some((*sum, pool))
        };
        Groups { pools: weighted.filter(|(weight, _)| *weight > 0).scan(0, sum).collect() }
    }

    /// Those that have a weight.
    pub(super) fn pools(&self) -> impl ExactSizeIterator<Item = &Arc<Pool>> {
        self.pools.iter().map(|(_, pool)| pool)
    }

    /// The pool of one more request; `None`: none has a weight. The share of one whose backends are all
    /// down goes to the others by their weights. `random` gives a number below its argument, and is
    /// asked only where there is a choice.
    pub(super) fn pick(&self, mut random: impl FnMut(u32) -> u32) -> Option<&Arc<Pool>> {
        let (all, last) = self.pools.last()?;
        if self.pools.len() == 1 {
            return Some(last);
        }
        let at = random(*all);
        let (_, chosen) = self.pools.iter().find(|(sum, _)| at < *sum)?;
        match chosen.has_hope() {
            true => Some(chosen),
            false => self.pick_besides(&[], random).or(Some(chosen)),
        }
    }

    /// One of the pools that are not among `left`, by their weights; `None`: all of their backends are down.
    pub(super) fn pick_besides(
        &self,
        left: &[&Arc<Pool>],
        mut random: impl FnMut(u32) -> u32,
    ) -> Option<&Arc<Pool>> {
        let sums = std::iter::once(0).chain(self.pools.iter().map(|(sum, _)| *sum));
        let weighted = sums.zip(&self.pools).map(|(before, (sum, pool))| (sum - before, pool));
        let is_left = |pool: &Arc<Pool>| left.iter().any(|one| Arc::ptr_eq(one, pool));
        let others: Vec<_> =
            weighted.filter(|(_, pool)| !is_left(pool) && pool.has_hope()).collect();
        let mut at = match others.iter().map(|(weight, _)| weight).sum() {
            0 => return None,
            rest => random(rest),
        };
        let is_it = |(weight, _): &&(u32, &Arc<Pool>)| match at.checked_sub(*weight) {
            None => true,
            Some(left) => {
                at = left;
                false
            }
        };
        others.iter().find(is_it).map(|(_, pool)| *pool)
    }
}

impl RouteEdits {
    fn new(plan: &HeaderEdits) -> Result<Self, HttpFault> {
        fn names(edits: &[(String, String)]) -> Vec<&str> {
            edits.iter().map(|(name, _)| name.as_str()).collect()
        }
        let remove: Vec<_> = plan.remove.iter().map(String::as_str).collect();
        let edits = Edits::new(&names(&plan.set), &names(&plan.add), &remove)?;
        let values = plan.set.iter().chain(&plan.add).map(|(_, value)| Template::parse(value));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let host = plan.set.iter().zip(&values).find(|((name, _), _)| same(name, "host"));
        match host {
            Some(((_, written), value)) if !can_be_host(value) => {
                Err(HttpFault::HostValue(written.clone()))
            }
            _ => Ok(RouteEdits { edits: Arc::new(edits), values }),
        }
    }

    /// Takes out as well what no client may write.
    fn withholding(mut self, options: &HttpOptions) -> Self {
        let edits = Arc::make_mut(&mut self.edits);
        edits.withhold(options.reserved_headers.iter().map(String::as_str));
        if let Some(auth) = &options.auth {
            edits.withhold(auth.backend_headers().iter().map(String::as_str));
            edits.withhold(auth.hide_credentials.then_some("Authorization"));
            if matches!(auth.by, AuthMethod::Forward(_)) {
                // The backend must serve the path that the auth service evaluated.
                edits.withhold(PATH_HEADERS);
            }
        }
        self
    }

    /// Writes the value of the edit at `place`.
    pub(super) fn write(&self, out: &mut Vec<u8>, place: usize, values: &Values<'_>) {
        if let Some(value) = self.values.get(place) {
            value.write(out, values);
        }
    }
}

/// Whether a request could name what `value` comes to as its host. Of an empty one nothing is written.
fn can_be_host(value: &Template) -> bool {
    let word = "a";
    let words = Values {
        scheme: word,
        host: word,
        path: "/",
        query: None,
        client: Ipv4Addr::LOCALHOST.into(),
        identity: word,
        request_id: word,
    };
    let mut host = Vec::new();
    value.write(&mut host, &words);
    host.is_empty() || Authority::parse(&host).is_some()
}

impl PrefixChange {
    fn new(strip: Option<&str>, with: Option<&str>) -> Option<Self> {
        let with = with.unwrap_or_default().to_owned();
        Some(PrefixChange { strip: strip?.to_owned(), with })
    }

    pub(super) fn replace<'p>(&self, path: &'p str) -> Cow<'p, str> {
        path::replace_prefix(path, &self.strip, &self.with).unwrap_or(Cow::Borrowed(path))
    }
}

/// Whether a route has a protection that another route of its rule may lack. This must cover
/// every protection that `protection::is_stricter` compares.
fn is_protected(route: &RoutePlan) -> bool {
    matches!(route.action, RouteAction::Respond { status: 400.., .. })
        || route.access != AccessPlan::default()
        || route.authorization.is_some()
        || route.options.auth.is_some()
        || !route.rate_limits.is_empty()
}
