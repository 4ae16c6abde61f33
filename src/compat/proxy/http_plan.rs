//! The configuration of an HTTP rule: its routes, their matches and their actions.
//!
//! ```text
//! RulePlan ─ pool            serves unrouted requests; without backends: 404
//!   └ HttpPlan
//!       ├ options            one for the rule, and one resolved for each route
//!       ├ rate_limits        for all requests of the rule
//!       └ routes ─ matches → action: Forward(groups of backends) | Redirect | Respond
//! ```
//!
//! A route inherits the rule's settings (balancing, checks, timeouts, `http:`) unless it overrides
//! them, and the plan contains the resolved values. The rule's limits, access control and
//! authorization apply to all its routes, in addition to each route's own.

use std::sync::Arc;
use std::time::Duration;
use tidegate_limits::Access;

use ipnet::IpNet;
use tidegate_http::compression::CompressionPlan;
use tidegate_http::forward::ForwardedHeaders;
use tidegate_http::local::error_page::ErrorPages;
use tidegate_http::retry::RetryPlan;
use tidegate_limits::request_limits::RequestLimitPlan;
use tidegate_limits::{AccessPlan, AuthorizationPlan, BandwidthPlan, CapQueuePlan, CapsPlan};
use tidegate_proxy::plan::http_plan as internal;
pub use tidegate_proxy::plan::http_plan::{
    CookiePlan, HeaderEdits, PathMatch, RouteMatch, StickyPlan,
};

use super::auth_plan::AuthPlan;
use crate::compat::upstream::PoolPlan;

/// The settings specific to a rule with `protocol: http`. Unrouted requests go to the rule's own
/// pool, or get a 404 if it has no backends.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpPlan {
    /// The `http:` options for unrouted requests, and for processing before a route is selected.
    pub options: HttpOptions,
    /// Request rate limits across all routes. A request that one limit rejects is charged to none.
    pub rate_limits: Vec<RequestLimitPlan>,
    /// The peers that are trusted to report the client address.
    pub trusted_proxies: Vec<IpNet>,
    /// Request header edits for the rule's own backends. Each route's edits already include them.
    pub request_headers: HeaderEdits,
    /// Response header edits for the rule's own backends and for unrouted requests. Each route's
    /// edits already include them.
    pub response_headers: HeaderEdits,
    /// The path segments to strip for the rule's own backends.
    pub strip_prefix: Option<String>,
    /// The replacement for the stripped prefix. Requires `strip_prefix`.
    pub rewrite_prefix: Option<String>,
    /// The routes, in file order.
    pub routes: Vec<RoutePlan>,
}

impl HttpPlan {
    /// The pools of all routes, excluding the rule's own pool.
    pub fn pools(&self) -> impl Iterator<Item = &PoolPlan> {
        self.routes.iter().flat_map(|route| route.action.groups()).map(|group| &group.pool)
    }

    pub(in crate::compat) fn to_internal(&self) -> internal::HttpPlan {
        internal::HttpPlan {
            options: Arc::new(self.options.to_internal()),
            rate_limits: self.rate_limits.clone(),
            trusted_proxies: self.trusted_proxies.clone().into(),
            request_headers: self.request_headers.clone(),
            response_headers: self.response_headers.clone(),
            strip_prefix: self.strip_prefix.clone(),
            rewrite_prefix: self.rewrite_prefix.clone(),
            routes: self.routes.iter().map(RoutePlan::to_internal).collect(),
            ..Default::default()
        }
    }
}

/// `http:`, `error_pages:`, `retries:`, `sticky:`, `auth:` and `compression:`.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpOptions {
    /// Whether backends receive the normalized path instead of the original.
    pub normalize_path: bool,
    /// Whether backend connections are reused.
    pub reuse_backends: bool,
    /// Maximum request body size in bytes. `None` means unlimited.
    pub max_body: Option<u64>,
    /// Limit on request headers, in bytes. Above the default, it also raises the limits on the request
    /// target, response headers and trailers.
    pub max_header: usize,
    /// Timeout for receiving the complete request headers, measured from their first byte.
    pub header_timeout: Duration,
    /// Timeout from the request headers to the end of the response. Zero disables it.
    pub request_timeout: Duration,
    /// Timeout for the response to start after the request was sent. Zero disables it.
    pub first_byte_timeout: Duration,
    /// Idle timeout between requests. Zero allows only one request per connection.
    pub keep_alive: Duration,
    /// Maximum concurrent requests per HTTP/2 connection.
    pub max_streams: u32,
    /// Methods that are rejected unless listed here. This applies to `TRACE`.
    pub allow_methods: Vec<String>,
    /// Custom error pages. Shared, because a rule may have thousands of routes.
    pub error_pages: Arc<ErrorPages>,
    /// The headers that describe the client to backends.
    pub disclosure: ForwardedHeaders,
    /// The retry policy. `None` disables retries.
    pub retries: Option<Arc<RetryPlan>>,
    /// Response compression. `None` disables it.
    pub compression: Option<Arc<CompressionPlan>>,
    /// Sticky sessions. `None` disables them.
    pub sticky: Option<StickyPlan>,
    /// Authentication. `None` disables it.
    pub auth: Option<Arc<AuthPlan>>,
    /// Headers that backends trust. They are removed from client requests.
    pub reserved_headers: Arc<Vec<String>>,
}

