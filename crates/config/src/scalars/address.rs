//! Listen addresses, backend addresses and networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use tidegate_base::common::backend::backend_name::BackendNameError;
use tidegate_base::common::{Endpoint, EndpointError, Host};

use super::{ConfigScalar, matches_keyword};
use crate::error::{Problem, quote};

/// The port that hints suggest for rules and backends.
pub(super) const EXAMPLE_PORT: u16 = 8080;

impl ConfigScalar for SocketAddr {
    /// `0.0.0.0:8080`, `[::]:8080`, `:8080` or `8080` (all IPv4), `localhost:8080`; port 0 lets the
    /// system choose.
    fn parse(text: &str) -> Result<Self, Problem> {
        parse_listen_address(text, EXAMPLE_PORT)
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}

impl ConfigScalar for Endpoint {
    /// Parses an address to connect to, such as `10.0.0.1:80`, `[::1]:80` or `app.internal:8082`.
    /// Port 0 and wildcard addresses are rejected.
    fn parse(text: &str) -> Result<Self, Problem> {
        parse_endpoint(text, EXAMPLE_PORT)
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}

/// Parses a listen address. Hints suggest `example_port`.
pub(crate) fn parse_listen_address(text: &str, example_port: u16) -> Result<SocketAddr, Problem> {
    if let Ok(addr) = text.parse() {
        return Ok(addr);
    }
    let port = |port: &str| port.parse::<u16>().ok();
    let shorthand = match text.rsplit_once(':') {
        None => port(text).map(|port| (Ipv4Addr::UNSPECIFIED, port)),
        Some(("" | "*", port_text)) => port(port_text).map(|port| (Ipv4Addr::UNSPECIFIED, port)),
        Some((host, port_text)) if host.eq_ignore_ascii_case("localhost") => {
            port(port_text).map(|port| (Ipv4Addr::LOCALHOST, port))
        }
        _ => None,
    };
    if let Some(addr) = shorthand {
        return Ok(addr.into());
    }
    let message = format!("{} is not a valid listen address", quote(text));
    let hint = match (parse_unbracketed_ipv6(text), text.parse::<IpAddr>()) {
        (Some(address), _) => format!("write `{address}` in quotes"),
        (None, Ok(ip)) => format!("add a port: `{}`", SocketAddr::new(ip, example_port)),
        _ if text.contains(' ') => {
            "write only the address and port, without options; `tls:` enables TLS".to_owned()
        }
        _ => format!(
            "write an IP address and a port: `0.0.0.0:{example_port}` or `[::]:{example_port}`"
        ),
    };
    Err(Problem::new(message, hint))
}

/// Parses an address to connect to. Hints suggest `example_port`.
pub(crate) fn parse_endpoint(text: &str, example_port: u16) -> Result<Endpoint, Problem> {
    let port_hint = "write a port from 1 to 65535";
    if let Some(address) = parse_unbracketed_ipv6(text) {
        // The address may be wrong for a second reason, such as `[::]:80`.
        Endpoint::parse(&address.to_string())?;
        let message = format!("{} is an IPv6 address without brackets", quote(text));
        return Err(Problem::new(message, format!("write `{address}` in quotes")));
    }
    let endpoint = text.parse::<Endpoint>().map_err(|error| match error {
        EndpointError::NoPort(_) => Problem::new(
            format!("{} has no port", quote(text)),
            format!("write `host:port`, for example `10.0.0.1:{example_port}`"),
        ),
        EndpointError::BadPort(_) => {
            Problem::new(format!("{} has an invalid port", quote(text)), port_hint)
        }
        EndpointError::BadHost(_) => Problem::new(
            format!("{} has neither an IP address nor a DNS name", quote(text)),
            format!("write `host:port`; IPv6 is written `[::1]:{example_port}`"),
        ),
    })?;
    if endpoint.port == 0 {
        let message = format!("{} has port 0, which cannot be connected to", quote(text));
        return Err(Problem::new(message, port_hint));
    }
    if let Host::Ip(ip) = endpoint.host
        && ip.is_unspecified()
    {
        let message =
            format!("{} is a wildcard address, which cannot be connected to", quote(text));
        return Err(Problem::new(
            message,
            format!("write `127.0.0.1:{}` for this host", endpoint.port),
        ));
    }
    Ok(endpoint)
}

/// A backend in any form: `host:port`, `unix:PATH` or `srv:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackendName(pub(crate) Endpoint);

impl ConfigScalar for BackendName {
    fn parse(text: &str) -> Result<Self, Problem> {
        parse_prefixed(text).unwrap_or_else(|| Endpoint::parse(text)).map(BackendName)
    }

