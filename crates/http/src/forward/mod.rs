//! Rewrites request and response headers for forwarding.
//!
//! Hop-by-hop headers are removed, framing headers are regenerated from the parsed framing, and
//! headers that describe the client are accepted only from trusted peers. All other headers are
//! forwarded unchanged and in order. Each direction takes one pass and does not allocate.

use client::Origin;
use hop_by_hop::list_tokens;

use crate::headers::connection_auth::is_proxy_login;
use crate::headers::cookie::{self, CookieFilter};
use crate::headers::dashboard_cookie;
use crate::headers::forwarded::can_append_to;
use crate::headers::hops::{PSEUDONYM, parse_max_forwards};
use crate::headers::upgrade::offered;
use crate::message::field_name::Role;
use crate::message::header_list::HeaderList;
use crate::message::sink::{FieldSink, HeadSink};
use crate::message::{Field, Framing, RequestHead, Version, encode};
use crate::rewriting::edits::{Edits, ValueWriter};

pub mod client;
pub mod client_ip_header;
mod hop_by_hop;
mod response;
pub mod routed_host;
mod subrequest;

pub(crate) use hop_by_hop::listed_in_connection;
pub(crate) use response::write_connection;
pub use response::{ClientFraming, ResponseHop, write_response};
pub use subrequest::{Subrequest, copy_fields, has_conditional_headers, write_subrequest};

/// Which headers describe the client to a backend. A disabled header is still removed if an
/// untrusted peer sent it, and forwarded if a trusted peer did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedHeaders {
    /// `X-Forwarded-For`
    pub forwarded_for: bool,
    /// `X-Forwarded-Proto`
    pub forwarded_proto: bool,
    /// `X-Forwarded-Host`
    pub forwarded_host: bool,
    /// `X-Forwarded-Port`
    pub forwarded_port: bool,
    /// `X-Real-IP`. A trusted peer's value is replaced with the client address even when this is
    /// off, because many load balancers pass on whatever the client sent.
    pub real_ip: bool,
    /// `Forwarded` (RFC 7239)
    pub forwarded: bool,
    /// `Via`. Off by default, because nginx backends do not compress responses to requests that
    /// have it. It describes proxies rather than the client, so a peer's value is always forwarded.
    pub via: bool,
}

impl ForwardedHeaders {
    /// No headers enabled.
    pub const NONE: Self = Self {
        forwarded_for: false,
        forwarded_proto: false,
        forwarded_host: false,
        forwarded_port: false,
        real_ip: false,
        forwarded: false,
        via: false,
    };

    /// Enables the header `name`. Returns `false` if the name is unknown.
    pub fn enable(&mut self, name: &str) -> bool {
        let mut all = self.flags_by_name().into_iter();
        let found = all.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, enabled)| *enabled = true).is_some()
    }

    /// The names of the enabled headers.
    pub fn names(mut self) -> impl Iterator<Item = &'static str> {
        let enabled = self.flags_by_name().map(|(name, enabled)| enabled.then_some(name));
        enabled.into_iter().flatten()
    }

    fn flags_by_name(&mut self) -> [(&'static str, &mut bool); 7] {
        [
            ("X-Forwarded-For", &mut self.forwarded_for),
            ("X-Forwarded-Proto", &mut self.forwarded_proto),
            ("X-Forwarded-Host", &mut self.forwarded_host),
            ("X-Forwarded-Port", &mut self.forwarded_port),
            ("X-Real-IP", &mut self.real_ip),
            ("Forwarded", &mut self.forwarded),
            ("Via", &mut self.via),
        ]
    }
}

impl Default for ForwardedHeaders {
    fn default() -> Self {
        Self { forwarded_for: true, forwarded_proto: true, ..Self::NONE }
    }
}

/// The context needed to forward a request.
#[derive(Clone, Copy)]
pub struct RequestHop<'a> {
    /// The origin of the request.
    pub origin: &'a Origin<'a>,
    /// The path to request, after any rewrite.
    pub path: &'a str,
    /// The query string without the `?`, if any.
    pub query: Option<&'a str>,
    /// The `Host` to send if the request has none.
    pub default_host: &'a str,
    /// The request ID, which also appears in the log.
    pub request_id: &'a str,
    /// Whether the backend connection may be reused.
    pub keep_alive: bool,
    /// The headers that describe the client.
    pub forwarded_headers: ForwardedHeaders,
    /// The cookies to withhold from the backend. `None` forwards all cookies.
    pub hidden_cookies: Option<CookieFilter<'a>>,
    /// The route's header edits.
    pub edits: &'a Edits,
    /// The values for `edits`.
    pub values: ValueWriter<'a>,
    /// Headers that filters added. They are written last.
    pub added_fields: &'a HeaderList,
}

