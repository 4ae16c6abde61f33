//! The properties of a request that matter to a cache.

use serde::{Deserialize, Serialize};

use super::directives::Directives;
use super::values;
use crate::forward::client::Origin;
use crate::message::Field;
use crate::message::field_name::{Role, fold, is_alias};
use crate::message::head::elements;
use crate::message::header_list::Fields;
use crate::route::overrides::is_override;

/// Headers from which some frameworks take the scheme, the host or the path, whoever sent them.
const URL_HEADERS: [&str; 11] = [
    "cf-visitor",
    "cloudfront-forwarded-proto",
    "front-end-https",
    "x-envoy-original-path",
    "x-host",
    "x-http-host-override",
    "x-original-host",
    "x-original-uri",
    "x-scheme",
    "x-script-name",
    "x-url-scheme",
];

/// What the backend learns about the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    /// Nothing, or only a cookie or an API key.
    #[default]
    Anonymous,
    /// The client's `Authorization` header.
    Credentials,
    /// The route identifies every client to its backends.
    Identified,
}

/// The properties of a request that decide whether its response may be stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// What the backend learns about the client.
    pub audience: Audience,
    /// The request has the `no-store` directive.
    pub no_store: bool,
}

/// The caching headers of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestHeaders {
    /// `Cache-Control`, or `Pragma: no-cache` in its absence.
    pub directives: Directives,
    /// There is an `Authorization` header.
    pub has_authorization: bool,
    /// There is a `Range` header.
    pub has_range: bool,
    /// There is an `If-None-Match` or `If-Modified-Since` header.
    pub is_conditional: bool,
    /// There is an `If-Match` or `If-Unmodified-Since` header. Only a backend can evaluate these.
    pub has_origin_precondition: bool,
}

impl RequestHeaders {
    /// Reads the client's `fields`.
    pub fn read(fields: Fields<'_>) -> RequestHeaders {
        let mut headers = RequestHeaders::default();
        let (mut has_cache_control, mut has_pragma) = (false, false);
        for Field { name, value } in fields {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            if is("cache-control") {
                has_cache_control = true;
                headers.directives.add_line(value);
            }
            has_pragma |= is("pragma") && value.eq_ignore_ascii_case(b"no-cache");
            headers.has_authorization |= is("authorization");
            headers.has_range |= is("range");
            headers.is_conditional |= is("if-none-match") || is("if-modified-since");
            headers.has_origin_precondition |= is("if-match") || is("if-unmodified-since");
        }
        // `Pragma: no-cache` is the HTTP/1.0 form, and counts only without `Cache-Control`.
        headers.directives.no_cache |= has_pragma && !has_cache_control;
        headers
    }
}

/// Whether a request with this method leaves the resource unchanged (RFC 9110, section 9.2.1).
#[inline]
pub fn is_safe_method(method: &str) -> bool {
    // The last four are safe methods from extensions of HTTP.
    matches!(
        method,
        "GET" | "HEAD" | "OPTIONS" | "TRACE" | "QUERY" | "PROPFIND" | "REPORT" | "SEARCH"
    )
}

/// Whether the header `name` makes a backend send a 304 or a 206 instead of the whole response.
pub fn is_condition_or_range(name: &str) -> bool {
    let names = [
        "if-none-match",
        "if-modified-since",
        "if-match",
        "if-unmodified-since",
        "if-range",
        "range",
    ];
    names.iter().any(|known| is_alias(name, known))
}

/// Appends the request headers that can change which URL a backend believes to be serving. They are
/// part of the cache key, so that a client cannot poison the entry of other clients with them.
pub fn write_url_headers(out: &mut Vec<u8>, fields: Fields<'_>, origin: &Origin<'_>) {
    let start = out.len();
    for Field { name, value } in fields.clone() {
        // The forwarded headers of other peers never reach a backend.
        let role = if origin.trusted { Role::of(name) } else { Role::EndToEnd };
        match role {
            Role::ForwardedHost
            | Role::ForwardedProto
            | Role::ForwardedPort
            | Role::ForwardedOther
            | Role::ClientCert => write_key_line(out, name, value),
            Role::Forwarded => {
                let parameters = value.split(|byte| matches!(byte, b',' | b';'));
                for parameter in parameters.map(<[u8]>::trim_ascii).filter(|p| !is_address(p)) {
                    write_key_line(out, name, parameter);
                }
            }
            _ if is_override(name) || URL_HEADERS.iter().any(|known| is_alias(name, known)) => {
                write_key_line(out, name, value);
            }
            _ => {}
        }
    }
    if out.len() > start {
        // `Connection` can keep one of these headers from reaching the backend.
        for option in values(fields, "connection").flat_map(elements) {
            if !option.eq_ignore_ascii_case(b"keep-alive") && !option.eq_ignore_ascii_case(b"close")
            {
                out.extend(option.iter().chain(b","));
            }
        }
    }
}

/// Appends one header to a cache key, with its name normalized.
fn write_key_line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.extend(name.bytes().map(fold));
    out.push(b':');
    out.extend_from_slice(value);
    out.push(b'\n');
}

/// Whether a parameter of `Forwarded` is only the address of a client or a proxy.
fn is_address(parameter: &[u8]) -> bool {
    let mut parts = parameter.split(|byte| *byte == b'=');
    let name = parts.next().unwrap_or_default();
    (name.eq_ignore_ascii_case(b"for") || name.eq_ignore_ascii_case(b"by")) && parts.count() == 1
}
