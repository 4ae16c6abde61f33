//! An HTTP rule as configured: its routes, what they match, and where requests go.
//!
//! ```text
//! RulePlan ─ pool            serves what no route takes; without backends: 404
//!   └ HttpPlan
//!       ├ options            one for the rule, and one resolved for each route
//!       ├ rate_limits        for all requests of the rule
//!       └ routes ─ matches → action: Forward(groups of backends) | Redirect | Respond
//! ```
//!
//! Settings of the rule (balancing, checks, timeouts, `http:`) hold for a route that has none of its
//! own, and are filled in here already. Guards (limits, access, authorization) of the rule hold for
//! all its routes, and those of the route hold as well.

mod sticky;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::auth_plan::AuthPlan;
use crate::http::compression::CompressionPlan;
use crate::http::error_page::ErrorPages;
use crate::http::forward::Disclosure;
use crate::http::retry::RetryPlan;
use crate::traffic::request_limits::RequestLimitPlan;
use crate::traffic::{AccessPlan, AuthorizationPlan, BandwidthPlan, CapQueuePlan, CapsPlan};
use crate::upstream::PoolPlan;

pub use sticky::{CookiePlan, StickyPlan};

/// What a rule with `protocol: http` has beyond others. The rule's own pool serves what no route
/// takes; where it has no backends, that is answered with 404.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpPlan {
    /// `http:`, for requests that no route takes and for what precedes the choice of a route.
    pub options: HttpOptions,
    /// Requests per second, over all routes; a request that one of them refuses takes from none.
    pub rate_limits: Vec<RequestLimitPlan>,
    /// Peers whose word about a client's address is believed.
    pub trusted_proxies: Vec<IpNet>,
    /// Changes to what the rule's own backends get. Each route has them joined with its own.
    pub request_headers: HeaderEdits,
    /// Changes to what clients get of the rule's own backends, and where no route is found. Each
    /// route has them joined with its own.
    pub response_headers: HeaderEdits,
    /// Whole segments that are taken off the path for the rule's own backends.
    pub strip_prefix: Option<String>,
    /// What is put in their place; only with `strip_prefix`.
    pub rewrite_prefix: Option<String>,
    /// In the order of the file.
    pub routes: Vec<RoutePlan>,
}

impl HttpPlan {
    /// The pools of all routes; the rule's own is not among them.
    pub fn pools(&self) -> impl Iterator<Item = &PoolPlan> {
        self.routes.iter().flat_map(|route| route.action.groups()).map(|group| &group.pool)
    }
}

