//! Routes and `http:`.

use super::Kind::{
    AnyOf, Bool, Disabled, Int, List, Map, OneOrMore, Pairs, PairsOfMore, Ratio, Section,
    Shorthand, Text, Verbatim, Words,
};
use super::Word::{Alias, Name, Prefix};
use super::parsers::{
    any, cookie_domain, cookie_name, cookie_path, error_status, forwarded_header, header_name,
    header_size, header_value, host_pattern, media_type, method, non_empty, non_empty_header_value,
    opt_in_method, route_name, route_path,
};
use super::{
    ACCESS_KEY, AUTH_KEY, AUTHORIZATION_KEY, BACKEND_LIMIT_KEY, BACKEND_TLS_KEY, BACKENDS, BALANCE,
    BANDWIDTH_KEY, CIRCUIT_BREAKER_KEY, CONNECTION_LIMIT_KEY, DURATION, HEALTH_CHECK, Key, OUTLIER,
    PATH, QUEUE, RATE_LIMIT_KEY, TIMEOUT, Word, guard, key, no_op, required,
};
use crate::config::scalars::{RetryCause, RetryMethod, Size};

pub(super) static HTTP: &[Key] = &[
    PATH_FORM,
    BACKEND_REUSE,
    BACKEND_PROTOCOL,
    MAX_BODY,
    key("header_timeout", TIMEOUT),
    REQUEST_TIMEOUT,
    FIRST_BYTE_TIMEOUT,
    key("keep_alive", DURATION),
    key("max_streams", Int(1, 10_000)),
    key("max_header", Text(header_size)),
    key("allow_methods", OneOrMore(&Text(opt_in_method))),
    FORWARDED_HEADERS,
];

pub(super) const ERROR_PAGES: Key = key("error_pages", Map(error_status, &OneOrMore(&PATH)));

pub(super) const STICKY_KEY: Key = key("sticky", Shorthand(STICKY));

static STICKY: &[Key] = &[
    key("by", Words(STICKY_BY)),
    key("name", Text(cookie_name)),
    key("ttl", DURATION),
    key("path", Text(cookie_path)),
    key("domain", Text(cookie_domain)),
    key("secure", Bool),
    key("same_site", Words(&[Name("strict"), Name("lax"), Name("none")])),
];

const STICKY_BY: &[Word] = &[
    Name("cookie"),
    Name("client"),
    Prefix("header:", "\"header:NAME\"", header_name),
    Name("none"),
];

/// The `http:` keys of a route, limited to those that apply after routing.
static ROUTE_HTTP: &[Key] = &[
    PATH_FORM,
    BACKEND_REUSE,
    BACKEND_PROTOCOL,
    MAX_BODY,
    REQUEST_TIMEOUT,
    FIRST_BYTE_TIMEOUT,
    FORWARDED_HEADERS,
];

const PATH_FORM: Key = key("path", Words(&[Name("as_is"), Name("normalize")]));
const BACKEND_REUSE: Key = key("backend_reuse", Words(&[Name("idle"), Name("never")]));
const BACKEND_PROTOCOL: Key =
    key("backend_protocol", Words(&[Name("h1"), Name("h2"), Name("auto")]));
const MAX_BODY: Key = key("max_body", Text(any::<Size>));
const REQUEST_TIMEOUT: Key = key("request_timeout", DURATION);
const FIRST_BYTE_TIMEOUT: Key = key("first_byte_timeout", DURATION);
const FORWARDED_HEADERS: Key = key("forwarded_headers", OneOrMore(&Text(forwarded_header)));

pub(super) static ROUTE: &[Key] = &[
    key("name", Text(route_name)),
    guard("match", AnyOf(MATCHES, MATCH), "the route matches every request"),
    key("backends", BACKENDS),
    key("groups", List(&Section(GROUP))),
    key("redirect", Shorthand(REDIRECT)),
    key("respond", Shorthand(RESPOND)),
    STRIP_PREFIX_KEY,
    REWRITE_PREFIX_KEY,
    REQUEST_HEADERS_KEY,
    RESPONSE_HEADERS_KEY,
    key("balance", BALANCE),
    key("health_check", Section(HEALTH_CHECK)),
    key("outlier", Section(OUTLIER)),
    key("panic_threshold", Ratio),
    key("slow_start", DURATION),
    key("connect_timeout", TIMEOUT),
    key("connect_attempts", Int(1, 100)),
    BACKEND_LIMIT_KEY,
    key("backend_queue", Section(QUEUE)),
    BACKEND_TLS_KEY,
    RATE_LIMIT_KEY,
    CONNECTION_LIMIT_KEY,
    BANDWIDTH_KEY,
    ACCESS_KEY,
    AUTHORIZATION_KEY,
    STICKY_KEY,
    key("http", Section(ROUTE_HTTP)),
    ERROR_PAGES,
    RETRIES_KEY,
    CIRCUIT_BREAKER_KEY,
    AUTH_KEY,
    no_op("cache", Disabled),
    COMPRESSION_KEY,
];

pub(super) const STRIP_PREFIX_KEY: Key = key("strip_prefix", Text(route_path));
pub(super) const REWRITE_PREFIX_KEY: Key = key("rewrite_prefix", Text(route_path));
pub(super) const REQUEST_HEADERS_KEY: Key = key("request_headers", Section(HEADERS));
pub(super) const RESPONSE_HEADERS_KEY: Key = key("response_headers", Section(HEADERS));

pub(super) const COMPRESSION_KEY: Key = key("compression", Shorthand(COMPRESSION));

static COMPRESSION: &[Key] = &[
    key("enabled", Bool),
    key("algorithms", OneOrMore(&Words(ALGORITHMS))),
    key("min_size", Text(any::<Size>)),
    key("types", OneOrMore(&Text(media_type))),
];

const ALGORITHMS: &[Word] = &[Name("zstd"), Name("br"), Name("gzip"), Alias("brotli", "br")];

pub(super) const RETRIES_KEY: Key = key("retries", Section(RETRIES));

static RETRIES: &[Key] = &[
    key("on", OneOrMore(&Text(any::<RetryCause>))),
    key("attempts", Int(1, 10)),
    key("per_try_timeout", DURATION),
    key("budget", Ratio),
    key("methods", OneOrMore(&Text(any::<RetryMethod>))),
];

const MATCHES: &[&str] = &["host", "path", "path_prefix", "path_regex", "method", "headers"];

static MATCH: &[Key] = &[
    guard("host", OneOrMore(&Text(host_pattern)), "the route matches any host"),
    guard("path", OneOrMore(&Text(route_path)), ANY_PATH),
    guard("path_prefix", OneOrMore(&Text(route_path)), ANY_PATH),
    guard("path_regex", OneOrMore(&Verbatim(non_empty)), ANY_PATH),
    guard("method", OneOrMore(&Text(method)), "the route matches any method"),
    guard("headers", PairsOfMore(header_name, header_value), "the route matches any headers"),
];

const ANY_PATH: &str = "the route matches any path";

static GROUP: &[Key] = &[key("weight", Int(0, 65_535)), required("backends", BACKENDS)];

static REDIRECT: &[Key] =
    &[required("to", Text(non_empty_header_value)), key("status", Int(301, 308))];

static RESPOND: &[Key] = &[
    key("status", Int(200, 599)),
    key("body", Verbatim(non_empty)),
    key("content_type", Text(non_empty_header_value)),
];

static HEADERS: &[Key] = &[
    key("set", Pairs(header_name, header_value)),
    key("add", Pairs(header_name, header_value)),
    key("remove", OneOrMore(&Text(header_name))),
];
