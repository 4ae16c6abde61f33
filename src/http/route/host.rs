//! The host of a route, and of a request.

use std::fmt;
use std::io::Write;
use std::net::Ipv6Addr;

/// The longest name that a host can have (RFC 1035).
pub(super) const MAX_HOST: usize = 253;

/// The host that a route is for: `example.com`, `*.example.com`, `[::1]`, each also with a port.
///
/// Case and a dot at the end mean nothing, in a route as in a request. `*.` stands for one label or
/// more, as for nginx, Envoy and the Gateway API, and not for none: `example.com` is a host of its
/// own. Without a port, every port is meant: balancers are often reached through a mapped one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPattern {
    /// In lower case, without the dot at the end; of a wildcard what stands behind `*.`.
    pub(super) name: String,
    pub(super) wildcard: bool,
    pub(super) port: Option<u16>,
}

/// Why a text names no host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostFault {
    /// `https://example.com`, `example.com/api`.
    #[error("`{0}` is not just a host: omit the scheme, and put the path in `path_prefix`")]
    Url(String),
    /// `*`, `api.*`, `*api.example.com`.
    #[error("`{0}`: `*` can only replace whole labels at the start, as in `*.example.com`")]
    Star(String),
    /// `example.com:http`.
    #[error("`{0}` has an invalid port: use a number from 1 to 65535")]
    Port(String),
    /// `bücher.example`, which no browser sends.
    #[error("`{0}` is not ASCII: write the name as browsers send it, in the form `xn--…`")]
    NotAscii(String),
    /// An empty label, or what no name has in it.
    #[error("`{0}` is not a valid host name")]
    Name(String),
}

impl HostPattern {
    /// Reads `host` of a route.
    ///
    /// # Errors
    /// No request could have this host.
    pub fn parse(text: &str) -> Result<Self, HostFault> {
        let written = || text.to_owned();
        if text.contains('/') {
            return Err(HostFault::Url(written()));
        }
        if let Ok(address) = text.parse::<Ipv6Addr>() {
            return Ok(HostPattern { name: format!("[{address}]"), wildcard: false, port: None });
        }
        let (name, port) = split_port(text);
        let port = match port.map(str::parse) {
            None => None,
            Some(Ok(port)) if port != 0 => Some(port),
            Some(_) => return Err(HostFault::Port(written())),
        };
        let (name, wildcard) = name.strip_prefix("*.").map_or((name, false), |name| (name, true));
        let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
        if name.contains('*') {
            return Err(HostFault::Star(written()));
        }
        if !name.is_ascii() {
            return Err(HostFault::NotAscii(written()));
        }
        let known = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(known);
        let name = match address(&name) {
            Some(address) if !wildcard => format!("[{address}]"),
            None if name.len() <= MAX_HOST && name.split('.').all(is_label) => name,
            _ => return Err(HostFault::Name(written())),
        };
        Ok(HostPattern { name, wildcard, port })
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.wildcard { "*." } else { "" })?;
        f.write_str(&self.name)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// The host of a request, spelled as a pattern is.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestHost<'h> {
    pub(super) name: &'h str,
    /// 0: one that no pattern has.
    port: Option<u16>,
}

impl<'h> RequestHost<'h> {
    /// `None`: there is none, or it is longer than any name.
    pub(super) fn read(host: &'h str, buffer: &'h mut [u8; MAX_HOST]) -> Option<Self> {
        let (name, port) = split_port(host);
        let port = port.filter(|port| !port.is_empty()).map(|port| port.parse().unwrap_or(0));
        let name = name.strip_suffix('.').unwrap_or(name);
        if name.is_empty() || name.len() > MAX_HOST {
            return None;
        }
        if !name.starts_with('[') && !name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Some(RequestHost { name, port });
        }
        let mut rest = &mut buffer[..];
        match address(name) {
            Some(address) => write!(rest, "[{address}]"),
            None => rest.write_all(name.as_bytes()),
        }
        .ok()?;
        let length = MAX_HOST - rest.len();
        buffer[..length].make_ascii_lowercase();
        let name = std::str::from_utf8(&buffer[..length]).ok()?;
        Some(RequestHost { name, port })
    }

    /// What stands behind each dot, the longest first.
    pub(super) fn parents(self) -> impl Iterator<Item = &'h str> {
        self.name.match_indices('.').map(move |(dot, _)| &self.name[dot + 1..])
    }

    /// A client leaves out the port that its scheme implies, so that 80 and 443 are also meant
    /// where there is none.
    pub(super) fn has_port(self, pattern: Option<u16>) -> bool {
        match (pattern, self.port) {
            (None, _) => true,
            (Some(port), None) => matches!(port, 80 | 443),
            (port, own) => port == own,
        }
    }
}

/// Parts host and port; the colons of an IPv6 address belong to it.
pub(in super::super) fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, Some(port)),
        _ => (host, None),
    }
}

fn address(name: &str) -> Option<Ipv6Addr> {
    name.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}
