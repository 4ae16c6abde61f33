//! The configuration of an HTTP rule: its routes, their matches and their actions.
//!
//! ```text
//! RuleSpec ─ pool            serves unrouted requests; without backends: 404
//!   └ HttpPlan
//!       ├ options            one for the rule, and one resolved for each route
//!       ├ rate_limits        for all requests of the rule
//!       └ routes ─ matches → action: Forward(groups of backends) | Redirect | Respond
//! ```
//!
//! A route inherits the rule's settings (balancing, checks, timeouts, `http:`) unless it overrides
//! them, and the plan contains the resolved values. The rule's limits, access control and
//! authorization apply to all its routes, in addition to each route's own.

mod block;
mod cache;
mod mirror;
mod nesting;
mod quotas;
mod route_log;
mod sticky;

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

pub use block::BlockPlan;
pub use cache::CacheSettings;
pub use mirror::MirrorPlan;
pub use nesting::{ParentLink, top_level_name};
pub use quotas::{QuotaSettings, SharedLimit};
pub use route_log::RouteLog;
pub use sticky::{CookiePlan, StickyPlan};
use tidegate_base::common::redact::SecretNames;
use tidegate_http::balancing::hash_by::HashBy;
use tidegate_http::compression::CompressionPlan;
use tidegate_http::forward::ForwardedHeaders;
use tidegate_http::forward::client_ip_header::ClientIpHeader;
use tidegate_http::local::error_page::ErrorPages;
use tidegate_http::required_headers::RequiredHeader;
use tidegate_http::retry::RetryPlan;
use tidegate_http::rewriting::header_rewrites::HeaderRewrites;
use tidegate_http::rewriting::rewrite::Rewrite;
use tidegate_http::route::Condition;
use tidegate_http::uri::path::PathMatching;
use tidegate_limits::NetworkSet;
use tidegate_limits::auto_ban::AutoBanPlan;
use tidegate_limits::fair_order::Priority;
use tidegate_limits::geoip::GeoIp;
use tidegate_limits::request_limits::RequestLimitPlan;
use tidegate_limits::{Access, AuthorizationPlan, BandwidthPlan, CapQueuePlan, CapsPlan};

use super::auth_plan::AuthPlan;
use super::cors::CorsPolicy;
pub use super::groups::Group;
use super::groups::GroupSource;
use super::jwt_plan::JwtPlan;
use super::oidc_plan::OidcPlan;
use super::sign_in::SignInUrl;
use crate::plan::fair_by::FairBy;
use crate::upstream::PoolPlan;

/// The settings specific to a rule with `protocol: http`. Unrouted requests go to the rule's own
/// pool, or get a 404 if it has no backends.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpPlan {
    /// The `http:` options for unrouted requests, and for processing before a route is selected.
    pub options: Arc<HttpOptions>,
    /// Request rate limits across all routes. A request that one limit rejects is charged to none.
    pub rate_limits: Vec<RequestLimitPlan>,
    /// The peers that are trusted to report the client address.
    pub trusted_proxies: NetworkSet,
    /// Request header edits for the rule's own backends. Each route's edits already include them.
    pub request_headers: HeaderEdits,
    /// Response header edits for the rule's own backends and for unrouted requests. Each route's
    /// edits already include them.
    pub response_headers: HeaderEdits,
    /// The path segments to strip for the rule's own backends.
    pub strip_prefix: Option<String>,
    /// The replacement for the stripped prefix. Requires `strip_prefix`.
    pub rewrite_prefix: Option<String>,
    /// The routes in file order, except that nested routes precede their parent.
    pub routes: Vec<RoutePlan>,
    /// The overrides of `rate_limits`.
    pub quotas: QuotaSettings,
    /// The limits that routes can share.
    pub shared_limits: Vec<SharedLimit>,
    /// The `max_size` of the rule's cache. `None` if no route uses it.
    pub cache_size: Option<u64>,
    /// The mirror of each route that has one, by route name. The rule's own backends have the empty name.
    pub mirrors: BTreeMap<String, MirrorPlan>,
    /// The requests that get 403. Only a stored configuration has any.
    pub closed_overlaps: ClosedOverlaps,
    /// The limited paths whose requests other routes take. Those routes enforce the limits too.
    pub outranked_limits: OutrankedLimits,
    /// The `block` entries of the rule, followed by the entries of its routes.
    pub blocks: Vec<BlockPlan>,
}

/// Each limited match that loses requests, with the matches inside it, which are exempt from its
/// limits. The values are indexes into the result of `all_match_plans`.
pub type OutrankedLimits = BTreeMap<usize, Vec<usize>>;