impl HttpOptions {
    pub(in crate::compat) fn to_internal(&self) -> internal::HttpOptions {
        internal::HttpOptions {
            normalize_path: self.normalize_path,
            reuse_backends: self.reuse_backends,
            max_body: self.max_body,
            max_header: self.max_header,
            header_timeout: self.header_timeout,
            request_timeout: self.request_timeout,
            first_byte_timeout: self.first_byte_timeout,
            keep_alive: self.keep_alive,
            max_streams: self.max_streams,
            allow_methods: self.allow_methods.clone(),
            error_pages: Arc::clone(&self.error_pages),
            disclosure: self.disclosure,
            retries: self.retries.clone(),
            resends_after_reset: false,
            compression: self.compression.clone(),
            sticky: self.sticky.clone(),
            auth: self.auth.as_ref().map(|auth| Arc::new(auth.to_internal())),
            reserved_headers: Arc::clone(&self.reserved_headers),
            ..Default::default()
        }
    }
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions {
            normalize_path: false,
            reuse_backends: true,
            max_body: Some(100 << 20),
            max_header: 32 << 10,
            header_timeout: Duration::from_secs(10),
            request_timeout: Duration::ZERO,
            first_byte_timeout: Duration::from_secs(60),
            keep_alive: Duration::from_secs(75),
            max_streams: 256,
            allow_methods: Vec::new(),
            error_pages: Arc::default(),
            disclosure: ForwardedHeaders::default(),
            retries: None,
            compression: None,
            sticky: None,
            auth: None,
            reserved_headers: Arc::default(),
        }
    }
}

/// One route of a rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutePlan {
    /// Unique in the rule, without `/`: metrics and commands write `rule/route`.
    pub name: String,
    /// The requests that the route matches.
    pub matches: RouteMatch,
    /// How matching requests are handled.
    pub action: RouteAction,
    /// The path segments to strip before forwarding.
    pub strip_prefix: Option<String>,
    /// The replacement for the stripped prefix. Requires `strip_prefix`.
    pub rewrite_prefix: Option<String>,
    /// Request header edits.
    pub request_headers: HeaderEdits,
    /// Response header edits.
    pub response_headers: HeaderEdits,
    /// Request rate limits, in addition to the rule's.
    pub rate_limits: Vec<RequestLimitPlan>,
    /// Concurrency limits, in addition to the rule's.
    pub caps: CapsPlan,
    /// The queue for requests over the concurrency limits.
    pub queue: CapQueuePlan,
    /// Bandwidth limits, in addition to the rule's. Per-backend limits also appear in the pools.
    pub bandwidth: BandwidthPlan,
    /// Access control, in addition to the rule's.
    pub access: AccessPlan,
    /// Authorization by identity, in addition to the rule's. `None` allows every client.
    pub authorization: Option<AuthorizationPlan>,
    /// The rule's options with the route's overrides applied.
    pub options: HttpOptions,
}

impl RoutePlan {
    pub(in crate::compat) fn to_internal(&self) -> internal::RoutePlan {
        internal::RoutePlan {
            name: self.name.clone(),
            matches: self.matches.clone(),
            action: self.action.to_internal(),
            strip_prefix: self.strip_prefix.clone(),
            rewrite_prefix: self.rewrite_prefix.clone(),
            request_headers: self.request_headers.clone(),
            response_headers: self.response_headers.clone(),
            rate_limits: self.rate_limits.clone(),
            caps: self.caps,
            queue: self.queue,
            bandwidth: self.bandwidth,
            access: Access::new(&self.access),
            authorization: self.authorization.clone(),
            conditions: Vec::new(),
            parent: None,
            access_log: Default::default(),
            rewrite: None,
            quotas: Default::default(),
            options: Arc::new(self.options.to_internal()),
        }
    }
}

/// How a route handles its requests.
#[derive(Clone, Debug, PartialEq)]
pub enum RouteAction {
    /// Forward to a group selected by weight. There is at least one group, and each has backends.
    Forward(Vec<Group>),
    /// Return a redirect.
    Redirect {
        /// The target. May contain `{scheme}`, `{host}`, `{path}`, `{query}`, `{client}`,
        /// `{identity}` and `{request_id}`.
        to: String,
        /// 301, 302, 303, 307 or 308.
        status: u16,
    },
    /// Return a fixed response.
    Respond {
        /// 200 to 599.
        status: u16,
        /// The response body; may be empty.
        body: String,
        /// The `Content-Type` of the body.
        content_type: String,
    },
}

impl RouteAction {
    /// The backend groups. Empty for redirects and fixed responses.
    pub fn groups(&self) -> &[Group] {
        match self {
            RouteAction::Forward(groups) => groups,
            RouteAction::Redirect { .. } | RouteAction::Respond { .. } => &[],
        }
    }

    fn to_internal(&self) -> internal::RouteAction {
        match self.clone() {
            RouteAction::Forward(groups) => {
                internal::RouteAction::Forward(groups.iter().map(Group::to_internal).collect())
            }
            RouteAction::Redirect { to, status } => internal::RouteAction::Redirect { to, status },
            RouteAction::Respond { status, body, content_type } => {
                internal::RouteAction::Respond { status, body, content_type }
            }
        }
    }
}

/// A group of backends with a weighted share of a route's requests.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// The share relative to the other groups. A group with weight 0 receives no requests.
    pub weight: u32,
    /// The group's pool. Its `rule` is `rule/route`, or `rule/route#2` for the second group, and is
    /// the key for health, load and concurrency limits.
    pub pool: PoolPlan,
}

impl Group {
    pub(in crate::compat) fn to_internal(&self) -> internal::Group {
        internal::Group { weight: self.weight, pool: self.pool.to_internal().into() }
    }
}