    fn canonical(&self) -> String {
        self.0.canonical()
    }
}

/// The name of SRV records, without the `srv:` prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SrvName(pub(crate) Endpoint);

impl ConfigScalar for SrvName {
    fn parse(text: &str) -> Result<Self, Problem> {
        Endpoint::srv(text).map(SrvName).map_err(|error| name_problem(text, error))
    }

    fn canonical(&self) -> String {
        self.0.srv_name().unwrap_or_default().to_owned()
    }
}

/// A backend address, with the TLS setting implied by its URL scheme.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackendAddress {
    pub(crate) endpoint: Endpoint,
    /// `Some(true)` for `https://` and `Some(false)` for `http://`.
    pub(crate) tls: Option<bool>,
}

impl ConfigScalar for BackendAddress {
    /// Parses a [`BackendName`], or a `tcp://`, `http://` or `https://` URL without a path.
    fn parse(text: &str) -> Result<Self, Problem> {
        if let Some(endpoint) = parse_prefixed(text) {
            return Ok(BackendAddress { endpoint: endpoint?, tls: None });
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            let endpoint = Endpoint::parse(text).map_err(|error| with_server_hint(text, error))?;
            return Ok(BackendAddress { endpoint, tls: None });
        };
        let (tls, port) = match scheme.to_ascii_lowercase().as_str() {
            "tcp" => (None, None),
            "http" => (Some(false), Some(80)),
            "https" => (Some(true), Some(443)),
            _ => {
                let message = format!("{} has an unsupported scheme", quote(text));
                // Keep the encryption that the scheme asks for.
                let uses_tls =
                    ["grpcs", "wss", "tls", "ssl"].iter().any(|s| matches_keyword(scheme, s));
                let prefix = if uses_tls { "https://" } else { "" };
                let address = rest.split(['/', '?', '#']).next().unwrap_or(rest);
                return Err(Problem::new(message, backend_hint(&format!("{prefix}{address}"))));
            }
        };
        if let Some((address, _)) = rest.split_once(['/', '?', '#']) {
            let message =
                format!("{} has a path, which a backend address cannot have", quote(text));
            let hint = backend_hint(&format!("{scheme}://{address}"));
            let hint = format!("{hint}; use `rewrite_prefix` to change request paths");
            return Err(Problem::new(message, hint));
        }
        // The colons inside a bracketed IPv6 address do not introduce a port.
        let lacks_port = rest.ends_with(']') || !rest.contains(':');
        let endpoint = match port {
            Some(port) if lacks_port => Endpoint::parse(&format!("{rest}:{port}"))?,
            _ => Endpoint::parse(rest)?,
        };
        Ok(BackendAddress { endpoint, tls })
    }

    /// Omits the scheme. Only explicit TLS settings contribute to the digest.
    fn canonical(&self) -> String {
        self.endpoint.canonical()
    }
}

/// The hint for `text` if other proxies use it to mean every address, as in `deny all`.
pub(crate) fn all_networks_hint(text: &str) -> Option<&'static str> {
    let means_all = ["all", "any", "*"].iter().any(|word| text.eq_ignore_ascii_case(word));
    means_all.then_some(
        "for every address, write `[0.0.0.0/0, \"::/0\"]`; an allow list already denies all other \
         clients",
    )
}

impl ConfigScalar for IpNet {
    /// `10.0.0.0/8`, `2001:db8::/32`, or one address.
    fn parse(text: &str) -> Result<Self, Problem> {
        let net = match text.parse::<IpNet>() {
            Ok(net) => Some(net.trunc()),
            Err(_) => text.parse::<IpAddr>().ok().map(|ip| IpNet::from(ip.to_canonical())),
        };
        net.ok_or_else(|| {
            let hint = all_networks_hint(text)
                .unwrap_or("write an address and a prefix length: `10.0.0.0/8`, `2001:db8::/32`");
            Problem::new(format!("{} is not a network", quote(text)), hint)
        })
    }

