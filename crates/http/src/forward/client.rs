//! Determines the client address, scheme, host and port of a request behind trusted proxies.
//!
//! ```text
//!   client 203.0.113.9 ── https ── proxy 10.0.0.1 ── http ── proxy 10.0.0.2 ── http ── here
//!                       X-Forwarded-For: (forged), 203.0.113.9, 10.0.0.1         peer: 10.0.0.2
//! ```
//!
//! Each proxy appends the address of its peer, so the list is reliable from the right for as long
//! as trusted proxies wrote it. The client is the rightmost untrusted address. If there is no
//! `X-Forwarded-For`, `Forwarded` is used in the same way.

use std::net::{IpAddr, Ipv4Addr};

use tidegate_base::networks::set::NetworkSet;

use crate::headers::forwarded::{self, Element};
use crate::message::field_name::Role;
use crate::message::{Field, RequestHead};

/// The URI scheme of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plaintext.
    Http,
    /// TLS.
    Https,
}

impl Scheme {
    /// `http` or `https`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    /// The port that is implied when a URI has none.
    pub fn default_port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
        }
    }

    /// Also accepts `ws` and `wss`, which some proxies send for WebSocket requests.
    fn parse(text: &str) -> Option<Self> {
        let matches_name = |known: &str| text.eq_ignore_ascii_case(known);
        if matches_name("https") || matches_name("wss") {
            Some(Self::Https)
        } else if matches_name("http") || matches_name("ws") {
            Some(Self::Http)
        } else {
            None
        }
    }
}

/// The properties of the connection that a request arrived on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The peer address, or the source address of the PROXY protocol header if there was one.
    pub peer: IpAddr,
    /// The scheme of the connection.
    pub scheme: Scheme,
    /// The destination port.
    pub port: u16,
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin<'b> {
    /// The connection that the request arrived on.
    pub connection: Connection,
    /// Whether the peer's forwarding headers are trusted.
    pub trusted: bool,
    /// The client address.
    pub client: IpAddr,
    /// `client` comes from `client_ip_header`, which overrides the lists of forwarded addresses.
    pub is_client_from_cdn: bool,
    /// The scheme that the client used.
    pub scheme: Scheme,
    /// The host that the client requested, if a trusted peer reports it in a forwarding header.
    pub host: Option<&'b str>,
    /// The port that the client connected to.
    pub port: u16,
}

impl<'b> Origin<'b> {
    /// Determines the origin of `head`. Forwarding headers are ignored unless the peer is in
    /// `trusted`.
    #[inline]
    pub fn new(connection: Connection, head: &RequestHead<'b>, trusted: &NetworkSet) -> Self {
        let peer = connection.peer.to_canonical();
        let connection = Connection { peer, ..connection };
        let Connection { scheme, port, .. } = connection;
        let direct = Self {
            connection,
            trusted: false,
            client: peer,
            is_client_from_cdn: false,
            scheme,
            host: None,
            port,
        };
        if trusted.contains(peer) { Self::behind_proxy(direct, head, trusted) } else { direct }
    }

    /// Applies the forwarding headers of a trusted peer to the `direct` origin.
    #[inline(never)]
    fn behind_proxy(direct: Self, head: &RequestHead<'b>, trusted: &NetworkSet) -> Self {
        let peer = direct.connection.peer;
        // Never combine the two headers: a proxy that sets one may pass the other on from the
        // client.
        let has_x_forwarded_for =
            elements_from_right(head.fields, Role::ForwardedFor).next().is_some();
        let (client, index, forwarded) = if has_x_forwarded_for {
            find_client_in_x_forwarded_for(peer, head.fields, trusted)
        } else {
            find_client_in_forwarded(peer, head.fields, trusted)
        };
        let header_value = |role| nth_from_right(head.fields, role, index);
        let scheme =
            forwarded.scheme.or_else(|| header_value(Role::ForwardedProto)).and_then(Scheme::parse);
        let host = forwarded
            .host
            .or_else(|| header_value(Role::ForwardedHost))
            .filter(|host| is_host(host));
        let reported_port = header_value(Role::ForwardedPort).and_then(|port| port.parse().ok());
        let port = match (reported_port, scheme) {
            (Some(port), _) if port != 0 => port,
            // Many proxies report the scheme but not the port. This connection's port would then
            // be wrong.
            (_, Some(scheme)) => {
                port_of(host.unwrap_or(head.host)).unwrap_or_else(|| scheme.default_port())
            }
            (_, None) => direct.port,
        };
        Self {
            trusted: true,
            client,
            scheme: scheme.unwrap_or(direct.scheme),
            host,
            port,
            ..direct
        }
    }
}