/// Writes the head that a backend receives for the client's `head`.
///
/// `Expect` and `Upgrade` are written according to `head.expects_continue` and `head.upgrade`. To
/// suppress them, clear those fields in a copy of the head.
pub fn write_request(out: &mut impl HeadSink, head: &RequestHead<'_>, hop: &RequestHop<'_>) {
    let RequestHop { origin, edits, forwarded_headers, .. } = hop;
    out.start_request(head.method, hop.path, hop.query);
    if !edits.write_host(out, hop.values) {
        let host = if head.host.is_empty() { hop.default_host } else { head.host };
        out.add("Host", host.as_bytes());
    }

    let hop_by_hop = listed_in_connection(head.fields);
    let (mut has_length, mut accepts_trailers, mut has_real_ip) = (false, false, false);
    for (index, field) in head.fields.iter().enumerate() {
        let is_forwarded = match Role::of(field.name) {
            Role::EndToEnd | Role::Date => !hop_by_hop.contains(index),
            Role::Trailer => {
                head.body == Framing::Chunked || head.version >= Version::Http2 && out.is_http2()
            }
            // A trusted proxy's forwarding header is copied only if it is not generated below.
            Role::ForwardedFor => origin.trusted && !forwarded_headers.forwarded_for,
            Role::ForwardedProto => origin.trusted && !forwarded_headers.forwarded_proto,
            Role::ForwardedHost => origin.trusted && !forwarded_headers.forwarded_host,
            Role::ForwardedPort => origin.trusted && !forwarded_headers.forwarded_port,
            Role::Forwarded => origin.trusted && !forwarded_headers.forwarded,
            Role::Via => !forwarded_headers.via,
            Role::ForwardedOther | Role::ClientCert => origin.trusted,
            Role::RealIp => {
                has_real_ip = true;
                false
            }
            Role::MaxForwards => match parse_max_forwards(head.method, field) {
                Some(remaining) if !edits.replaces(field.name) => {
                    out.add_number("Max-Forwards", remaining.saturating_sub(1));
                    false
                }
                _ => !hop_by_hop.contains(index),
            },
            Role::ContentLength => {
                has_length = true;
                false
            }
            Role::Te => {
                accepts_trailers |=
                    list_tokens(field.value).any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
                false
            }
            Role::Host
            | Role::RequestId
            | Role::Connection
            | Role::TransferEncoding
            | Role::Upgrade
            | Role::Expect
            | Role::Alias => false,
            Role::HopByHop => is_proxy_login(field) && !hop_by_hop.contains(index),
        };
        if is_forwarded && !edits.replaces(field.name) {
            write_field(out, field, head.host, hop.hidden_cookies);
        }
    }

    match head.body {
        // Some servers return 411 without a `Content-Length`.
        Framing::None if has_length || matches!(head.method, "POST" | "PUT" | "PATCH") => {
            out.add("Content-Length", b"0");
        }
        body => write_framing(out, body),
    }
    if head.expects_continue {
        out.add("Expect", b"100-continue");
    }
    if let Some(first) = head.upgrade {
        write_upgrade(out, first, head.fields);
    } else if accepts_trailers {
        out.add("Connection", if hop.keep_alive { b"TE" } else { b"TE, close" });
        out.add("TE", b"trailers");
    } else if !hop.keep_alive {
        out.add("Connection", b"close");
    }
    write_forwarded_headers(out, head, hop, has_real_ip);
    edits.write(out, hop.values);
    out.add_all(hop.added_fields.iter());
    out.end_head();
}