    fn canonical(&self) -> String {
        self.to_string()
    }
}

/// Adapts the hint if the invalid backend `text` looks like another proxy's `server` line, or like
/// the name of an upstream.
fn with_server_hint(text: &str, mut problem: Problem) -> Problem {
    if text.contains(' ') {
        problem.hint = "write `{ name: app1, address: \"10.0.0.1:8080\", weight: 3 }`".to_owned();
    } else if text.starts_with(char::is_alphabetic) && !text.contains(':') {
        problem.hint += "; to use an upstream, replace `backends:` with `upstream: NAME`";
    }
    problem
}

/// Parses `unix:PATH` or `srv:NAME`, and rejects other proxies' spellings of a socket path with a
/// hint. Returns `None` for any other text.
fn parse_prefixed(text: &str) -> Option<Result<Endpoint, Problem>> {
    if let Some(parsed) = Endpoint::parse_prefixed(text) {
        return Some(parsed.map_err(|error| name_problem(text, error)));
    }
    // nginx, HAProxy, Caddy, and HAProxy's short form.
    let prefixes = ["http://unix:", "unix@", "unix/", ""];
    let mut paths = prefixes.iter().filter_map(|prefix| text.strip_prefix(prefix));
    let path = paths.find(|path| path.starts_with('/'))?;
    let socket = Endpoint::unix(path.split(':').next()?).ok()?;
    let message = format!("{} is not how a Unix socket is written", quote(text));
    Some(Err(Problem::new(message, format!("write `{socket}`"))))
}

fn name_problem(text: &str, error: BackendNameError) -> Problem {
    Problem::new(format!("{} {error}", quote(text)), error.hint())
}

/// Reads `::1:8080` as `[::1]:8080`.
fn parse_unbracketed_ipv6(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.rsplit_once(':')?;
    Some((ip.parse::<Ipv6Addr>().ok()?, port.parse::<u16>().ok()?).into())
}

/// Suggests `address` if it is a valid backend, and the general form otherwise.
fn backend_hint(address: &str) -> String {
    match BackendAddress::parse(address) {
        Ok(_) => format!("write `{address}`"),
        Err(_) => "write a host and a TCP port, for example `10.0.0.1:8080`".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_accepts_bare_port() {
        let addr = |text| SocketAddr::read(text).unwrap().to_string();
        for port in [":8080", "*:8080", "8080"] {
            assert_eq!(addr(port), "0.0.0.0:8080", "{port}");
        }
        assert_eq!(addr("localhost:80"), "127.0.0.1:80");
        let hint = |text| SocketAddr::read(text).unwrap_err().hint;
        assert!(hint("::1").contains("`[::1]:8080`"));
        for invalid in ["", ":", ":x", "app:80", "70000", "::8080:"] {
            assert!(SocketAddr::read(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn backend_address_accepts_url_without_path() {
        let read = |text| BackendAddress::read(text).map(|a| (a.endpoint.to_string(), a.tls));
        assert_eq!(read("tcp://a:1"), Ok(("a:1".to_owned(), None)));
        assert_eq!(read("http://a"), Ok(("a:80".to_owned(), Some(false))));
        assert_eq!(read("HTTPS://[::1]"), Ok(("[::1]:443".to_owned(), Some(true))));
        assert!(read("http://a:1/").unwrap_err().hint.contains("`http://a:1`"));
        for invalid in ["tcp://a", "udp://a:1", "http://", "http://a:0", "://a:1"] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn endpoint_rejects_unconnectable_addresses() {
        assert!(Endpoint::read("a.internal:80").is_ok());
        for invalid in ["127.0.0.1:0", "0.0.0.0:80", "[::]:80", "127.0.0.1", "a b:1", ":80"] {
            assert!(Endpoint::read(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn network_drops_host_bits_and_accepts_single_address() {
        assert_eq!(IpNet::read("10.1.2.3/8").unwrap().to_string(), "10.0.0.0/8");
        assert_eq!(IpNet::read("10.1.2.3").unwrap().to_string(), "10.1.2.3/32");
        assert!(IpNet::read("10.0.0.0/33").is_err());
    }
}