impl Origin<'_> {
    /// The same origin with another forwarded host.
    pub fn with_host<'h>(&self, host: Option<&'h str>) -> Origin<'h> {
        let Self { connection, trusted, client, is_client_from_cdn, scheme, port, .. } = *self;
        Origin { connection, trusted, client, is_client_from_cdn, scheme, host, port }
    }

    /// Returns this origin as an auth service sees it: without the forwarded host, and with a port
    /// that does not come from that host. Many front proxies pass on a client's `X-Forwarded-Host`,
    /// so the auth service must evaluate only the `Host` that `head` was routed by.
    pub(super) fn as_routed(&self, head: &RequestHead<'_>) -> Origin<'static> {
        let Self { trusted, scheme, .. } = *self;
        let has_forwarded_port =
            elements_from_right(head.fields, Role::ForwardedPort).next().is_some();
        let port = match port_of(head.host) {
            Some(port) if trusted => port,
            // The port came from the forwarded host, so it is discarded with that host.
            _ if !has_forwarded_port && self.host.and_then(port_of) == Some(self.port) => {
                scheme.default_port()
            }
            _ => self.port,
        };
        Origin { port, ..self.with_host(None) }
    }

    /// The part of `X-Forwarded-For` that trusted proxies wrote: the client and the hops after it.
    pub(super) fn verified_hops<'f>(&self, fields: &[Field<'f>]) -> Vec<&'f str> {
        let mut hops = Vec::new();
        if self.client == self.connection.peer || self.is_client_from_cdn {
            return hops;
        }
        for hop in elements_from_right(fields, Role::ForwardedFor) {
            hops.push(hop);
            if parse_address(hop) == Some(self.client) {
                break;
            }
        }
        hops.reverse();
        hops
    }
}

/// Every host that `X-Forwarded-Host` and `Forwarded` name.
pub(crate) fn forwarded_hosts<'b>(fields: &[Field<'b>]) -> impl Iterator<Item = &'b str> {
    let forwarded = forwarded::elements_from_right(fields).filter_map(|element| element?.host);
    elements_from_right(fields, Role::ForwardedHost).chain(forwarded)
}

/// The client address, its index from the right in the lists, and its `Forwarded` element.
type ClientHop<'b> = (IpAddr, usize, Element<'b>);

/// Walks `X-Forwarded-For` from the right, and stops at the first untrusted address. Returns that
/// address (or the last valid one, or `peer`), its index from the right, and an empty element.
fn find_client_in_x_forwarded_for<'b>(
    peer: IpAddr,
    fields: &[Field<'b>],
    trusted: &NetworkSet,
) -> ClientHop<'b> {
    let mut last = (peer, 0, Element::default());
    for (index, element) in elements_from_right(fields, Role::ForwardedFor).enumerate() {
        // Nothing to the left of an invalid element can be trusted.
        let Some(address) = parse_address(element) else { break };
        last = (address, index, Element::default());
        if !trusted.contains(address) {
            break;
        }
    }
    last
}

/// Walks `Forwarded` from the right, and stops at the first untrusted address. Returns that address
/// (or the last valid one, or `peer`), the index 0, and the element that names the address.
fn find_client_in_forwarded<'b>(
    peer: IpAddr,
    fields: &[Field<'b>],
    trusted: &NetworkSet,
) -> ClientHop<'b> {
    let mut last = (peer, 0, Element::default());
    for element in forwarded::elements_from_right(fields).map_while(|element| element) {
        let Some(address) = parse_address(element.node) else { break };
        last = (address, 0, element);
        if !trusted.contains(address) {
            break;
        }
    }
    last
}

/// The non-empty list elements of all fields with `role`, from right to left.
fn elements_from_right<'b>(fields: &[Field<'b>], role: Role) -> impl Iterator<Item = &'b str> {
    let fields = fields.iter().rev().filter(move |field| Role::of(field.name) == role);
    fields
        .flat_map(|field| field.value.rsplit(|byte| *byte == b','))
        .map(|element| std::str::from_utf8(element).unwrap_or("?"))
        .map(|element| element.trim().trim_matches('"'))
        .filter(|element| !element.is_empty())
}

/// The list element at `index` from the right in the headers with `role`, or the leftmost element
/// if the list is shorter. Proxies that append do so to all `X-Forwarded-*` lists, so the client
/// has the same index in each list. Proxies that overwrite leave a single element.
fn nth_from_right<'b>(fields: &[Field<'b>], role: Role, index: usize) -> Option<&'b str> {
    elements_from_right(fields, role).take(index + 1).last()
}

/// Parses an address with optional port, brackets and zone.
pub(super) fn parse_address(text: &str) -> Option<IpAddr> {
    let address = if let Some(rest) = text.strip_prefix('[') {
        let (address, port) = rest.split_once(']')?;
        if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
            return None;
        }
        address
    } else {
        text
    };
    let without_zone = address.split_once('%').map_or(address, |(address, _zone)| address);
    let address = match without_zone.parse::<IpAddr>() {
        Ok(address) => address,
        Err(_) => {
            // The only remaining valid form is an IPv4 address with a port.
            let (address, _) = text.split_once(':').filter(|(_, port)| is_port(port))?;
            address.parse::<Ipv4Addr>().ok()?.into()
        }
    };
    Some(address.to_canonical())
}

