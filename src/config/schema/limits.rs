//! Client limits and network access control.

use ipnet::IpNet;

use super::Kind::{AnyOf, Bool, Int, List, NonEmptyList, OneOrMore, Section, Text, Words};
use super::Word::Name;
use super::parsers::{any, denied_network, header_name};
use super::{BYTES, COUNT, Key, Kind, NETWORKS, QUEUE, SCOPE, TIMEOUT, Word, guard, key};

pub(super) const RATE_LIMIT_KEY: Key =
    guard("rate_limit", OneOrMore(&ONE_RATE_LIMIT), "there is no rate limit");

static ONE_RATE_LIMIT: Kind = Section(RATE_LIMIT);

pub(super) const CONNECTION_LIMIT_KEY: Key = guard(
    "connection_limit",
    AnyOf(&["per_client", "total"], CONNECTION_LIMIT),
    NO_CONNECTION_LIMIT,
);

pub(super) const BANDWIDTH_KEY: Key =
    guard("bandwidth_limit", AnyOf(&["client", "backend"], BANDWIDTH_LIMIT), NO_BANDWIDTH_LIMIT);

pub(super) const ACCESS_KEY: Key =
    guard("access", AnyOf(&["allow", "deny"], ACCESS), "every client can connect");

static RATE_LIMIT: &[Key] = &[
    key("enabled", Bool),
    key("requests_per_second", Kind::Rate),
    key("connections_per_second", Kind::Rate),
    key("burst", COUNT),
    key("type", Words(&[Name("token_bucket"), Name("fixed_window"), Name("none")])),
    key("limit", COUNT),
    key("window", TIMEOUT),
    key("scope", Words(&[Name("cluster"), Name("node")])),
    key("key", Words(LIMIT_KEYS)),
    key("consistency", Words(&[Name("auto"), Name("optimistic"), Name("strict")])),
    guard("on_partition", Words(&[Name("full"), Name("proportional")]), FULL_RATE),
    guard(
        "on_isolated",
        Words(&[Name("local_full"), Name("local_share"), Name("deny")]),
        FULL_RATE,
    ),
    key("action", Words(&[Name("reject"), Name("drop"), Name("delay")])),
    key("delay_queue", COUNT),
    key("delay_max", TIMEOUT),
    key("ipv6_prefix", Int(1, 128)),
    key("exempt", NETWORKS),
    key("shadow", Bool),
    key("max_keys", Int(1, 1 << 26)),
    key("headers", Bool),
];

static LIMIT_KEYS: &[Word] = &[
    Name("client"),
    Name("rule"),
    Name("identity"),
    Name("user"),
    Word::Prefix("header:", "\"header:NAME\"", header_name),
];

const FULL_RATE: &str = "each side of a network partition allows the full rate";

static CONNECTION_LIMIT: &[Key] = &[
    guard("per_client", COUNT, "one client can use every connection slot"),
    guard("total", COUNT, NO_CONNECTION_LIMIT),
    key("queue", Section(QUEUE)),
    SCOPE,
];

const NO_CONNECTION_LIMIT: &str = "concurrent connections are not limited";

static BANDWIDTH_LIMIT: &[Key] = &[
    key("enabled", Bool),
    guard("client", AnyOf(DIRECTIONS, RATES), NO_BANDWIDTH_LIMIT),
    guard("backend", AnyOf(DIRECTIONS, RATES), NO_BANDWIDTH_LIMIT),
    SCOPE,
];

const DIRECTIONS: &[&str] = &["upload_per_sec", "download_per_sec"];

static RATES: &[Key] = &[
    guard("upload_per_sec", BYTES, NO_BANDWIDTH_LIMIT),
    guard("download_per_sec", BYTES, NO_BANDWIDTH_LIMIT),
];

const NO_BANDWIDTH_LIMIT: &str = "bandwidth is not limited";

static ACCESS: &[Key] = &[
    guard("allow", NonEmptyList(&Text(any::<IpNet>)), "every client can connect"),
    guard("deny", List(&Text(denied_network)), "no client is blocked"),
];
