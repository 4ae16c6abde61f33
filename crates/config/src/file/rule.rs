//! The keys of rules and routes.

use tidegate_base::balance::HashBalanceFactor;
use tidegate_base::common::Ratio;
use tidegate_base::health::failover::FailoverPlan;
use tidegate_limits::request_limits::MAX_COST;
use tidegate_proxy::plan::ListenRange;
use tidegate_proxy::upstream::PoolPlan;

use super::http::hash_by::HASH_BY;
use super::*;
use crate::schema::parsers::{interval, non_empty_header_value, route_name, route_path};

// The largest sections are boxed, because a file can have thousands of routes without them.
rule_and_route! {
    route name: Option<String> => optional(Text(route_name));
    route matches as "match": Match => guard(Match::KIND, "the route matches every request");
    route backends: Option<Items<Backend>> => optional(BACKENDS);
    route upstream: Option<String> => optional(IDENTIFIER);
    route groups: Option<Items<Group>> => optional(List(&Section(Group::KEYS)));
    route redirect: Option<Redirect> => optional(Shorthand(Redirect::KEYS));
    route respond: Option<Respond> => optional(Shorthand(Respond::KEYS));

    rule name: Option<String> => optional(NAME);
    rule listen: Items<Scalar<ListenRange>> => required(OneOrMore(&Text(any::<ListenRange>)));
    rule protocol: Protocol = Protocol::Tcp => optional(Protocol::KIND);
    rule udp: Option<Udp> => optional(Section(Udp::KEYS));
    rule forwarding: Forwarding = Forwarding::Proxy => optional(Forwarding::KIND);
    rule preserve_client_ip: bool
        => guard(Bool, "backends see this node's address instead of the client's");

    inherited balance: Balance = Balance::WeightedRoundRobin => optional(Balance::KIND);
    inherited hash_balance_factor: Option<HashFactor>
        => optional(Text(any::<HashBalanceFactor>));
    inherited hash_ignore_port: bool => optional(Bool);
    rule backends: Option<Items<Backend>> => required_unless(BACKENDS, &["routes", "upstream"]);
    rule upstream: Option<String> => optional(IDENTIFIER);
    rule keep_port: bool => optional(Bool);
    inherited backup_policy: BackupPolicy = BackupPolicy::All
        => optional(BackupPolicy::KIND);
    inherited prefer_zone: bool => optional(Bool);
    inherited health_check: Box<HealthCheck> => optional(Section(HealthCheck::KEYS));
    inherited outlier: Outlier => optional(Section(Outlier::KEYS));
    inherited panic_threshold: OrAuto<Scalar<Ratio>> => optional(Kind::OrAuto(&Kind::Ratio));
    inherited slow_start: Scalar<Duration> = Scalar(default_pool().slow_start)
        => optional(DURATION);
    inherited connect_timeout: Scalar<Duration> = Scalar(default_pool().connect_timeout)
        => optional(TIMEOUT);
    inherited connect_attempts: OrAuto<u32> => optional(Kind::OrAuto(&Int(1, 100)));
    inherited connect_retry_for: Scalar<Duration> = Scalar(FailoverPlan::NODE.retry_for)
        => optional(DURATION);
    inherited dns_refresh: OrAuto<Scalar<Duration>>
        => optional(Kind::OrAuto(&Text(interval)));
    inherited dns_expire_after: OrAuto<Scalar<Duration>> => optional(Kind::OrAuto(&DURATION));
    rule idle_timeout: Scalar<Duration> = seconds(600) => optional(DURATION);
    inherited backend_connection_limit: Option<BackendConnectionLimit>
        => guard(Shorthand(BackendConnectionLimit::KEYS), "backends have no connection limit");
    inherited backend_queue: BackendQueue => optional(Section(BackendQueue::KEYS));
    inherited hold_abandoned_for: Option<Scalar<Duration>>
        => optional(DURATION).http_only();
    inherited signal_abandoned: Option<bool>
        => optional(Bool).http_only();
    shared fair_by: Items<String> => optional(FAIR_BY).http_only();
    shared queue_priority: Option<QueuePriority>
        => optional(QueuePriority::KIND).http_only();

    /// An HTTP rule or route may have multiple limits.
    #[serde(serialize_with = "single_or_list")]
    shared rate_limit: Items<RateLimit>
        => guard(OneOrMore(&Section(RateLimit::KEYS)), "there is no rate limit");
    rule shared_limits: SharedLimits
        => guard(SHARED_LIMITS, "there are no shared limits").http_only();
    route use_limits: Items<String>
        => guard(OneOrMore(&Text(shared_limit_name)), "no shared limit applies to the route");
    route skip_user_limits: Option<bool> => optional(Bool);
    route cost: Option<u32> => optional(Int(1, MAX_COST as u64));
    shared connection_limit: ConnectionLimit
        => guard(AnyOf(&["per_client", "total"], ConnectionLimit::KEYS), NO_CONNECTION_LIMIT);
    shared bandwidth_limit: Option<BandwidthLimit>
        => guard(AnyOf(&["client", "backend"], BandwidthLimit::KEYS), NO_BANDWIDTH_LIMIT);
    shared access: Access
        => guard(AnyOf(&["allow", "deny"], Access::KEYS), "every client can connect");
    /// A route's entries apply in addition to the rule's.
    shared block: Items<Block>
        => guard(OneOrMore(&Section(Block::KEYS)), "no request is blocked").http_only();
    rule require: Option<Require>
        => guard(Section(Require::KEYS), "no header is required").http_only();
    rule client_ip_header: Option<ClientIpHeader>
        => guard(Section(ClientIpHeader::KEYS), "a CDN counts as one client").http_only();

    rule proxy_protocol: ProxyProtocol => guard(
        AnyOf(&["accept", "send"], ProxyProtocol::KEYS),
        "no PROXY header is read or sent",
    );
    rule tls: Option<Tls> => guard(Section(Tls::KEYS), "clients are served in plaintext");
    inherited backend_tls: Option<BackendTls>
        => guard(Section(BackendTls::KEYS), "connections to backends are not encrypted");
    shared authorization: Option<Authorization> => guard(
        AnyOf(&["default", "rules"], Authorization::KEYS),
        "every client can use every backend",
    );

    shared hash_by: Option<String> => optional(HASH_BY).http_only();
    inherited sticky: Option<Sticky>
        => optional(Shorthand(Sticky::KEYS)).http_only();
    shared strip_prefix: Option<String>
        => optional(Text(route_path)).http_only();
    shared rewrite_prefix: Option<String>
        => optional(Text(route_path)).http_only();
    route rewrite: Option<String> => optional(Text(non_empty_header_value));
    shared rewrite_responses: Option<bool>
        => optional(Bool).http_only();
    shared request_headers: Headers
        => optional(Section(Headers::REQUEST_KEYS)).http_only();
    shared response_headers: Headers
        => optional(Section(Headers::KEYS)).http_only();
    #[serde(deserialize_with = "long_list::deserialize")]
    rule routes: Items<Route> => optional(List(&Section(ROUTE_KEYS))).http_only();
    rule http: Http => optional(Section(Http::KEYS)).http_only();
    route http: Http => optional(Section(Http::ROUTE_KEYS));
    rule http3: Option<Http3>
        => optional(Shorthand(Http3::KEYS)).http_only();
    #[serde(serialize_with = "names")]
    shared error_pages: ErrorPages
        => optional(ERROR_PAGES).http_only();
    inherited retries: Option<Retries>
        => optional(Section(Retries::KEYS)).http_only();
    inherited circuit_breaker: Option<CircuitBreaker> => guard(
        Section(CircuitBreaker::KEYS),
        "a backend that returns errors keeps receiving requests",
    ).http_only();
    /// A route's section replaces the rule's. If it is disabled, the route has no authentication.
    shared auth: Option<Box<Auth>>
        => guard(AnyOf(&["basic", "forward", "jwt", "api_keys", "oidc"], Auth::KEYS), NO_AUTHENTICATION).http_only();
    /// A route's claims are required in addition to the rule's.
    shared require_claims: RequiredClaims
        => guard(REQUIRED_CLAIMS, "every valid token is admitted").http_only();
    /// A route's entries apply in addition to the rule's.
    shared auto_ban: Items<AutoBan>
        => guard(OneOrMore(&Section(AutoBan::KEYS)), "no client is banned automatically").http_only();
    /// A route's section replaces the rule's, except for `max_size`.
    shared cache: Option<Cache>
        => optional(Shorthand(Cache::KEYS)).http_only();
    inherited compression: Option<Compression>
        => optional(Shorthand(Compression::KEYS)).http_only();
    /// A route's section replaces the rule's. If it is disabled, the route has no CORS policy.
    shared cors: Option<Cors>
        => optional(Shorthand(Cors::KEYS)).http_only();
    /// A route's section replaces the rule's. If it is disabled, the route has no mirror.
    shared mirror: Option<Box<Mirror>>
        => optional(Shorthand(Mirror::KEYS)).http_only();
    route certificates: Items<Certificate> => optional(OneOrMore(&Section(Certificate::KEYS)));
    route access_log: Option<RouteAccessLog> => optional(Shorthand(RouteAccessLog::KEYS));
    /// This key must be the last. `ROUTE_KEYS` supplies its schema, which cannot refer to itself.
    route routes: Items<Route> => optional(List(&Section(&[])));
}