/// The index of each route that drops the protection of other routes, with the indexes of those
/// routes. It rejects the requests that they also match.
pub type ClosedOverlaps = BTreeMap<usize, BTreeSet<usize>>;

impl HttpPlan {
    /// The pools of all routes, excluding the rule's own pool.
    pub fn pools(&self) -> impl Iterator<Item = &PoolPlan> {
        self.routes.iter().flat_map(|route| route.action.groups()).map(|group| &*group.pool)
    }

    /// The rule's default backends, described as a route.
    pub fn default_route(&self) -> RoutePlan {
        RoutePlan {
            name: String::new(),
            parent: None,
            access_log: RouteLog::Node,
            matches: RouteMatch::default(),
            rewrite: None,
            quotas: self.quotas.clone(),
            action: RouteAction::Forward(Vec::new()),
            group_source: GroupSource::default(),
            strip_prefix: self.strip_prefix.clone(),
            rewrite_prefix: self.rewrite_prefix.clone(),
            request_headers: self.request_headers.clone(),
            response_headers: self.response_headers.clone(),
            rate_limits: Vec::new(),
            caps: Default::default(),
            queue: Default::default(),
            bandwidth: Default::default(),
            access: Default::default(),
            authorization: None,
            options: Arc::clone(&self.options),
        }
    }

    /// The options of the rule and of each route.
    pub fn all_options(&self) -> impl Iterator<Item = &HttpOptions> {
        iter::once(&*self.options).chain(self.routes.iter().map(|route| &*route.options))
    }

    /// The headers and parameters that carry limit keys or JWTs.
    pub fn secret_names(&self) -> SecretNames {
        let of_routes = self.routes.iter().flat_map(|route| &route.rate_limits);
        let shared = self.shared_limits.iter().map(|limit| &limit.plan);
        let limits = self.rate_limits.iter().chain(of_routes).chain(shared);
        let keys: Vec<_> = limits.flat_map(RequestLimitPlan::value_names).collect();
        let mut names: BTreeSet<_> = keys.iter().map(String::as_str).collect();
        for jwt in self.all_options().filter_map(|options| options.jwt()) {
            // Some clients send the token in the query (RFC 6750), although it is not accepted there.
            names.extend(jwt.token_headers().chain(["query:access_token"]));
        }
        SecretNames::from_limit_keys(names)
    }

    /// The [`HttpPlan::secret_names`] and the `require` headers of all `plans`, without duplicates.
    pub fn all_secret_names<'a>(plans: impl Iterator<Item = &'a HttpPlan>) -> SecretNames {
        let (mut headers, mut parameters) = (BTreeSet::new(), BTreeSet::new());
        for plan in plans {
            let (names, required) = (plan.secret_names(), plan.options.required_headers.iter());
            headers.extend(
                names.headers.into_iter().chain(required.map(|header| header.name().into())),
            );
            parameters.extend(names.parameters);
        }
        SecretNames {
            parameters: Vec::from_iter(parameters),
            headers: Vec::from_iter(headers),
            public: Vec::new(),
        }
    }

    /// Applies `update` to all options. Routes that share the rule's options continue to do so.
    pub fn update_options(&mut self, mut update: impl FnMut(&mut HttpOptions)) {
        let previous = Arc::clone(&self.options);
        update(Arc::make_mut(&mut self.options));
        for RoutePlan { options, .. } in &mut self.routes {
            match Arc::ptr_eq(options, &previous) {
                true => *options = Arc::clone(&self.options),
                false => update(Arc::make_mut(options)),
            }
        }
    }

    /// The names of the headers that the routes and the `block` entries match on.
    pub(crate) fn matched_headers(&self) -> impl Iterator<Item = &str> {
        let of_blocks =
            self.blocks.iter().flat_map(|block| block.matches.iter().chain(&block.unless));
        self.routes.iter().map(|route| &route.matches).chain(of_blocks).flat_map(|matches| {
            let exact = matches.headers.iter().map(|(name, _)| name.as_str());
            exact.chain(matches.conditions.iter().filter_map(Condition::header_name))
        })
    }
}

/// The settings of a rule that serves HTTP/3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Http3Plan {
    /// The public UDP port. `None` advertises the port on which the request arrived.
    pub advertise_port: Option<u16>,
    /// How long clients remember the advertisement. Zero withdraws it.
    pub advertise_for: Duration,
}

