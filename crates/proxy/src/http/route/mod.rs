//! A route at run time.

mod aliases;
mod blocked_paths;
mod cache;
mod edits;
mod index_pages;
mod inherited;
mod parts;
mod protection;
mod rewrite_targets;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use aliases::Aliases;
pub(super) use aliases::link_aliases;
pub use aliases::{maps_to_backend_root, opens_backend};
pub use cache::{RouteCache, RuleCache};
pub(super) use edits::{PrefixRewrite, RouteEdits};
pub(super) use inherited::InheritedLimits;
pub use parts::{RouteMirror, RouteParts};
pub use protection::Protections;
pub(super) use rewrite_targets::RewriteTargets;
use tidegate_http::message::field_name::is_alias;
use tidegate_http::rewriting::edits::Edits;
use tidegate_http::rewriting::rewrite::Rewrite;
use tidegate_http::template::Template;
use tidegate_http::template::captures::CapturePatterns;
use tidegate_http::uri::path::{PathMatching, decode_slashes, has_dot_segments};
use tidegate_limits::Authorization;

use super::filter::{Filter, RuleFilters};
use super::response::reply::FixedResponse;
use super::rule::identity_headers::IdentityHeaders;
use super::rule::matches::{capture_patterns, matches_delimiter};
use super::rule::plan_error::HttpPlanError;
use super::sticky::StickySessions;
use crate::plan::auth_plan::AuthMethod;
use crate::plan::http_plan::{HttpOptions, RouteAction, RouteLog, RoutePlan};
pub(super) use crate::upstream::Groups;
use crate::upstream::Pool;

/// One route of an HTTP rule.
// The alignment keeps the reference count, which all workers write, off the fields' cache lines.
#[repr(align(64))]
pub struct Route {
    /// The route's name in limits, metrics and commands. It is empty for the rule's default backends.
    pub name: Arc<str>,
    /// The route's pools, limits and counters.
    pub parts: RouteParts,
    pub(super) options: Arc<HttpOptions>,
    pub(super) action: Action,
    pub(super) access_log: RouteLog,
    pub(super) filters: Box<[Filter]>,
    pub(super) cache: Option<Box<RouteCache>>,
    pub(super) prefix: Option<PrefixRewrite>,
    pub(super) rewrite: Option<Rewrite>,
    pub(super) aliases: Aliases,
    /// Set if a template of the route uses captures.
    pub(super) capture_patterns: Option<CapturePatterns>,
    /// `http.request_buffer` in bytes. 0 streams every body.
    pub(super) request_buffer: usize,
    pub(super) request_edits: RouteEdits,
    /// The edits for a request from a trusted proxy, which may report the client address in a header
    /// that another route sets to `{client}`.
    pub(super) trusted_edits: Edits,
    /// Request trailers that these edits replace are dropped.
    pub(super) trailer_edits: Arc<Edits>,
    pub(super) response_edits: RouteEdits,
    /// The rule's headers that identify a user.
    user_headers: Box<[String]>,
    /// Restricts the backends by client identity, in addition to the rule's policy.
    authorization: Option<Authorization>,
    parent_authorization: Option<Authorization>,
    pub(super) sticky: Option<Box<StickySessions>>,
    protections: Protections,
    /// The tokens that a request takes from each rate limit.
    pub(super) cost: u32,
    /// Whether the route matches every request for its hosts.
    pub(super) is_catch_all: bool,
    /// Whether a path pattern contains `;` or an encoded slash.
    pub(super) matches_delimiter: bool,
    /// Whether `request_headers` writes `Authorization`.
    pub(super) sets_authorization: bool,
    /// Whether `hide_credentials` removes a cookie that carries a JWT.
    pub(super) hides_token_cookie: bool,
    /// Whether a header edit contains `{backend_host}`.
    pub(super) uses_backend_host: bool,
    /// Whether backend connections serve more than one request.
    pub(super) keeps_connections: bool,
    /// Whether the route or one of its backends limits the upload bandwidth.
    pub(super) paces_uploads: bool,
}

/// The action that a route applies to the requests that its filters admit.
pub(super) enum Action {
    Forward(Groups),
    Redirect { to: Template, status: u16 },
    Respond(Arc<FixedResponse>),
}

impl Route {
    /// Builds a route that withholds the rule's `identity_headers` from its backends. A pool in
    /// `parts` for which `plan` has no group gets weight 1.
    pub(super) fn new(
        plan: &RoutePlan,
        parent: Option<&RoutePlan>,
        parts: RouteParts,
        rule_filters: &RuleFilters,
        identity_headers: &IdentityHeaders,
    ) -> Result<Route, HttpPlanError> {
        let route = Route::without_captures(plan, parent, parts, rule_filters, identity_headers)?;
        let patterns =
            capture_patterns(&plan.matches, route.max_group(), plan.options.path_matching)?;
        Ok(Route { capture_patterns: patterns, ..route })
    }

