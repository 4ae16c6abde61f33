//! The match and the actions of a route.

use std::collections::BTreeMap;

use super::*;
use crate::config::schema::parsers::{
    header_name, header_value, host_pattern, method, non_empty_header_value, route_path,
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
        headers: BTreeMap<String, HeaderValues>
            => guard(Kind::PairsOfMore(header_name, header_value), "the route matches any headers");
    }
}

impl Match {
    pub(super) const KIND: Kind =
        AnyOf(&["host", "path", "path_prefix", "path_regex", "method", "headers"], Match::KEYS);
}

const ANY_PATH: &str = "the route matches any path";

/// The values that a header may have.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub(in crate::config) enum HeaderValues {
    One(String),
    Any(Items<String>),
}

impl HeaderValues {
    pub(in crate::config) fn to_vec(&self) -> Vec<String> {
        match self {
            HeaderValues::One(value) => vec![value.clone()],
            HeaderValues::Any(values) => values.iter().flatten().cloned().collect(),
        }
    }
}

section! {
    struct Group {
        weight: u32 = 1 => optional(Int(0, 65_535));
        backends: Option<Items<Backend>> => required(BACKENDS);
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
