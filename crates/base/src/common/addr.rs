//! Socket addresses typed by role, so that a client address cannot be passed as a backend address,
//! and [`Endpoint`], an unresolved `host:port`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use super::backend::library_unix_names;

macro_rules! role {
    ($(#[$doc:meta])* $name:ident $(, displayed_as $alias:path)?) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(pub SocketAddr);

        impl $name {
            /// Returns the IP address, with IPv4-mapped IPv6 converted to IPv4.
            pub fn ip(self) -> IpAddr {
                self.0.ip().to_canonical()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $(if let Some(alias) = $alias(self.0) {
                    return f.pad(&alias);
                })?
                // Rebuild only mapped addresses, because rebuilding would drop an IPv6 scope ID.
                match self.ip() == self.0.ip() {
                    true => self.0.fmt(f),
                    false => SocketAddr::new(self.ip(), self.0.port()).fmt(f),
                }
            }
        }
    };
}

role!(
    /// The address of a client.
    ClientAddr
);
role!(
    /// The address that a rule listens on.
    ListenAddr
);
role!(
    /// The resolved address of a backend. A Unix socket has a stand-in address with port 0, and is
    /// displayed as `unix:PATH`.
    BackendAddr,
    displayed_as library_unix_names::name_of
);
role!(
    /// A node's gossip address (UDP).
    GossipAddr
);

impl ListenAddr {
    /// Whether a listener on this address accepts connections to `ip`: `0.0.0.0` covers all IPv4,
    /// `[::]` covers both families.
    pub fn covers(self, ip: IpAddr) -> bool {
        let bound = self.0.ip();
        bound == ip || (bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4()))
    }

    /// Whether both listeners could accept the same connection. Port 0 is assigned by the kernel
    /// and never overlaps.
    pub fn overlaps(self, other: ListenAddr) -> bool {
        let (first, second) = (self.0, other.0);
        first.port() == second.port()
            && first.port() != 0
            && (self.covers(second.ip()) || other.covers(first.ip()))
    }
}

/// The host part of an [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Host {
    /// An IP address.
    Ip(IpAddr),
    /// A DNS name, which is resolved periodically.
    Name(Arc<str>),
}

/// An unresolved `host:port`, such as `10.0.0.1:80`, `[::1]:80` or `app.internal:8082`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Endpoint {
    /// An IP address or DNS name.
    pub host: Host,
    /// The port. It is never 0 for a TCP backend or a peer.
    pub port: u16,
}

/// An error in parsing an [`Endpoint`]. The message includes a hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The `:port` suffix is missing.
    #[error("`{0}` has no port; write `host:port`, for example `10.0.0.1:8080`")]
    NoPort(String),
    /// The port is not a number from 0 to 65535.
    #[error("{}", url_hint(.0).unwrap_or_else(|| format!("`{}` has a port that is not a number from 0 to 65535", .0)))]
    BadPort(String),
    /// The host is neither an IP address nor a DNS name.
    #[error("{}", url_hint(.0).unwrap_or_else(|| format!("`{}` is neither an IP address nor a DNS name; write IPv6 addresses as `[::1]:8080`", .0)))]
    BadHost(String),
}

/// If `text` is a URL, returns a message that suggests the equivalent endpoint.
fn url_hint(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let host = rest.split(['/', '?', '#']).next().filter(|host| !host.is_empty())?;
    let (scheme, host) = (scheme.to_ascii_lowercase(), host.rsplit('@').next()?);
    let port = if ["https", "wss", "grpcs"].contains(&&*scheme) { 443 } else { 80 };
    let suggested = match host.parse::<Endpoint>() {
        Ok(suggested) => suggested,
        Err(_) => format!("{host}:{port}").parse().ok()?,
    };
    Some(format!("`{text}` is a URL; write `{suggested}`"))
}

impl Endpoint {
    /// Returns the socket address if the host is an IP address.
    pub fn literal(&self) -> Option<SocketAddr> {
        match self.host {
            Host::Ip(ip) => Some(SocketAddr::new(ip, self.port)),
            Host::Name(_) => None,
        }
    }