/// Offers the protocol `first`, followed by the other protocols in `fields`.
#[cold]
fn write_upgrade(out: &mut impl FieldSink, first: &[u8], fields: &[Field<'_>]) {
    // Send only this option, because some backends compare the whole value.
    out.add("Connection", b"Upgrade");
    out.add_with("Upgrade", |out| {
        out.extend_from_slice(first);
        for other in offered(fields).skip(1) {
            out.extend_from_slice(b", ");
            out.extend_from_slice(other);
        }
    });
}

/// Writes a field unchanged, except that hidden cookies are removed. So is the session cookie of a
/// dashboard that is not at `host`.
#[inline]
fn write_field(
    out: &mut impl FieldSink,
    field: &Field<'_>,
    host: &str,
    hidden_cookies: Option<CookieFilter<'_>>,
) {
    if cookie::is_cookie_header(field)
        && (hidden_cookies.is_some() || field.value.contains(&dashboard_cookie::SEPARATOR))
    {
        cookie::write_filtered(out, field, |name| {
            dashboard_cookie::is_misdirected(name, host)
                || hidden_cookies.is_some_and(|is_hidden| is_hidden(name))
        });
    } else {
        out.add(field.name, field.value);
    }
}

/// Writes the enabled `X-Forwarded-*`, `X-Real-IP`, `Forwarded` and `Via` headers, and the request
/// ID, except those that the route's edits replace. `has_real_ip` means that the peer sent
/// `X-Real-IP`.
#[inline]
fn write_forwarded_headers(
    out: &mut impl FieldSink,
    head: &RequestHead<'_>,
    hop: &RequestHop<'_>,
    has_real_ip: bool,
) {
    let RequestHop { origin, edits, forwarded_headers, .. } = hop;
    let peer = origin.connection.peer;
    // Existing lists of hops are extended only if a trusted proxy sent them, and the client's
    // address did not come from a CDN's header instead.
    let received = if origin.trusted && !origin.is_client_from_cdn { head.fields } else { &[] };
    let host = origin.host.unwrap_or(head.host);

    if forwarded_headers.forwarded_for && !edits.replaces("X-Forwarded-For") {
        out.add_with("X-Forwarded-For", |out| {
            let has_received =
                !received.is_empty() && write_received_values(out, received, Role::ForwardedFor);
            if !has_received && origin.client != peer {
                // Earlier proxies reported the client in another header.
                encode::address(out, origin.client);
                out.extend_from_slice(b", ");
            }
            encode::address(out, peer);
        });
    }
    if forwarded_headers.forwarded_proto && !edits.replaces("X-Forwarded-Proto") {
        out.add("X-Forwarded-Proto", origin.scheme.as_str().as_bytes());
    }
    if forwarded_headers.forwarded_host && !host.is_empty() && !edits.replaces("X-Forwarded-Host") {
        out.add("X-Forwarded-Host", host.as_bytes());
    }
    if forwarded_headers.forwarded_port && !edits.replaces("X-Forwarded-Port") {
        out.add_number("X-Forwarded-Port", origin.port.into());
    }
    let real_ip =
        forwarded_headers.real_ip || (has_real_ip && (origin.trusted || origin.is_client_from_cdn));
    if real_ip && !edits.replaces("X-Real-IP") {
        out.add_with("X-Real-IP", |out| encode::address(out, origin.client));
    }
    if forwarded_headers.forwarded && !edits.replaces("Forwarded") {
        write_forwarded(out, head, origin, received);
    }
    if forwarded_headers.via && !edits.replaces("Via") {
        write_via(out, head.fields, head.version);
    }
    if !edits.replaces("X-Request-Id") {
        out.add("X-Request-Id", hop.request_id.as_bytes());
    }
}

/// Writes a `Forwarded` header with the `received` elements, followed by this proxy's element.
#[inline(never)]
fn write_forwarded(
    out: &mut impl FieldSink,
    head: &RequestHead<'_>,
    origin: &Origin<'_>,
    received: &[Field<'_>],
) {
    out.add_with("Forwarded", |out| {
        // Applications read the first element. If earlier proxies wrote elements, this one
        // describes one more hop. Otherwise it describes the client.
        let (node, scheme, host) = if write_received_values(out, received, Role::Forwarded) {
            (origin.connection.peer, origin.connection.scheme, head.host)
        } else {
            (origin.client, origin.scheme, origin.host.unwrap_or(head.host))
        };
        out.extend_from_slice(b"for=");
        encode::node(out, node);
        if !host.is_empty() {
            out.extend_from_slice(b";host=");
            encode::token_or_quoted(out, host);
        }
        out.extend_from_slice(b";proto=");
        out.extend_from_slice(scheme.as_str().as_bytes());
    });
}

#[inline]
fn write_framing(out: &mut impl FieldSink, framing: Framing) {
    match framing {
        Framing::None | Framing::UntilClose => {}
        Framing::Chunked => out.add("Transfer-Encoding", b"chunked"),
        Framing::Length(length) => out.add_number("Content-Length", length),
    }
}

/// Writes a `Via` header with the `received` values, followed by this proxy's entry.
#[inline(never)]
fn write_via(out: &mut impl FieldSink, received: &[Field<'_>], version: Version) {
    out.add_with("Via", |out| {
        write_received_values(out, received, Role::Via);
        out.extend_from_slice(version.number().as_bytes());
        out.push(b' ');
        out.extend_from_slice(PSEUDONYM.as_bytes());
    });
}

/// Writes the values of the `received` headers with this role, each followed by a comma. Returns
/// whether there were any.
fn write_received_values(out: &mut Vec<u8>, received: &[Field<'_>], role: Role) -> bool {
    let start = out.len();
    for field in received {
        if !field.value.is_empty()
            && Role::of(field.name) == role
            && (role != Role::Forwarded || can_append_to(field.value))
        {
            out.extend_from_slice(field.value);
            out.extend_from_slice(b", ");
        }
    }
    out.len() > start
}

#[cfg(test)]
mod tests;
