//! What a proxy makes of a head before it passes it on.
//!
//! Fields for the next hop alone go, framing is written anew from what was read of it, and what
//! tells of the client is true: taken over from trusted peers only. Everything else passes as it
//! was written, in its order. Both ways are one walk over the fields, without allocation.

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

/// Which fields tell a backend of the client. What is off is still taken out when an untrusted peer
/// wrote it, and passes when a trusted one did.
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
    /// `X-Real-IP`. One of a trusted peer is replaced by the client's address even when this is
    /// off: many balancers let through what a client wrote there.
    pub real_ip: bool,
    /// `Forwarded` (RFC 7239)
    pub forwarded: bool,
    /// `Via`. Off, because nginx as a backend does not compress for requests that have it. It tells
    /// of proxies and not of the client, so what a peer has written there always passes.
    pub via: bool,
}

impl Disclosure {
    /// None of them.
    pub const NONE: Self = Self {
        forwarded_for: false,
        forwarded_proto: false,
        forwarded_host: false,
        forwarded_port: false,
        real_ip: false,
        forwarded: false,
        via: false,
    };

    /// Adds the field `name`; whether there is such a one.
    pub fn add(&mut self, name: &str) -> bool {
        let mut all = self.by_name().into_iter();
        let found = all.find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, told)| *told = true).is_some()
    }

    /// The names of those that are told.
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

/// What a request goes on with, beside its head.
#[derive(Clone, Copy)]
pub struct RequestHop<'a> {
    /// Where it comes from.
    pub origin: &'a Origin<'a>,
    /// The path to ask for, after a rewrite.
    pub path: &'a str,
    /// What follows the `?`, if there is one.
    pub query: Option<&'a str>,
    /// The `Host` for a request that names none.
    pub default_host: &'a str,
    /// Its id, which the log has as well.
    pub request_id: &'a str,
    /// Whether the backend may get further requests on its connection.
    pub keep_alive: bool,
    /// What is told of the client.
    pub disclosure: Disclosure,
    /// The cookies that are kept from the backend; `None`: all pass.
    pub hidden_cookies: Option<CookieFilter<'a>>,
    /// The route's changes.
    pub edits: &'a Edits,
    /// The values of these.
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
        // Without it, some servers answer 411.
        Framing::None if has_length || matches!(head.method, "POST" | "PUT" | "PATCH") => {
            out.add("Content-Length", b"0");
        }
        body => write_framing(out, body),
    }
    if head.expects_continue {
        out.add("Expect", b"100-continue");
    }
    if let Some(first) = head.upgrade {
        // Nothing but the one option: some backends compare the whole value.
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

/// Writes a field as it came, but for cookies that are hidden.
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

/// Tells the backend of the client.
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

/// The places of fields that `Connection` names, and that it may take away.
#[derive(Clone, Copy, Default)]
struct Named(u128);

const _: () = assert!(MAX_FIELDS + PROXY_FIELDS <= 128, "a place is a bit");

impl Named {
    fn has(self, place: usize) -> bool {
        self.0 != 0 && self.0 >> (place % 128) & 1 == 1
    }
}

/// Finds them. Mostly there is but one `Connection`, which names no field.
fn named_by_connection(fields: &[Field<'_>]) -> Named {
    let mut named = Named::default();
    let connections = fields.iter().filter(|field| is(field.name, "connection"));
    let lists = connections.map(|field| field.value).filter(|value| !names_no_field(value));
    // A head has no more fields than that. Thousands of names would only cost time.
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

/// The elements of a list, without white space and parameters.
fn options(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| *byte == b',')
        .map(|element| element.split(|byte| *byte == b';').next().unwrap_or_default())
        .map(<[u8]>::trim_ascii)
        .filter(|element| !element.is_empty())
}

#[cfg(test)]
mod tests;
