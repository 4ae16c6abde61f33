//! The schema as one table: every key, the type of its value, and the keys and words that only a
//! later release supports. Defaults are in `file.rs`, `file/` and the modules' `plan.rs`.

mod auth;
mod http;
mod limits;
mod parsers;
mod tls;
pub(super) mod walk;

use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::error::Problem;
use super::scalars::{BackendAddress, Statuses, Timestamp};
use crate::base::Endpoint;

/// One key of a section.
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) presence: Presence,
}

/// Whether a key may, must or cannot be written.
pub(super) enum Presence {
    /// Optional. An empty value is treated as absent.
    Optional(Kind),
    /// Optional, but the default gives the least protection. An empty value is an error, because
    /// the user would get less protection than intended.
    Guard(Kind, Guard),
    /// Required. A list must not be empty.
    Required(Kind),
    /// A possibly empty list that is required unless the named key is set.
    Listed(Kind, &'static str),
    /// Accepted only if it requests the current behavior, so the value is not used.
    NoOp(Kind),
    /// Reserved for a later release and rejected by name.
    Later,
}

/// What a key protects.
pub(super) struct Guard {
    /// The consequence of leaving the key unset.
    pub(super) without: &'static str,
    /// A sibling key and its value (`None` for any value) that make an empty value safe.
    pub(super) unless: Option<(&'static str, Option<&'static str>)>,
}

/// The type of a value.
pub(super) enum Kind {
    /// `true` or `false`.
    Bool,
    /// An integer within these bounds.
    Int(u64, u64),
    /// A number above 0, fractions allowed.
    Rate,
    /// A percentage.
    Ratio,
    /// A string that is trimmed and then checked by this function.
    Text(fn(&str) -> Result<(), Problem>),
    /// A string that this function checks without trimming.
    Verbatim(fn(&str) -> Result<(), Problem>),
    /// Like [`Kind::Verbatim`], but never displayed.
    Secret(fn(&str) -> Result<(), Problem>),
    /// A file or directory path, relative to the configuration's directory.
    Path,
    /// One of these words.
    Words(&'static [Word]),
    /// A list.
    List(&'static Kind),
    /// A list that is not empty.
    NonEmptyList(&'static Kind),
    /// A single value or a list.
    OneOrMore(&'static Kind),
    /// A mapping with these keys.
    Section(&'static [Key]),
    /// A mapping that must contain at least one of the named keys.
    AnyOf(&'static [&'static str], &'static [Key]),
    /// A mapping, or the value of its first key as a shorthand.
    Shorthand(&'static [Key]),
    /// A mapping, or a string that this function accepts.
    TextOr(fn(&str) -> Result<(), Problem>, &'static [Key]),
    /// Names and values, checked by these functions. Names must be unique, ignoring case.
    Pairs(fn(&str) -> Result<(), Problem>, fn(&str) -> Result<(), Problem>),
    /// As [`Kind::Pairs`], where a name may have a list of values.
    PairsOfMore(fn(&str) -> Result<(), Problem>, fn(&str) -> Result<(), Problem>),
    /// A mapping from names that this function accepts to values of the given kind.
    Map(fn(&str) -> Result<(), Problem>, &'static Kind),
    /// A reserved section that is accepted only with `enabled: false`.
    Disabled,
}

/// An accepted keyword.
pub(super) enum Word {
    Name(&'static str),
    /// Another load balancer's keyword, and its tidegate equivalent.
    Alias(&'static str, &'static str),
    /// A prefix, its display form, and the function that checks the text after the prefix.
    Prefix(&'static str, &'static str, fn(&str) -> Result<(), Problem>),
}

use Kind::{
    AnyOf, Bool, Disabled, Int, List, OneOrMore, Ratio, Section, Shorthand, Text, Verbatim, Words,
};
use Word::{Alias, Name};
use auth::AUTH_KEY;
use http::{
    COMPRESSION_KEY, ERROR_PAGES, HTTP, REQUEST_HEADERS_KEY, RESPONSE_HEADERS_KEY, RETRIES_KEY,
    REWRITE_PREFIX_KEY, ROUTE, STICKY_KEY, STRIP_PREFIX_KEY,
};
use limits::{ACCESS_KEY, BANDWIDTH_KEY, CONNECTION_LIMIT_KEY, RATE_LIMIT_KEY};
pub(super) use parsers::path;
use parsers::{
    account_name, any, bytes, escaped, grpc_service, host, interval, keepalive_time, log_level,
    name, non_empty, origin, reachable, request_path, timeout, tls_name,
};
use tls::{AUTHORIZATION, BACKEND_TLS, PROXY_PROTOCOL, TLS};

const fn key(name: &'static str, kind: Kind) -> Key {
    Key { name, presence: Presence::Optional(kind) }
}

/// A protective key. `without` describes the consequence of leaving it unset.
const fn guard(name: &'static str, kind: Kind, without: &'static str) -> Key {
    Key { name, presence: Presence::Guard(kind, Guard { without, unless: None }) }
}

/// Like [`guard`], but an empty value is allowed if the sibling `key` has the value `word`.
const fn guard_unless(
    name: &'static str,
    kind: Kind,
    (key, word): (&'static str, Option<&'static str>),
    without: &'static str,
) -> Key {
    Key { name, presence: Presence::Guard(kind, Guard { without, unless: Some((key, word)) }) }
}

const fn required(name: &'static str, kind: Kind) -> Key {
    Key { name, presence: Presence::Required(kind) }
}

const fn no_op(name: &'static str, kind: Kind) -> Key {
    Key { name, presence: Presence::NoOp(kind) }
}

const fn later(name: &'static str) -> Key {
    Key { name, presence: Presence::Later }
}

const COUNT: Kind = Int(1, u32::MAX as u64);
const COUNT_OR_NONE: Kind = Int(0, u32::MAX as u64);
const PORT: Kind = Int(1, 65_535);
const DURATION: Kind = Text(any::<Duration>);
/// A nonzero timeout. With 0, every operation would time out.
const TIMEOUT: Kind = Text(timeout);
const BYTES: Kind = Text(bytes);
const NAME: Kind = Text(name);
const PATH: Kind = Kind::Path;
const NON_EMPTY: Kind = Verbatim(non_empty);
const NETWORKS: Kind = List(&Text(any::<IpNet>));

pub(super) static FILE: &[Key] = &[
    key("workers", Int(1, 1024)),
    key("shutdown_timeout", DURATION),
    key("drain_delay", DURATION),
    key("log", Section(LOG)),
    key("access_log", Shorthand(ACCESS_LOG)),
    key("admin", Section(ADMIN)),
    key("trusted_proxies", NETWORKS),
    key("tcp", Section(TCP)),
    required("rules", List(&Section(RULE))),
    key("cluster", Section(CLUSTER)),
    later("tracing"),
];

static LOG: &[Key] =
    &[key("level", Text(log_level)), key("format", Words(&[Name("text"), Name("json")]))];

static ACCESS_LOG: &[Key] =
    &[key("output", PATH), key("format", Words(&[Name("json"), Name("text"), Name("combined")]))];

static ADMIN: &[Key] = &[
    key("listen", Text(any::<SocketAddr>)),
    guard("token_file", PATH, "anyone who can reach the admin listener has full access"),
    key("health_endpoint", Text(any::<SocketAddr>)),
    guard("tls", Section(ADMIN_TLS), "the token is sent in plaintext"),
    key("trusted_origins", List(&Text(origin))),
];

static ADMIN_TLS: &[Key] = &[key("cert", PATH), key("key", PATH)];

static TCP: &[Key] = &[
    key("nodelay", Bool),
    key("keepalive", Section(KEEPALIVE)),
    key("backlog", Int(1, 65_535)),
    key("max_handshakes", COUNT),
];

// The kernel accepts whole seconds up to 32767, and at most 127 probes.
static KEEPALIVE: &[Key] = &[
    key("idle", Text(keepalive_time)),
    key("interval", Text(keepalive_time)),
    key("count", Int(1, 127)),
];

static RULE: &[Key] = &[
    key("name", NAME),
    required("listen", OneOrMore(&Text(any::<SocketAddr>))),
    key("protocol", Words(&[Name("tcp"), Name("http")])),
    key("balance", BALANCE),
    Key { name: "backends", presence: Presence::Listed(BACKENDS, "routes") },
    key("health_check", Section(HEALTH_CHECK)),
    key("outlier", Section(OUTLIER)),
    key("panic_threshold", Ratio),
    key("slow_start", DURATION),
    key("connect_timeout", TIMEOUT),
    key("connect_attempts", Int(1, 100)),
    key("idle_timeout", DURATION),
    BACKEND_LIMIT_KEY,
    key("backend_queue", Section(QUEUE)),
    RATE_LIMIT_KEY,
    CONNECTION_LIMIT_KEY,
    BANDWIDTH_KEY,
    ACCESS_KEY,
    guard(
        "proxy_protocol",
        AnyOf(&["accept", "send"], PROXY_PROTOCOL),
        "no PROXY header is read or sent",
    ),
    guard("tls", Section(TLS), "clients are served in plaintext"),
    BACKEND_TLS_KEY,
    AUTHORIZATION_KEY,
    STICKY_KEY,
    STRIP_PREFIX_KEY,
    REWRITE_PREFIX_KEY,
    REQUEST_HEADERS_KEY,
    RESPONSE_HEADERS_KEY,
    key("routes", List(&Section(ROUTE))),
    key("http", Section(HTTP)),
    ERROR_PAGES,
    RETRIES_KEY,
    CIRCUIT_BREAKER_KEY,
    AUTH_KEY,
    no_op("cache", Disabled),
    COMPRESSION_KEY,
];

// Settings shared by rules and routes.
const BALANCE: Kind = Words(&[
    Name("weighted_round_robin"),
    Name("least_connections"),
    Name("power_of_two"),
    Name("consistent_hash"),
    Name("random"),
    Name("peak_ewma"),
    Alias("round_robin", "weighted_round_robin"),
    Alias("roundrobin", "weighted_round_robin"),
    Alias("least_conn", "least_connections"),
    Alias("leastconn", "least_connections"),
    Alias("ip_hash", "consistent_hash"),
    // HAProxy.
    Alias("static_rr", "weighted_round_robin"),
    Alias("source", "consistent_hash"),
    Alias("random(1)", "random"),
    Alias("random(2)", "power_of_two"),
    // nginx. Hashes of anything but the client address are configured with `sticky`.
    Alias("hash", "consistent_hash"),
    Alias("hash $remote_addr", "consistent_hash"),
    Alias("hash $remote_addr consistent", "consistent_hash"),
    Alias("hash $binary_remote_addr", "consistent_hash"),
    Alias("hash $binary_remote_addr consistent", "consistent_hash"),
    Alias("random two", "power_of_two"),
    Alias("random two least_conn", "power_of_two"),
    Alias("least_time", "peak_ewma"),
    Alias("least_time header", "peak_ewma"),
]);
const BACKENDS: Kind = List(&Shorthand(BACKEND));
const BACKEND_LIMIT_KEY: Key = guard(
    "backend_connection_limit",
    Shorthand(BACKEND_CONNECTION_LIMIT),
    "backends have no connection limit",
);
const CIRCUIT_BREAKER_KEY: Key = guard(
    "circuit_breaker",
    Section(CIRCUIT_BREAKER),
    "a backend that returns errors keeps receiving requests",
);
const BACKEND_TLS_KEY: Key =
    guard("backend_tls", Section(BACKEND_TLS), "connections to backends are not encrypted");
const AUTHORIZATION_KEY: Key = guard(
    "authorization",
    AnyOf(&["default", "rules"], AUTHORIZATION),
    "every client can use every backend",
);

static BACKEND: &[Key] = &[
    required("address", Text(any::<BackendAddress>)),
    key("weight", Int(0, 65_535)),
    key("backup", Bool),
    guard("max_connections", COUNT, "this backend has no limit of its own"),
    key("server_name", Text(tls_name)),
    guard("tls", Section(BACKEND_TLS), "this backend uses the rule's `backend_tls` setting"),
    later("zone"),
];

static HEALTH_CHECK: &[Key] = &[
    key("type", Words(CHECK_TYPES)),
    key("interval", Text(interval)),
    key("timeout", TIMEOUT),
    key("rise", Int(1, 1000)),
    key("fall", Int(1, 1000)),
    key("port", PORT),
    key("path", Text(request_path)),
    key("host", Text(host)),
    key("expect_status", OneOrMore(&Text(any::<Statuses>))),
    key("expect_body", NON_EMPTY),
    key("on_down", Words(&[Name("keep"), Name("reset")])),
    key("send", Verbatim(escaped)),
    key("expect", Verbatim(escaped)),
    key("user", Verbatim(account_name)),
    key("password", Kind::Secret(non_empty)),
    key("database", Verbatim(account_name)),
    key("service", Text(grpc_service)),
];

const CHECK_TYPES: &[Word] = &[
    Name("tcp"),
    Name("http"),
    Name("grpc"),
    Name("mysql"),
    Name("postgresql"),
    Name("redis"),
    Name("none"),
    Alias("mariadb", "mysql"),
    Alias("postgres", "postgresql"),
    Alias("pgsql", "postgresql"),
];

static OUTLIER: &[Key] =
    &[key("failures", COUNT_OR_NONE), key("eject_for", TIMEOUT), key("max_ejected", Ratio)];

static CIRCUIT_BREAKER: &[Key] = &[
    key("failures", COUNT_OR_NONE),
    key("open_for", TIMEOUT),
    guard("max_requests", COUNT, "concurrent requests are not limited"),
    key("error_rate", Ratio),
    key("min_requests", COUNT),
    key("max_latency", TIMEOUT),
];

static BACKEND_CONNECTION_LIMIT: &[Key] =
    &[required("limit", COUNT), SCOPE, guard("adaptive", Bool, "the limit is fixed")];

/// The scope of connection and bandwidth limits.
const SCOPE: Key =
    guard("scope", Words(&[Name("node"), Name("cluster")]), "the limit applies per node");

/// The queue of a backend connection limit or of a route's request limit.
static QUEUE: &[Key] = &[key("size", COUNT_OR_NONE), key("timeout", TIMEOUT)];

static CLUSTER: &[Key] = &[
    key("enabled", Bool),
    key("bind_addr", Text(any::<SocketAddr>)),
    key("sync_addr", Text(any::<SocketAddr>)),
    key("peers", List(&Text(any::<Endpoint>))),
    key("node_name", NAME),
    key("advertise_addr", Text(reachable)),
    key("label", NAME),
    guard("state_dir", PATH, "bans are lost when all nodes restart"),
    key("probe_all_below", Int(1, 4096)),
    key("traffic_cap", BYTES),
    guard("keys_file", PATH, "gossip is plaintext, and anyone who can reach the port can join"),
    key("insecure", Bool),
    key("profile", Words(&[Name("lan"), Name("wan")])),
    key("accept_plaintext_until", Text(any::<Timestamp>)),
];
