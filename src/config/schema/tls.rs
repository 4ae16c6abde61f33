//! TLS, authorization and PROXY headers.

use super::Kind::{Bool, List, Section, Text, TextOr, Words};
use super::Word::Name;
use super::parsers::{
    any, application_protocol, identity, short_permission, sni_pattern, tls_name, tls_version,
};
use super::{Key, PATH, TIMEOUT, Word, guard, guard_unless, key, required};
use crate::base::Endpoint;

pub(super) static PROXY_PROTOCOL: &[Key] = &[
    guard("accept", Bool, "every client can connect, and no PROXY header is read"),
    guard(
        "send",
        Words(&[Name("none"), Name("v1"), Name("v2")]),
        "backends see this node's address instead of the client's",
    ),
];

pub(super) static TLS: &[Key] = &[
    key("enabled", Bool),
    key("mode", Words(&[Name("terminate"), Name("passthrough")])),
    key("cert", PATH),
    key("key", PATH),
    key("ocsp", PATH),
    key("certificates", List(&Section(CERTIFICATE))),
    guard("client_ca", PATH, NOT_ASKED),
    guard_unless(
        "client_auth",
        Words(&[Name("required"), Name("optional")]),
        ("client_ca", None),
        NOT_ASKED,
    ),
    guard("client_crl", PATH, "revoked certificates are accepted"),
    guard("min_version", Text(tls_version), "TLS 1.2 is allowed"),
    key("alpn", List(&Text(application_protocol))),
    key("handshake_timeout", TIMEOUT),
    key("routes", List(&Section(TLS_ROUTE))),
];

const NOT_ASKED: &str = "client certificates are not requested";

static CERTIFICATE: &[Key] = &[
    key("server_name", Text(sni_pattern)),
    required("cert", PATH),
    key("key", PATH),
    key("ocsp", PATH),
];

static TLS_ROUTE: &[Key] = &[
    guard("server_name", Text(sni_pattern), "the route matches any server name"),
    guard("alpn", List(&Text(application_protocol)), "the route matches any protocol"),
    required("backends", List(&Text(any::<Endpoint>))),
];

pub(super) static BACKEND_TLS: &[Key] = &[
    key("enabled", Bool),
    guard("ca", PATH, ANY_AUTHORITY),
    guard("pinned_cert", PATH, ANY_AUTHORITY),
    key("server_name", Text(tls_name)),
    key("cert", PATH),
    key("key", PATH),
    key("insecure_skip_verify", Bool),
];

const ANY_AUTHORITY: &str = "every system CA is trusted";

static PERMISSIONS: &[Word] = &[Name("allow"), Name("deny")];

pub(super) static AUTHORIZATION: &[Key] = &[
    guard("default", Words(PERMISSIONS), "clients that match no rule can use every backend"),
    guard_unless(
        "rules",
        List(&TextOr(short_permission, AUTHORIZATION_RULE)),
        ("default", Some("deny")),
        "no client is denied",
    ),
];

static AUTHORIZATION_RULE: &[Key] = &[
    required("identity", Text(identity)),
    required("action", Words(PERMISSIONS)),
    guard_unless("backend", Text(any::<Endpoint>), DENIES, "this allows every backend"),
    guard_unless("route", Text(sni_pattern), DENIES, "this allows every route"),
];

/// An empty value in a deny rule denies more than intended, which is safe.
const DENIES: (&str, Option<&str>) = ("action", Some("deny"));