/// The settings that a route inherits from its rule: `http:`, and the sections of the filters.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpOptions {
    /// Whether backends receive the normalized path instead of the original.
    pub normalize_path: bool,
    /// `http.match_path`, which is the same for all routes of a rule.
    pub path_matching: PathMatching,
    /// Whether a request is rejected if another reading of it could evade a protection.
    pub rejects_ambiguous: bool,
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
    /// How long a response or a tunnel may be silent. `None` uses the rule's `idle_timeout`.
    pub idle_timeout: Option<Duration>,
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
    /// A GET or HEAD goes to one other backend if its new connection is reset. Any `retries` section
    /// replaces this default.
    pub resends_after_reset: bool,
    /// Response compression. `None` disables it.
    pub compression: Option<Arc<CompressionPlan>>,
    /// Sticky sessions. `None` disables them.
    pub sticky: Option<StickyPlan>,
    /// The input of consistent hashing. `None` means the client address.
    pub hash_by: Option<Arc<HashBy>>,
    /// The key of a client in a fair queue. `None` means the client address.
    pub fair_by: Option<Arc<FairBy>>,
    /// The priority in a fair queue.
    pub queue_priority: Priority,
    /// Authentication. `None` disables it.
    pub auth: Option<Arc<AuthPlan>>,
    /// Headers that backends trust. They are removed from client requests.
    pub reserved_headers: Arc<Vec<String>>,
    /// The CORS policy. `None` leaves CORS to the backend.
    pub cors: Option<Arc<CorsPolicy>>,
    /// `None` if the route does not use the cache.
    pub cache: Option<CacheSettings>,
    /// The `auto_ban` entries of the rule, followed by the route's.
    pub auto_bans: Vec<Arc<AutoBanPlan>>,
    /// `tls.forward_client_cert`, which is the same for all routes of a rule.
    pub forwards_client_cert: bool,
    /// The application's cookie, if sticky sessions follow it.
    pub session_cookie: Option<Arc<str>>,
    /// `sticky.ttl` is not set, so a draining backend keeps its clients only for the drain timeout.
    pub has_sticky_drain_timeout: bool,
    /// Where a client goes to sign in after a 401 from the auth service.
    pub sign_in: Option<Arc<SignInUrl>>,
    /// `rewrite_responses`.
    pub rewrites_responses: bool,
    /// `http.request_buffer` in bytes. 0 streams every body.
    pub request_buffer: usize,
    /// `http.response_buffer` in bytes. With 0, a response is read at the pace of its client.
    pub response_buffer: usize,
    /// The databases for `{asn}` and `{country}`.
    pub geoip: GeoIp,
    /// `require.headers`, which is the same for all routes of a rule.
    pub required_headers: Arc<Vec<RequiredHeader>>,
    /// `client_ip_header`, which is the same for all routes of a rule.
    pub client_ip_header: Option<Arc<ClientIpHeader>>,
    /// `replace` and `cookie_flags` of `response_headers`.
    pub header_rewrites: Option<Arc<HeaderRewrites>>,
    /// The result of `response_headers.by_status`. No status appears in two entries.
    pub headers_by_status: Vec<StatusEdits>,
    /// `http3`, which is the same for all routes of a rule.
    pub http3: Option<Http3Plan>,
    /// Whether any rule has `auth.oidc`. Browsers send its cookies to every port of a host.
    pub hides_oidc_cookies: bool,
}

impl HttpOptions {
    /// The settings of `auth.oidc`.
    pub fn oidc(&self) -> Option<&OidcPlan> {
        self.auth.as_ref()?.oidc()
    }

    pub(crate) fn jwt(&self) -> Option<&JwtPlan> {
        self.auth.as_ref()?.jwt()
    }
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions {
            normalize_path: false,
            path_matching: PathMatching::Normalized,
            rejects_ambiguous: true,
            reuse_backends: true,
            max_body: Some(100 << 20),
            max_header: 32 << 10,
            header_timeout: Duration::from_secs(10),
            request_timeout: Duration::ZERO,
            first_byte_timeout: Duration::from_secs(60),
            idle_timeout: None,
            keep_alive: Duration::from_secs(75),
            max_streams: 256,
            allow_methods: Vec::new(),
            error_pages: Arc::default(),
            disclosure: ForwardedHeaders::default(),
            retries: None,
            resends_after_reset: true,
            compression: None,
            sticky: None,
            hash_by: None,
            fair_by: None,
            queue_priority: Priority::Normal,
            auth: None,
            reserved_headers: Arc::default(),
            cors: None,
            cache: None,
            auto_bans: Vec::new(),
            forwards_client_cert: false,
            session_cookie: None,
            has_sticky_drain_timeout: false,
            sign_in: None,
            rewrites_responses: false,
            request_buffer: 0,
            response_buffer: 0,
            geoip: GeoIp::default(),
            required_headers: Arc::default(),
            client_ip_header: None,
            header_rewrites: None,
            headers_by_status: Vec::new(),
            http3: None,
            hides_oidc_cookies: false,
        }
    }
}