    /// Returns the name with its prefix, such as `unix:/run/app.sock`, if this is a Unix socket, an
    /// SRV name or a service. These are stored with port 0 and a colon in the host name.
    pub(super) fn prefixed_name(&self) -> Option<&str> {
        match &self.host {
            Host::Name(name) if self.port == 0 && name.contains(':') => Some(name),
            _ => None,
        }
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(addr: SocketAddr) -> Self {
        Endpoint { host: Host::Ip(addr.ip()), port: addr.port() }
    }
}

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(addr) = text.parse::<SocketAddr>() {
            return Ok(addr.into());
        }
        // The error is printed, and `text` may be a URL with a password.
        let redacted = || super::redact::redact(text).into_owned();
        let (host, port) =
            text.rsplit_once(':').ok_or_else(|| EndpointError::NoPort(redacted()))?;
        if port.is_empty() {
            return Err(EndpointError::NoPort(redacted()));
        }
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(EndpointError::BadPort(redacted()));
        }
        let port = port.parse().map_err(|_| EndpointError::BadPort(redacted()))?;
        if !is_dns_name(host) {
            return Err(EndpointError::BadHost(redacted()));
        }
        Ok(Endpoint { host: Host::Name(host.to_ascii_lowercase().into()), port })
    }
}

/// Whether `host` is an RFC 1123 hostname. Underscores are allowed for Docker Compose and SRV
/// names. A host of only digits and dots is rejected as a mistyped IP address.
pub(super) fn is_dns_name(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    !host.is_empty()
        && host.len() <= 253
        && !host.bytes().all(|b| b.is_ascii_digit() || b == b'.')
        && host.split('.').all(|label| {
            !label.is_empty()
                && label.len() <= 63
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        })
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Ip(ip) => SocketAddr::new(*ip, self.port).fmt(f),
            Host::Name(name) if self.prefixed_name().is_some() => f.write_str(name),
            Host::Name(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_address_displays_as_ipv4() {
        let display = |text: &str| ClientAddr(text.parse().unwrap()).to_string();
        assert_eq!(display("[::ffff:192.0.2.1]:80"), "192.0.2.1:80");
        assert_eq!(display("[fe80::1%2]:80"), "[fe80::1%2]:80");
    }

    #[test]
    fn errors_omit_url_passwords() {
        for text in ["https://app:opensesame@db", "app:opensesame@db:1", "pg://a:opensesame@db:1/a"]
        {
            let error = text.parse::<Endpoint>().unwrap_err().to_string();
            assert!(error.contains("***@db") && !error.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn endpoint_round_trips() {
        for text in ["10.0.0.1:80", "[::1]:80", "app.internal:8082", "node_1:9090"] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn invalid_endpoints_report_the_cause() {
        assert!(matches!("10.0.0.1".parse::<Endpoint>(), Err(EndpointError::NoPort(_))));
        assert!(matches!("a:".parse::<Endpoint>(), Err(EndpointError::NoPort(_))));
        assert!(matches!("a:70000".parse::<Endpoint>(), Err(EndpointError::BadPort(_))));
        assert!(matches!("a:+80".parse::<Endpoint>(), Err(EndpointError::BadPort(_))));
        for text in ["300.1.1.1:80", "::1:80", "-a:80", "a..b:80", ":80", "a b:80"] {
            assert!(matches!(text.parse::<Endpoint>(), Err(EndpointError::BadHost(_))), "{text}");
        }
    }

    #[test]
    fn url_error_suggests_an_endpoint() {
        for (url, suggested) in [
            ("http://10.0.0.1:8080", "10.0.0.1:8080"),
            ("http://10.0.0.1:8080/a?b", "10.0.0.1:8080"),
            ("https://app.internal", "app.internal:443"),
            ("tcp://app/", "app:80"),
        ] {
            let error = url.parse::<Endpoint>().unwrap_err().to_string();
            assert!(error.ends_with(&format!("is a URL; write `{suggested}`")), "{error}");
        }
    }

    #[test]
    fn wildcard_listener_overlaps_covered_addresses() {
        let overlaps = |a: &str, b: &str| {
            let [a, b] = [a, b].map(|text| ListenAddr(text.parse().unwrap()));
            assert_eq!(a.overlaps(b), b.overlaps(a));
            a.overlaps(b)
        };
        assert!(overlaps("0.0.0.0:80", "10.0.0.1:80") && overlaps("[::]:80", "10.0.0.1:80"));
        assert!(overlaps("10.0.0.1:80", "10.0.0.1:80") && overlaps("[::]:80", "0.0.0.0:80"));
        assert!(!overlaps("0.0.0.0:80", "10.0.0.1:81") && !overlaps("0.0.0.0:80", "[::1]:80"));
        assert!(!overlaps("0.0.0.0:0", "10.0.0.1:0"));
    }

    #[test]
    fn mapped_address_converts_to_ipv4() {
        let addr = ClientAddr("[::ffff:10.0.0.1]:5".parse().unwrap());
        assert_eq!(addr.ip(), "10.0.0.1".parse::<IpAddr>().unwrap());
    }
}