/// Whether `text` is a port number or an obfuscated port (RFC 7239, section 6).
fn is_port(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
    };
    text.parse::<u16>().is_ok() || text.strip_prefix('_').is_some_and(is_name)
}

/// Whether `text` is safe as a host with optional port. It is used in redirects, logs and pages.
fn is_host(text: &str) -> bool {
    text.len() <= 255 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~:[]".contains(&b))
}

fn port_of(host: &str) -> Option<u16> {
    let (_, port) = host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'))?;
    port.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Framing, Version};

    /// The origin of a request with these headers that `peer` sent in plaintext to port 8080.
    /// `10.0.0.0/8` and `fd00::/8` are trusted.
    fn origin(peer: &str, fields: &[(&'static str, &'static str)]) -> Origin<'static> {
        let fields: Vec<_> =
            fields.iter().map(|(name, value)| Field { name, value: value.as_bytes() }).collect();
        let head = RequestHead {
            method: "GET",
            path: "/",
            query: None,
            host: "a.example",
            version: Version::Http11,
            fields: fields.leak(),
            body: Framing::None,
            keep_alive: true,
            expects_continue: false,
            upgrade: None,
            is_grpc: false,
            length: 100,
        };
        let trusted = ["10.0.0.0/8", "fd00::/8"].map(|network| network.parse().unwrap());
        let peer = peer.parse().unwrap();
        Origin::new(
            Connection { peer, scheme: Scheme::Http, port: 8080 },
            &head,
            &Vec::<ipnet::IpNet>::from_iter(trusted).into(),
        )
    }

    /// The client address that is derived when a trusted proxy sends this `X-Forwarded-For` list.
    fn client(list: &'static str) -> String {
        origin("10.0.0.1", &[("X-Forwarded-For", list)]).client.to_string()
    }

    #[test]
    fn ignores_forwarding_headers_from_untrusted_peer() {
        let origin = origin(
            "203.0.113.9",
            &[
                ("X-Forwarded-For", "10.0.0.7"),
                ("X-Forwarded-Proto", "https"),
                ("X-Forwarded-Host", "evil.example"),
                ("X-Forwarded-Port", "443"),
            ],
        );
        assert_eq!(origin.client.to_string(), "203.0.113.9");
        assert_eq!((origin.trusted, origin.scheme), (false, Scheme::Http));
        assert_eq!((origin.host, origin.port), (None, 8080));
    }

    #[test]
    fn client_is_rightmost_untrusted_address() {
        assert_eq!(client("198.51.100.1, 203.0.113.9"), "203.0.113.9");
        assert_eq!(client("198.51.100.1, 203.0.113.9, 10.0.0.2,10.0.0.3"), "203.0.113.9");
        assert_eq!(client("10.0.0.4, 10.0.0.2, 10.0.0.3"), "10.0.0.4");
        assert_eq!(client(""), "10.0.0.1");
    }

    #[test]
    fn repeated_headers_form_one_list() {
        let fields = [("X-Forwarded-For", "203.0.113.9"), ("x-forwarded-for", "10.0.0.2")];
        assert_eq!(origin("10.0.0.1", &fields).client.to_string(), "203.0.113.9");
        let fields = [("X-Forwarded-For", "198.51.100.1"), ("X-Forwarded-For", "203.0.113.9")];
        assert_eq!(origin("10.0.0.1", &fields).client.to_string(), "203.0.113.9");
    }

    #[test]
    fn parses_all_address_notations() {
        for (text, address) in [
            ("203.0.113.9:4711", "203.0.113.9"),
            ("2001:db8::9", "2001:db8::9"),
            ("2001:db8:85a3:8d3:1319:8a2e:370:9c82", "2001:db8:85a3:8d3:1319:8a2e:370:9c82"),
            ("[2001:db8::9]", "2001:db8::9"),
            ("[2001:db8::9]:4711", "2001:db8::9"),
            ("\"[2001:db8::9]:4711\"", "2001:db8::9"),
            ("203.0.113.9:_port.1-a", "203.0.113.9"),
            ("[2001:db8::9]:_p", "2001:db8::9"),
            ("fe80::1%eth0", "fe80::1"),
            ("::ffff:203.0.113.9", "203.0.113.9"),
            ("203.0.113.9, ", "203.0.113.9"),
        ] {
            assert_eq!(client(text), address, "{text}");
        }
        // An IPv4-mapped address is trusted like the IPv4 address.
        assert_eq!(client("203.0.113.9, ::ffff:10.0.0.2"), "203.0.113.9");
        assert!(origin("::ffff:10.0.0.1", &[]).trusted);
    }

    #[test]
    fn invalid_element_stops_at_last_valid_address() {
        for garbage in [
            "unknown",
            "_hidden",
            "1.2.3",
            "1.2.3.4:x",
            "1.2.3.4:_",
            "[::1",
            "[::1]x",
            "[::1]:x",
            "ä",
        ] {
            let list = format!("203.0.113.9, {garbage}, 10.0.0.2").leak();
            assert_eq!(client(list), "10.0.0.2", "{garbage}");
            assert_eq!(client(format!("203.0.113.9, {garbage}").leak()), "10.0.0.1", "{garbage}");
        }
    }

    #[test]
    fn trusted_peer_sets_scheme_host_and_port() {
        let origin = origin(
            "10.0.0.1",
            &[
                ("X-Forwarded-For", "203.0.113.9"),
                ("X-Forwarded-Proto", "HTTPS"),
                ("X-Forwarded-Host", "shop.example:8443"),
            ],
        );
        assert_eq!((origin.scheme, origin.host), (Scheme::Https, Some("shop.example:8443")));
        assert_eq!(origin.port, 8443);
    }

    #[test]
    fn forwarded_scheme_implies_default_port() {
        let port = |fields: &[_]| origin("10.0.0.1", fields).port;
        assert_eq!(port(&[("X-Forwarded-Proto", "https")]), 443);
        assert_eq!(port(&[("X-Forwarded-Proto", "https"), ("X-Forwarded-Port", "8443")]), 8443);
        assert_eq!(port(&[("X-Forwarded-Proto", "https"), ("X-Forwarded-Host", "[::1]")]), 443);
        assert_eq!(port(&[("X-Forwarded-Port", "0")]), 8080);
        assert_eq!(port(&[]), 8080);
    }

    /// The scheme comes from the `X-Forwarded-Proto` element that has the same position, counted from
    /// the right, as the client has in `X-Forwarded-For`.
    #[test]
    fn uses_scheme_at_client_index() {
        let scheme = |list, schemes| {
            let fields = [("X-Forwarded-For", list), ("X-Forwarded-Proto", schemes)];
            origin("10.0.0.1", &fields).scheme
        };
        assert_eq!(scheme("203.0.113.9, 10.0.0.2", "https, http"), Scheme::Https);
        assert_eq!(scheme("203.0.113.9, 10.0.0.2", "https"), Scheme::Https);
        // Here the client wrote the left element.
        assert_eq!(scheme("10.9.9.9, 203.0.113.9", "https, http"), Scheme::Http);
        assert_eq!(scheme("203.0.113.9", "wss"), Scheme::Https);
        assert_eq!(scheme("203.0.113.9", "gopher"), Scheme::Http);
    }

    #[test]
    fn falls_back_to_forwarded_without_x_forwarded_for() {
        let list = "for=198.51.100.1, for=\"203.0.113.9:47\";proto=https;host=a.example:8443, \
                    for=10.0.0.2;proto=http;host=inner";
        let resolved = origin("10.0.0.1", &[("Forwarded", list)]);
        assert_eq!(
            (resolved.client.to_string(), resolved.scheme),
            ("203.0.113.9".into(), Scheme::Https)
        );
        assert_eq!((resolved.host, resolved.port), (Some("a.example:8443"), 8443));
        for (list, client) in [
            ("for=\"[2001:db8::9]\"", "2001:db8::9"),
            ("for=\"203.0.113.9:_a7\"", "203.0.113.9"),
            ("for=203.0.113.9, for=unknown", "10.0.0.1"),
            ("for=203.0.113.9, for=_hidden, for=10.0.0.2", "10.0.0.2"),
            ("for=\"x, for=203.0.113.9, for=10.0.0.2", "203.0.113.9"),
            ("proto=https", "10.0.0.1"),
        ] {
            let resolved = origin("10.0.0.1", &[("Forwarded", list)]);
            assert_eq!(resolved.client.to_string(), client, "{list}");
        }
        let both = [("Forwarded", "for=198.51.100.1"), ("X-Forwarded-For", "203.0.113.9")];
        assert_eq!(origin("10.0.0.1", &both).client.to_string(), "203.0.113.9");
        let untrusted = origin("203.0.113.9", &[("Forwarded", "for=10.0.0.7;proto=https")]);
        assert_eq!((untrusted.client, untrusted.scheme), (untrusted.connection.peer, Scheme::Http));
    }

    #[test]
    fn ignores_invalid_forwarded_host() {
        for host in ["a b", "a/b", "a@b", "<a>", "a\"b"] {
            assert_eq!(origin("10.0.0.1", &[("X-Forwarded-Host", host)]).host, None, "{host}");
        }
    }
}