/// One route of a rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutePlan {
    /// Unique in the rule: `route`, or `parent/route` for a nested route.
    pub name: String,
    /// Set for a nested route.
    pub parent: Option<ParentLink>,
    /// The requests that the route matches.
    pub matches: RouteMatch,
    /// How matching requests are handled.
    pub action: RouteAction,
    /// Where the groups of `action` come from.
    pub group_source: GroupSource,
    /// The new path and query. A route that has them has no prefixes.
    pub rewrite: Option<Rewrite>,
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
    /// The cost of a request, and the overrides and shared limits that apply to it.
    pub quotas: QuotaSettings,
    /// Concurrency limits, in addition to the rule's.
    pub caps: CapsPlan,
    /// The queue for requests over the concurrency limits.
    pub queue: CapQueuePlan,
    /// Bandwidth limits, in addition to the rule's. Per-backend limits also appear in the pools.
    pub bandwidth: BandwidthPlan,
    /// Access control, in addition to the rule's.
    pub access: Access,
    /// Authorization by identity, in addition to the rule's. `None` allows every client.
    pub authorization: Option<AuthorizationPlan>,
    /// Where the route's requests are logged.
    pub access_log: RouteLog,
    /// The rule's options with the route's overrides applied. A route without any shares the rule's.
    pub options: Arc<HttpOptions>,
}

impl RoutePlan {
    /// The value that `request_headers` sets for `Host`, unless it only repeats the client's host name.
    pub fn backend_host(&self) -> Option<&str> {
        let mut headers = self.request_headers.set.iter();
        let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case("host"))?;
        let name = value.split_once(':').map_or(value.as_str(), |(name, _port)| name);
        (name != "{host}").then_some(value.as_str())
    }

    /// Whether the route matches every request for its hosts.
    pub fn is_catch_all(&self) -> bool {
        let RouteMatch { paths, methods, headers, conditions, .. } = &self.matches;
        let is_root =
            |path: &PathMatch| matches!(path, PathMatch::Prefix(prefix) if prefix.len() <= 1);
        // An empty list places no condition on the request.
        (paths.is_empty() || paths.iter().any(is_root))
            && methods.is_empty()
            && headers.is_empty()
            && conditions.is_empty()
    }
}

/// The conditions of a route, all of which must match. An empty list matches every request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RouteMatch {
    /// Matches any of these lowercase hosts, exact or like `*.example.com`.
    pub hosts: Vec<String>,
    /// Matches any of these paths.
    pub paths: Vec<PathMatch>,
    /// Matches any of these methods.
    pub methods: Vec<String>,
    /// Requires all of these headers, each with one of its exact values. Names are lowercase.
    pub headers: Vec<(String, Vec<String>)>,
    /// Requires all of these tests of other header values, query parameters and the client address.
    pub conditions: Vec<Condition>,
}

impl RouteMatch {
    /// Whether one request may have a host of both matches. Ports and wildcards are assumed to overlap.
    pub fn may_share_host(&self, other: &RouteMatch) -> bool {
        self.hosts.is_empty()
            || other.hosts.is_empty()
            || self.hosts.iter().chain(&other.hosts).any(|host| host.contains(['*', ':']))
            || self.hosts.iter().any(|host| other.hosts.contains(host))
    }
}

/// A condition on the request path.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PathMatch {
    /// Exactly this path.
    Exact(String),
    /// This path or any path below it, by whole segments.
    Prefix(String),
    /// Any path in which this regular expression finds a match.
    Regex(String),
}

impl PathMatch {
    /// The text to compare with a path prefix. For an expression, it is the text after the anchor.
    pub fn start(&self) -> &str {
        match self {
            PathMatch::Exact(path) | PathMatch::Prefix(path) => path,
            PathMatch::Regex(text) => text.trim_start_matches("(?i)").trim_start_matches('^'),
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
}

/// The header edits for responses with certain statuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusEdits {
    /// The statuses, in ascending order.
    pub statuses: Arc<[u16]>,
    /// All edits for these responses, including the unconditional edits.
    pub edits: HeaderEdits,
}

/// Header edits, applied in the order `remove`, `set`, `add`. Values may contain the same
/// placeholders as [`RouteAction::Redirect`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderEdits {
    /// Headers that replace all existing headers of the same name.
    pub set: Vec<(String, String)>,
    /// Headers that are added to existing headers of the same name.
    pub add: Vec<(String, String)>,
    /// The names of headers to remove.
    pub remove: Vec<String>,
}
