//! The match and the actions of a route.

use std::collections::BTreeMap;

use crate::file::*;
use crate::schema::parsers::{
    header_name, header_value, host_pattern, method, non_empty_header_value, parameter_name,
    parameter_value, route_path, value_regex,
};

section! {
    struct Match {
        #[serde(serialize_with = "single_or_list")]
        host: Items<ServerName>
            => guard(OneOrMore(&Text(host_pattern)), "the route matches any host");
        #[serde(serialize_with = "single_or_list")]
        path: Items<String> => guard(OneOrMore(&Text(route_path)), ANY_PATH);
        #[serde(serialize_with = "single_or_list")]
        path_prefix: Items<String> => guard(OneOrMore(&Text(route_path)), ANY_PATH);
        #[serde(serialize_with = "single_or_list")]
        path_regex: Items<String> => guard(OneOrMore(&NON_EMPTY), ANY_PATH);
        method: Items<String> => guard(OneOrMore(&Text(method)), "the route matches any method");
        headers: BTreeMap<String, MatchValues> => guard(
            Kind::PairsOfMore(header_name, header_value, MatchTest::KEYS),
            "the route matches any headers",
        );
        query: BTreeMap<String, MatchValues> => guard(
            Kind::PairsOfMore(parameter_name, parameter_value, MatchTest::KEYS),
            "the route matches any query",
        );
        client: NetworkEntries
            => guard(OneOrMore(&NETWORK), "the route matches any client");
    }
}

impl Match {
    pub(in crate::file) const KIND: Kind = AnyOf(
        &["host", "path", "path_prefix", "path_regex", "method", "headers", "query", "client"],
        Match::KEYS,
    );

    /// The keys for `access_log.skip`. It is a node setting, so it cannot name the rules' networks.
    pub(in crate::file) const REQUEST_KEYS: &[Key] = &select(
        Match::KEYS,
        ["host", "path", "path_prefix", "path_regex", "method", "headers", "query"],
    );
}

const ANY_PATH: &str = "the route matches any path";

/// The values that a header or a query parameter may have.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum MatchValues {
    One(String),
    Any(Items<String>),
    Test(MatchTest),
}

section! {
    struct MatchTest {
        regex: Option<String> => optional(Verbatim(value_regex));
        present: Option<bool> => optional(Bool);
    }
}

impl MatchValues {
    /// The exact values, or `None` for a test.
    pub(crate) fn exact(&self) -> Option<Vec<String>> {
        match self {
            MatchValues::One(value) => Some(vec![value.clone()]),
            MatchValues::Any(values) => Some(values.iter().flatten().cloned().collect()),
            MatchValues::Test(_) => None,
        }
    }
}

section! {
    struct Group {
        weight: u32 = 1 => optional(Int(0, 65_535));
        backends: Option<Items<Backend>>
            => required_unless(Kind::NonEmptyList(&Shorthand(Backend::KEYS)), &["upstream"]);
        upstream: Option<String> => optional(IDENTIFIER);
    }
}

section! {
    struct Redirect {
        to: Option<String> => required(Text(non_empty_header_value));
        status: u16 = 308 => optional(Int(301, 308));
    }
}

section! {
    struct Respond {
        status: u16 = 200 => optional(Int(200, 599));
        body: Option<String> => optional(NON_EMPTY);
        content_type: String = "text/plain; charset=utf-8".to_owned()
            => optional(Text(non_empty_header_value));
    }
}