    /// Like [`Route::new`], for requests whose captures have been taken already.
    pub(super) fn without_captures(
        plan: &RoutePlan,
        parent: Option<&RoutePlan>,
        parts: RouteParts,
        rule_filters: &RuleFilters,
        identity_headers: &IdentityHeaders,
    ) -> Result<Route, HttpPlanError> {
        let (options, pools) = (&plan.options, &parts.pools);
        let (groups, source) = match &parts.default_groups {
            Some(shared) => (&shared.groups[..], &shared.source),
            None => (plan.action.groups(), &plan.group_source),
        };
        let action = match &plan.action {
            RouteAction::Forward(_) => {
                let weights = groups.iter().map(|group| group.weight).chain(std::iter::repeat(1));
                Action::Forward(Groups::new(weights.zip(pools.iter().cloned())))
            }
            RouteAction::Redirect { to, status } => {
                Action::Redirect { to: Template::parse_redirect(to)?, status: *status }
            }
            RouteAction::Respond { status, body, content_type } => {
                Action::Respond(Arc::new(FixedResponse {
                    status: *status,
                    content_type: content_type.clone(),
                    body: body.clone().into_bytes(),
                }))
            }
        };
        let request_headers = edits::for_metering(&plan.request_headers, &parts.limits);
        let mut request_edits = RouteEdits::for_requests(&request_headers, options)?;
        let mut trusted_edits = Edits::clone(&request_edits.edits);
        trusted_edits.also_remove(identity_headers.user_names().iter().map(String::as_str));
        let reserved = identity_headers.names().iter().map(String::as_str);
        Arc::make_mut(&mut request_edits.edits).also_remove(reserved);
        let mut trailer_edits = Arc::clone(&request_edits.edits);
        if let Some(name) = &identity_headers.client_ip_name {
            Arc::make_mut(&mut trailer_edits).also_remove([name.as_str()]);
        }
        let sticky = options.sticky.as_ref().zip(pools.first());
        let response_edits = RouteEdits::for_responses(&plan.response_headers, &plan.options)?;
        let cache = match (&action, &options.cache, &rule_filters.cache) {
            (Action::Forward(_), Some(settings), Some(rule_cache)) => Some(Box::new(
                RouteCache::new(plan, (groups, source), settings.clone(), rule_cache),
            )),
            _ => None,
        };
        let prefix = PrefixRewrite::new(plan);
        Ok(Route {
            cache,
            rewrite: plan.rewrite.clone(),
            capture_patterns: None,
            request_buffer: options.request_buffer,
            name: plan.name.as_str().into(),
            options: Arc::clone(options),
            action,
            access_log: plan.access_log.clone(),
            filters: Filter::for_route(plan, parent, &parts, rule_filters),
            aliases: Aliases::new(plan, parent, prefix.as_ref()),
            prefix,
            uses_backend_host: request_edits.uses_backend_host()
                || response_edits.uses_backend_host(),
            sets_authorization: request_edits.edits.writes("Authorization"),
            hides_token_cookie: plan.options.auth.as_ref().is_some_and(|auth| {
                auth.hide_credentials
                    && auth.jwt().is_some_and(|jwt| jwt.token_cookies().next().is_some())
            }),
            request_edits,
            trusted_edits,
            trailer_edits,
            user_headers: identity_headers.user_names().into(),
            response_edits,
            authorization: plan.authorization.as_ref().map(Authorization::new),
            parent_authorization: parent
                .and_then(|parent| parent.authorization.as_ref())
                .map(Authorization::new),
            sticky: sticky.map(|(sticky, pool)| {
                let name = parts.full_name.as_ref().unwrap_or(&pool.plan().rule);
                let mut sessions = StickySessions::new(sticky, &name.0, &parts.cookie_keys);
                if let Some(upstream) = source.upstream_key() {
                    sessions.share_cookie(&upstream.0);
                }
                Box::new(sessions.with_route_options(plan))
            }),
            protections: Protections::new(
                plan,
                parent,
                parts.limits.iter().map(|limit| limit.plan()),
                &rule_filters.inherited,
            ),
            cost: plan.quotas.cost,
            is_catch_all: plan.is_catch_all(),
            matches_delimiter: matches_delimiter(&plan.matches),
            // A connection that starts with a PROXY header is for a single client.
            keeps_connections: options.reuse_backends
                && pools.iter().all(|pool| pool.plan().send_proxy.is_none()),
            paces_uploads: plan.bandwidth.client.upload.is_some()
                || parent.is_some_and(|parent| parent.bandwidth.client.upload.is_some())
                || pools.iter().any(|pool| pool.plan().bandwidth.upload.is_some()),
            parts,
        })
    }

    /// The route's use of its rule's cache, if it has any.
    pub fn cache(&self) -> Option<&RouteCache> {
        self.cache.as_deref()
    }

    /// Whether the route responds to every request with a fixed error.
    pub fn is_blocking(&self) -> bool {
        self.protections.is_blocking()
    }

