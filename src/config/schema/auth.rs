//! Authentication.

use super::Kind::{AnyOf, Bool, OneOrMore, Section, Text};
use super::parsers::{any, header_name, realm};
use super::tls::BACKEND_TLS;
use super::{Key, PATH, TIMEOUT, guard, key};
use crate::config::url::Url;

pub(super) const AUTH_KEY: Key = guard("auth", AnyOf(&["basic", "forward"], AUTH), NOBODY_ASKED);

static AUTH: &[Key] = &[
    key("enabled", Bool),
    guard("basic", PATH, NOBODY_ASKED),
    key("realm", Text(realm)),
    guard("forward", Text(any::<Url>), NOBODY_ASKED),
    guard("tls", Section(BACKEND_TLS), "every system CA is trusted"),
    key("timeout", TIMEOUT),
    key("backend_headers", OneOrMore(&Text(header_name))),
    key("client_headers", OneOrMore(&Text(header_name))),
    key("user_header", Text(header_name)),
    key("allow_preflight", Bool),
    guard("hide_credentials", Bool, "backends receive the clients' passwords"),
];

const NOBODY_ASKED: &str = "clients are not authenticated";