impl Rule {
    /// The listen addresses, with one entry for each port of a range.
    pub(crate) fn listen_addresses(&self) -> Vec<SocketAddr> {
        self.listen.iter().flatten().flat_map(|range| range.0.addresses()).collect()
    }

    /// The addresses of `tls.plaintext` as they were written.
    pub(crate) fn plaintext_ranges(&self) -> Vec<ListenRange> {
        let plaintext = self.tls.as_ref().and_then(|tls| tls.plaintext.as_ref());
        plaintext.map(|plaintext| values(&plaintext.listen)).unwrap_or_default()
    }

    /// The addresses of `listen` and of `tls.plaintext` as they were written.
    pub(crate) fn all_listen_ranges(&self) -> Vec<ListenRange> {
        [values(&self.listen), self.plaintext_ranges()].concat()
    }

    /// The rule's HTTP routes, including nested routes.
    pub(crate) fn all_routes(&self) -> impl Iterator<Item = &Route> {
        self.routes.iter().flatten().flat_map(|route| route.routes.iter().flatten().chain([route]))
    }

    /// Whether the rule or one of its routes has `auth.oidc`.
    pub(crate) fn has_oidc(&self) -> bool {
        let mut sections = self.all_routes().flat_map(|route| &route.auth).chain(&self.auth);
        sections.any(|auth| auth.enabled && auth.oidc.is_some())
    }
}