/// `http:`, `error_pages:`, `retries:`, `sticky:`, `auth:` and `compression:`.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpOptions {
    /// Backends get the path in its normal form instead of as the client wrote it.
    pub normalize_path: bool,
    /// Connections to backends serve further requests.
    pub reuse_backends: bool,
    /// Longest body of a request, bytes; `None`: any.
    pub max_body: Option<u64>,
    /// Limit on request headers, in bytes. Above the default, it also raises the limits on the request
    /// target, response headers and trailers.
    pub max_header: usize,
    /// For a head to arrive whole, from its first byte.
    pub header_timeout: Duration,
    /// For a request from its head to the end of its answer; zero: no end.
    pub request_timeout: Duration,
    /// For an answer to begin once the request was sent; zero: no end.
    pub first_byte_timeout: Duration,
    /// For the next request to begin; zero: a connection carries one request.
    pub keep_alive: Duration,
    /// Requests at once on one connection of HTTP/2.
    pub max_streams: u32,
    /// `TRACE`, where it is served; it is refused otherwise.
    pub allow_methods: Vec<String>,
    /// What refusals look like; shared, for a rule may have thousands of routes.
    pub error_pages: Arc<ErrorPages>,
    /// What backends are told of clients.
    pub disclosure: Disclosure,
    /// Other tries behind one that has failed; `None`: none.
    pub retries: Option<Arc<RetryPlan>>,
    /// Which answers are coded for clients that take a coding; `None`: none.
    pub compression: Option<Arc<CompressionPlan>>,
    /// What binds clients to their backends; `None`: nothing.
    pub sticky: Option<StickyPlan>,
    /// Who judges requests; `None`: nobody.
    pub auth: Option<Arc<AuthPlan>>,
    /// Fields that backends believe and clients must not write; those of clients go.
    pub reserved_headers: Arc<Vec<String>>,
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
            disclosure: Disclosure::default(),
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
    /// The requests that it takes.
    pub matches: RouteMatch,
    /// What they get.
    pub action: RouteAction,
    /// Whole segments that are taken off the path before it goes to a backend.
    pub strip_prefix: Option<String>,
    /// What is put in their place; only with `strip_prefix`.
    pub rewrite_prefix: Option<String>,
    /// Changes to what backends get.
    pub request_headers: HeaderEdits,
    /// Changes to what clients get.
    pub response_headers: HeaderEdits,
    /// Requests per second, besides those of the rule.
    pub rate_limits: Vec<RequestLimitPlan>,
    /// Requests at once, besides those of the rule.
    pub caps: CapsPlan,
    /// For requests that find that many there.
    pub queue: CapQueuePlan,
    /// Bytes per second, besides those of the rule; those of backends are in their pools, too.
    pub bandwidth: BandwidthPlan,
    /// Who must be let in here as well as by the rule.
    pub access: AccessPlan,
    /// By identity, besides that of the rule; `None`: every client.
    pub authorization: Option<AuthorizationPlan>,
    /// Those of the rule, with the route's own in their place.
    pub options: HttpOptions,
}

/// What a request must have, all of it. An empty list asks for nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RouteMatch {
    /// One of these, in lower case, exact or `*.example.com`.
    pub hosts: Vec<String>,
    /// One of these.
    pub paths: Vec<PathMatch>,
    /// One of these.
    pub methods: Vec<String>,
    /// All of these, names in lower case, each with one of its exact values.
    pub headers: Vec<(String, Vec<String>)>,
}

/// What the path must be.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PathMatch {
    /// This.
    Exact(String),
    /// This, or below it by whole segments.
    Prefix(String),
    /// A text in which this regular expression finds something.
    Regex(String),
}

/// What the requests of a route get.
#[derive(Clone, Debug, PartialEq)]
pub enum RouteAction {
    /// A backend's answer. At least one group; by weight, each of them with backends.
    Forward(Vec<Group>),
    /// Another address.
    Redirect {
        /// May hold `{scheme}`, `{host}`, `{path}`, `{query}`, `{client}`, `{identity}` and
        /// `{request_id}`.
        to: String,
        /// 301, 302, 303, 307 or 308.
        status: u16,
    },
    /// A fixed answer.
    Respond {
        /// 200 to 599.
        status: u16,
        /// May be empty.
        body: String,
        /// Of the body.
        content_type: String,
    },
}

impl RouteAction {
    /// Those that requests are forwarded to; none where they are answered here.
    pub fn groups(&self) -> &[Group] {
        match self {
            RouteAction::Forward(groups) => groups,
            RouteAction::Redirect { .. } | RouteAction::Respond { .. } => &[],
        }
    }
}

/// Some backends of a route, with their share of its requests.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// Share relative to the other groups; 0 takes none.
    pub weight: u32,
    /// Its `rule` is `rule/route`, and `rule/route#2` for the second group: health, load and caps
    /// are known by it.
    pub pool: PoolPlan,
}

/// Changes to the fields of a head: first `remove`, then `set`, then `add`. Values may hold what
/// [`RouteAction::Redirect`] may.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderEdits {
    /// Replace all fields of their name.
    pub set: Vec<(String, String)>,
    /// Stand beside others of their name.
    pub add: Vec<(String, String)>,
    /// Names that go.
    pub remove: Vec<String>,
}