    /// The policies of the `rule`, of the parent route and of this route.
    #[inline]
    pub(super) fn authorizations<'a>(
        &'a self,
        rule: Option<&'a Authorization>,
    ) -> [Option<&'a Authorization>; 3] {
        [rule, self.parent_authorization.as_ref(), self.authorization.as_ref()]
    }

    /// Whether a client's copy of the header `name` would pass for the result of authentication.
    pub(super) fn is_reserved_header(&self, name: &str) -> bool {
        let of_rule = self.user_headers.iter().chain(self.options.reserved_headers.iter());
        let of_route = self.options.auth.iter().flat_map(|auth| auth.backend_headers());
        of_rule.chain(of_route).any(|reserved| is_alias(name, reserved))
    }

    pub(super) fn is_forwarding(&self) -> bool {
        matches!(self.action, Action::Forward(_))
    }

    pub(super) fn has_forward_auth(&self) -> bool {
        self.options.auth.as_deref().is_some_and(|auth| matches!(auth.by, AuthMethod::Forward(_)))
    }

    /// Chooses the form of the path that the backend receives, before any rewrite.
    #[inline]
    pub(super) fn forwarded_path<'p>(&self, sent: &'p str, normalized: &'p str) -> &'p str {
        // An auth service evaluates the path with its dot segments resolved, so the backend must
        // not get a chance to read them as names. Rewrites and captures pass on parts of the
        // normalized path, so the ambiguity check must examine that path.
        let is_normalized = self.options.normalize_path
            || self.rewrite.is_some()
            || self.capture_patterns.is_some()
            || self.has_forward_auth() && has_dot_segments(sent);
        if is_normalized { normalized } else { sent }
    }

    /// The `normalized` path with those slashes decoded that the backend receives decoded: the
    /// slashes of a stripped prefix, or all of them if the path is rebuilt from captures. Any decision
    /// about the requested resource must use this path.
    #[inline]
    pub(super) fn effective_path<'p>(&self, normalized: &'p str) -> Cow<'p, str> {
        if self.options.path_matching == PathMatching::Normalized || !normalized.contains("%2F") {
            return Cow::Borrowed(normalized);
        }
        match (&self.rewrite, &self.prefix) {
            (Some(rewrite), _) if rewrite.max_group() > 0 => Cow::Owned(decode_slashes(normalized)),
            (None, Some(prefix)) => prefix.respell(normalized),
            _ => Cow::Borrowed(normalized),
        }
    }

    /// Whether the stripped prefix of `raw_path` is spelled with an encoded slash.
    #[inline]
    pub(super) fn respells_prefix(&self, raw_path: &str) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| matches!(prefix.respell(raw_path), Cow::Owned(_)))
    }

    /// The index of `pool` among the groups, in the order of the configuration.
    pub(super) fn group_index(&self, pool: &Pool) -> usize {
        let name = &pool.plan().rule;
        self.parts.pools.iter().position(|candidate| candidate.plan().rule == *name).unwrap_or(0)
    }

    /// The group that a sticky cookie for `pool` names, or `None` if the route has only one.
    pub(super) fn sticky_group(&self, pool: &Pool) -> Option<usize> {
        (self.parts.pools.len() > 1).then(|| self.group_index(pool))
    }

    /// Whether the route enforces something that another route of its rule may lack.
    pub(super) fn is_protected(&self) -> bool {
        !self.protections.is_empty()
    }

    /// Whether this route enforces something on `client` that `other` does not.
    pub(super) fn is_stricter_than(&self, other: &Route, client: IpAddr) -> bool {
        !std::ptr::eq(self, other) && self.protections.is_evaded(&other.protections, client)
    }

    /// The quoted configuration key of an access restriction, such as `auth`, that this route
    /// enforces on `client` and `other` does not.
    pub(super) fn barrier_missing_from(
        &self,
        other: &Route,
        client: IpAddr,
    ) -> Option<&'static str> {
        self.protections.evaded_barrier(&other.protections, client)
    }

    /// Whether this route has a rate limit, a cost or an `auto_ban` entry that `other` lacks.
    pub(super) fn adds_limits_to(&self, other: &Route) -> bool {
        self.cost > other.cost && !self.parts.limits.is_empty()
            || !is_subset(&self.parts.limits, &other.parts.limits)
            || !is_subset(&self.options.auto_bans, &other.options.auto_bans)
    }

    /// The highest capture group that a template of the route uses, or 0.
    fn max_group(&self) -> usize {
        let in_target = match &self.action {
            Action::Redirect { to, .. } => to.max_group(),
            _ => self.rewrite.as_ref().map_or(0, Rewrite::max_group),
        };
        let in_headers = self.request_edits.max_group().max(self.response_edits.max_group());
        let in_hash = self.options.hash_by.as_ref().map_or(0, |key| key.max_group());
        in_target.max(in_headers).max(in_hash)
    }
}

fn is_subset<T>(items: &[Arc<T>], all: &[Arc<T>]) -> bool {
    items.iter().all(|item| all.iter().any(|other| Arc::ptr_eq(item, other)))
}