impl Route {
    /// Whether the route may forward requests, or passes its settings on to nested routes.
    pub(crate) fn uses_backend_settings(&self) -> bool {
        self.redirect.is_none() && self.respond.is_none() || !self.routes.is_empty()
    }
}

/// The schema of a top-level route.
const ROUTE_KEYS: &[Key] = &{
    let mut keys = *ORDERED_ROUTE_KEYS;
    keys[NESTED_ROUTE_KEYS.len()] = NESTED_ROUTES;
    keys
};

const NESTED_ROUTES: Key = Key { name: "routes", ..optional(List(&Section(NESTED_ROUTE_KEYS))) };

/// A nested route has every key except `routes`.
const NESTED_ROUTE_KEYS: &[Key] = ORDERED_ROUTE_KEYS.split_last().unwrap().1;

/// `config show` and error messages list a few keys earlier for a route than they do for a rule.
const ORDERED_ROUTE_KEYS: &[Key; Route::KEYS.len()] = &move_before(
    Route::KEYS,
    &[
        ("strip_prefix", "balance"),
        ("rewrite_prefix", "balance"),
        ("rewrite", "balance"),
        ("rewrite_responses", "balance"),
        ("request_headers", "balance"),
        ("response_headers", "balance"),
        ("backend_tls", "rate_limit"),
    ],
);

keywords! {
    enum Protocol { Tcp = "tcp", Http = "http", Udp = "udp" }
    mistakes {
        "https" | "wss" => "write `http`, and add `tls: { cert: FILE, key: FILE }` or `tls: { acme: { domains: [example.com] } }`",
        "tls" | "ssl" => "write `tcp` or `http`, and add `tls: { cert: FILE, key: FILE }`; to leave TLS to the backends, write `tcp` with `tls: { mode: passthrough }`",
        "grpc" | "http2" | "h2" | "h2c" => "write `http`, and add `http: { backend_protocol: h2 }` for HTTP/2 or gRPC backends",
        "http3" | "h3" | "quic" => "write `http`, and add `tls:` and `http3: true`",
        "ws" | "websocket" => "write `http`, which also forwards WebSockets",
    }
}

keywords! {
    enum Forwarding { Proxy = "proxy", Kernel = "kernel" }
    mistakes {
        "nat" | "dnat" | "masquerade" | "nftables" | "iptables" | "ipvs" => "write `kernel`",
        "dr" | "dsr" | "direct" => "direct server return is not supported; write `kernel`, which uses NAT",
    }
}

fn default_pool() -> PoolPlan {
    PoolPlan::new("")
}
