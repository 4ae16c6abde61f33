//! Rewrites request and response headers for forwarding.
//!
//! Hop-by-hop headers are removed, framing headers are regenerated from the parsed framing, and
//! headers that describe the client are accepted only from trusted peers. All other headers are
//! forwarded unchanged and in order. Each direction takes one pass and does not allocate.

use super::client::Origin;
use super::connection_auth::is_proxy_login;
use super::cookie::{self, CookieFilter};
use super::edits::{Edits, Values};
use super::encode;
use super::field_name::{Role, is, is_for_all, same};
use super::forwarded::may_be_continued;
use super::header_list::HeaderList;
use super::hops::{PSEUDONYM, forwards_left};
use super::message::{Field, Framing, MAX_FIELDS, PROXY_FIELDS, RequestHead, Version};
use super::sink::{FieldSink, HeadSink};
use super::upgrade::offered;

mod response;
mod subrequest;

pub(crate) use response::write_connection;
pub use response::{ClientFraming, ResponseHop, write_response};
pub use subrequest::{Subrequest, copy_fields, has_conditions, write_subrequest};

/// Which headers describe the client to a backend. A disabled header is still removed if an
/// untrusted peer sent it, and forwarded if a trusted peer did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disclosure {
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

impl Disclosure {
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
    pub fn add(&mut self, name: &str) -> bool {
        let mut all = self.by_name().into_iter();
        let found = all.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, told)| *told = true).is_some()
    }

    /// The names of the enabled headers.
    pub fn names(mut self) -> impl Iterator<Item = &'static str> {
        let told = self.by_name().map(|(name, told)| told.then_some(name));
        told.into_iter().flatten()
    }

    fn by_name(&mut self) -> [(&'static str, &mut bool); 7] {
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

impl Default for Disclosure {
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
    pub disclosure: Disclosure,
    /// The cookies to withhold from the backend. `None` forwards all cookies.
    pub hidden_cookies: Option<CookieFilter<'a>>,
    /// The route's header edits.
    pub edits: &'a Edits,
    /// The values for `edits`.
    pub values: Values<'a>,
    /// Headers that filters added. They are written last.
    pub added_fields: &'a HeaderList,
}

/// Writes the head that a backend receives for the client's `head`.
///
/// `Expect` and `Upgrade` are passed on as `head.expects_continue` and `head.upgrade` say: clear
/// them in a copy of the head to keep them back.
pub fn write_request(out: &mut impl HeadSink, head: &RequestHead<'_>, hop: &RequestHop<'_>) {
    let RequestHop { origin, edits, disclosure, .. } = hop;
    out.start_request(head.method, hop.path, hop.query);
    if !edits.write_host(out, hop.values) {
        let host = if head.host.is_empty() { hop.default_host } else { head.host };
        out.add("Host", host.as_bytes());
    }

    let named = named_by_connection(head.fields);
    let (mut has_length, mut takes_trailers, mut has_real_ip) = (false, false, false);
    for (place, field) in head.fields.iter().enumerate() {
        let passes = match Role::of(field.name) {
            Role::EndToEnd | Role::Date => !named.has(place),
            Role::Trailer => head.body == Framing::Chunked,
            Role::ForwardedFor => origin.trusted && !disclosure.forwarded_for,
            Role::ForwardedProto => origin.trusted && !disclosure.forwarded_proto,
            Role::ForwardedHost => origin.trusted && !disclosure.forwarded_host,
            Role::ForwardedPort => origin.trusted && !disclosure.forwarded_port,
            Role::Forwarded => origin.trusted && !disclosure.forwarded,
            Role::Via => !disclosure.via,
            Role::ForwardedOther | Role::ClientCert => origin.trusted,
            Role::RealIp => {
                has_real_ip = true;
                false
            }
            Role::MaxForwards => match forwards_left(head.method, field) {
                Some(left) if !edits.replaces(field.name) => {
                    out.add_number("Max-Forwards", left.saturating_sub(1));
                    false
                }
                _ => !named.has(place),
            },
            Role::ContentLength => {
                has_length = true;
                false
            }
            Role::Te => {
                takes_trailers |=
                    options(field.value).any(|coding| coding.eq_ignore_ascii_case(b"trailers"));
                false
            }
            Role::Host
            | Role::RequestId
            | Role::Connection
            | Role::TransferEncoding
            | Role::Upgrade
            | Role::Expect
            | Role::Alias => false,
            Role::HopByHop => is_proxy_login(field) && !named.has(place),
        };
        if passes && !edits.replaces(field.name) {
            write_field(out, field, hop.hidden_cookies);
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
        // Send only this option, because some backends compare the whole value.
        out.add("Connection", b"Upgrade");
        out.add_with("Upgrade", |out| {
            out.extend_from_slice(first);
            for other in offered(head.fields).skip(1) {
                out.extend_from_slice(b", ");
                out.extend_from_slice(other);
            }
        });
    } else if takes_trailers {
        out.add("Connection", if hop.keep_alive { b"TE" } else { b"TE, close" });
        out.add("TE", b"trailers");
    } else if !hop.keep_alive {
        out.add("Connection", b"close");
    }
    write_disclosure(out, head, hop, has_real_ip);
    edits.write(out, hop.values);
    out.add_all(hop.added_fields.iter());
    out.end_head();
}

/// Writes a field unchanged, except that hidden cookies are removed.
fn write_field(
    out: &mut impl FieldSink,
    field: &Field<'_>,
    hidden_cookies: Option<CookieFilter<'_>>,
) {
    match hidden_cookies.filter(|_| cookie::is_cookies(field)) {
        Some(hidden) => cookie::write_others(out, field, hidden),
        None => out.add(field.name, field.value),
    }
}

/// Writes the headers that describe the client.
fn write_disclosure(
    out: &mut impl FieldSink,
    head: &RequestHead<'_>,
    hop: &RequestHop<'_>,
    has_real_ip: bool,
) {
    let RequestHop { origin, edits, disclosure, .. } = hop;
    let peer = origin.connection.peer;
    let earlier = if origin.trusted { head.fields } else { &[] };
    let host = origin.host.unwrap_or(head.host);

    if disclosure.forwarded_for && !edits.replaces("X-Forwarded-For") {
        out.add_with("X-Forwarded-For", |out| {
            if !continue_list(out, earlier, Role::ForwardedFor) && origin.client != peer {
                // Earlier proxies reported the client only in `Forwarded`.
                encode::address(out, origin.client);
                out.extend_from_slice(b", ");
            }
            encode::address(out, peer);
        });
    }
    if disclosure.forwarded_proto && !edits.replaces("X-Forwarded-Proto") {
        out.add("X-Forwarded-Proto", origin.scheme.as_str().as_bytes());
    }
    if disclosure.forwarded_host && !host.is_empty() && !edits.replaces("X-Forwarded-Host") {
        out.add("X-Forwarded-Host", host.as_bytes());
    }
    if disclosure.forwarded_port && !edits.replaces("X-Forwarded-Port") {
        out.add_number("X-Forwarded-Port", origin.port.into());
    }
    let real_ip = disclosure.real_ip || (origin.trusted && has_real_ip);
    if real_ip && !edits.replaces("X-Real-IP") {
        out.add_with("X-Real-IP", |out| encode::address(out, origin.client));
    }
    if disclosure.forwarded && !edits.replaces("Forwarded") {
        out.add_with("Forwarded", |out| {
            // Applications read the first element. If earlier proxies wrote elements, this one
            // describes one more hop. Otherwise it describes the client.
            let (node, scheme, host) = match continue_list(out, earlier, Role::Forwarded) {
                true => (peer, origin.connection.scheme, head.host),
                false => (origin.client, origin.scheme, host),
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
    if disclosure.via && !edits.replaces("Via") {
        write_via(out, head.fields, head.version);
    }
    if !edits.replaces("X-Request-Id") {
        out.add("X-Request-Id", hop.request_id.as_bytes());
    }
}

fn write_framing(out: &mut impl FieldSink, framing: Framing) {
    match framing {
        Framing::None | Framing::UntilClose => {}
        Framing::Chunked => out.add("Transfer-Encoding", b"chunked"),
        Framing::Length(length) => out.add_number("Content-Length", length),
    }
}

fn write_via(out: &mut impl FieldSink, earlier: &[Field<'_>], version: Version) {
    out.add_with("Via", |out| {
        continue_list(out, earlier, Role::Via);
        out.extend_from_slice(version.number().as_bytes());
        out.push(b' ');
        out.extend_from_slice(PSEUDONYM.as_bytes());
    });
}

/// Writes the values of the `earlier` headers with this role, each followed by a comma. Returns
/// whether there were any.
fn continue_list(out: &mut Vec<u8>, earlier: &[Field<'_>], role: Role) -> bool {
    let start = out.len();
    for field in earlier {
        if !field.value.is_empty()
            && Role::of(field.name) == role
            && (role != Role::Forwarded || may_be_continued(field.value))
        {
            out.extend_from_slice(field.value);
            out.extend_from_slice(b", ");
        }
    }
    out.len() > start
}

/// A bit set of the indexes of the fields that `Connection` lists and may remove.
#[derive(Clone, Copy, Default)]
struct Named(u128);

const _: () = assert!(MAX_FIELDS + PROXY_FIELDS <= 128, "a place is a bit");

impl Named {
    fn has(self, place: usize) -> bool {
        self.0 != 0 && self.0 >> (place % 128) & 1 == 1
    }
}

/// Finds the fields that `Connection` lists. Usually there are none.
fn named_by_connection(fields: &[Field<'_>]) -> Named {
    let mut named = Named::default();
    let connections = fields.iter().filter(|field| is(field.name, "connection"));
    let lists = connections.map(|field| field.value).filter(|value| !names_no_field(value));
    // A head cannot have more fields than this, so a longer list would only waste time.
    for option in lists.flat_map(options).take(MAX_FIELDS) {
        let Ok(name) = std::str::from_utf8(option) else { continue };
        if names_no_field(option) || is_for_all(name) {
            continue;
        }
        for (place, field) in fields.iter().enumerate().take(128) {
            if same(field.name, name) {
                named.0 |= 1 << place;
            }
        }
    }
    named
}

fn names_no_field(option: &[u8]) -> bool {
    [&b"keep-alive"[..], b"close", b"upgrade"]
        .iter()
        .any(|known| option.eq_ignore_ascii_case(known))
}

/// The elements of a list, without whitespace and parameters.
fn options(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',')
        .map(|element| element.split(|byte| *byte == b';').next().unwrap_or_default())
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
}

#[cfg(test)]
mod tests;
