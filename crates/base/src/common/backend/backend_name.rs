//! Backends that are not a `host:port`: Unix sockets (`unix:/run/app.sock`), SRV names
//! (`srv:_web._tcp.example.com`) and services (`consul:web`).
//!
//! Each is an [`Endpoint`] with port 0 whose host name is the whole text, including the prefix. A
//! DNS name cannot contain a colon, and `Endpoint::from_str` never returns these forms, so they
//! appear only where a backend is parsed with the functions here.

use super::backend_socket::BackendSocket;
use super::service::{Service, ServiceError};
use crate::common::addr::{Endpoint, EndpointError, Host, is_dns_name};
use crate::common::hex::{hex, parse_hex};

const UNIX_PREFIX: &str = "unix:";
const SRV_PREFIX: &str = "srv:";
/// The size of `sun_path`, without the terminating NUL.
const MAX_PATH_LEN: usize = 107;
/// The domain under which [`Endpoint::to_wire`] encodes a path. It never resolves (RFC 6761).
const WIRE_DOMAIN: &str = ".unix.invalid";
const KUBERNETES_WIRE_DOMAIN: &str = ".kubernetes.invalid";
const CONSUL_WIRE_DOMAIN: &str = ".consul.invalid";
/// The number of path bytes that fit into one DNS label as hex digits.
const BYTES_PER_LABEL: usize = 31;

/// An invalid socket path, SRV name or service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendNameError {
    /// The path is relative, names a directory or is in the abstract namespace.
    #[error("is not the absolute path of a socket file")]
    NotAbsolute,
    /// The path does not fit into a socket address.
    #[error("has a path of more than 107 bytes, which is the kernel's limit for Unix sockets")]
    TooLong,
    /// The path would need quoting in logs and commands.
    #[error("has a space, a double quote, a backslash or a character other than printable ASCII")]
    BadCharacter,
    /// The SRV name is not a DNS name.
    #[error("is not a valid SRV name")]
    BadSrvName,
    /// A part of the service is invalid.
    #[error(transparent)]
    BadService(ServiceError),
}

impl BackendNameError {
    /// How to fix the error.
    pub fn hint(self) -> &'static str {
        match self {
            Self::NotAbsolute => "write the socket's full path, for example `unix:/run/app.sock`",
            Self::TooLong | Self::BadCharacter => "move the socket, or use a symbolic link to it",
            Self::BadService(error) => error.hint(),
            Self::BadSrvName => "write a DNS name without a port, such as _web._tcp.example.com",
        }
    }
}

#[doc(hidden)]
impl Endpoint {
    /// The backend at the Unix socket `path`.
    pub fn unix(path: &str) -> Result<Endpoint, BackendNameError> {
        // Accept the URL form, `unix:///run/app.sock`.
        let path = path.strip_prefix("//").filter(|rest| rest.starts_with('/')).unwrap_or(path);
        if !path.starts_with('/') || path.starts_with("//") || path.ends_with('/') {
            return Err(BackendNameError::NotAbsolute);
        }
        if path.len() > MAX_PATH_LEN {
            return Err(BackendNameError::TooLong);
        }
        if !path.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte)) {
            return Err(BackendNameError::BadCharacter);
        }
        Ok(prefixed(UNIX_PREFIX, path))
    }

    /// The backends that the SRV records of `name` list.
    pub fn srv(name: &str) -> Result<Endpoint, BackendNameError> {
        if is_dns_name(name) {
            Ok(prefixed(SRV_PREFIX, &name.to_ascii_lowercase()))
        } else {
            Err(BackendNameError::BadSrvName)
        }
    }

    /// Parses `unix:PATH`, `srv:NAME` or a service. Returns `None` for other text, which includes
    /// the hosts `unix` and `srv` with a port.
    pub fn parse_prefixed(text: &str) -> Option<Result<Endpoint, BackendNameError>> {
        if let Some(parsed) = Service::parse(text) {
            return Some(
                parsed.map(|service| service.endpoint()).map_err(BackendNameError::BadService),
            );
        }
        let is_port = |rest: &str| rest.bytes().all(|byte| byte.is_ascii_digit());
        if let Some(path) = text.strip_prefix(UNIX_PREFIX)
            && !is_port(path)
        {
            return Some(Endpoint::unix(path));
        }
        if let Some(name) = text.strip_prefix(SRV_PREFIX)
            && !is_port(name)
        {
            return Some(Endpoint::srv(name));
        }
        None
    }

    /// Parses a backend in any form. The error is a complete message with a hint.
    pub fn parse_backend(text: &str) -> Result<Endpoint, String> {
        match Endpoint::parse_prefixed(text) {
            Some(parsed) => {
                parsed.map_err(|error| format!("the backend {error}; {}", error.hint()))
            }
            None => text.parse().map_err(|error: EndpointError| error.to_string()),
        }
    }

    /// The socket's path, if this is a Unix socket.
    pub fn unix_path(&self) -> Option<&str> {
        self.prefixed_name()?.strip_prefix(UNIX_PREFIX)
    }

    /// The name to query, if this is an SRV name.
    pub fn srv_name(&self) -> Option<&str> {
        self.prefixed_name()?.strip_prefix(SRV_PREFIX)
    }

    /// The service, if this backend stands for the instances of a service.
    pub fn service(&self) -> Option<Service> {
        Service::parse(self.prefixed_name()?)?.ok()
    }

    /// Whether this is a `host:port`, and not a Unix socket, an SRV name or a service.
    pub fn has_port(&self) -> bool {
        self.prefixed_name().is_none()
    }

    /// The address that identifies this backend if it needs no DNS lookup: its IP address and port,
    /// or its Unix socket.
    pub fn fixed_address(&self) -> Option<BackendSocket> {
        match self.unix_path() {
            Some(path) => Some(BackendSocket::Unix(path.into())),
            None => self.literal().map(BackendSocket::Tcp),
        }
    }

    /// The host name that a backend without a port has in TLS and in health checks. For SRV it
    /// is the service's domain, because an attacker who forges DNS replies chooses the targets.
    pub fn implied_host(&self) -> Option<String> {
        if let Some(service) = self.service() {
            return Some(service.host_name());
        }
        if self.unix_path().is_some() {
            return Some("localhost".to_owned());
        }
        let mut domain = self.srv_name()?.trim_end_matches('.');
        // Skip the service and protocol labels, as in `_http._tcp.example.com`.
        while domain.starts_with('_')
            && let Some((_, rest)) = domain.split_once('.')
        {
            domain = rest;
        }
        Some(domain.to_owned())
    }

    /// The text for gossip and the state file. These formats have only `host:port`, so the other
    /// forms are encoded as DNS names with port 0.
    pub fn to_wire(&self) -> String {
        if let Some(path) = self.unix_path() {
            return format!("{}{WIRE_DOMAIN}:0", encode_labels(path));
        }
        match self.prefixed_name().and_then(|name| name.split_once(':')) {
            Some(("kubernetes", rest)) => {
                format!("{}{KUBERNETES_WIRE_DOMAIN}:0", rest.replace(['/', ':'], "."))
            }
            Some(("consul", rest)) => format!("{}{CONSUL_WIRE_DOMAIN}:0", encode_labels(rest)),
            Some((_, srv_name)) => format!("{srv_name}:0"),
            None => self.to_string(),
        }
    }

    /// The inverse of [`Endpoint::to_wire`].
    pub fn from_wire(text: &str) -> Option<Endpoint> {
        let endpoint: Endpoint = text.parse().ok()?;
        let Endpoint { host: Host::Name(name), port: 0 } = &endpoint else { return Some(endpoint) };
        // Only the canonical encoding counts, so that all versions compute the same checksums.
        let decoded = decode_name(name).filter(|decoded| decoded.to_wire() == endpoint.to_string());
        decoded.or_else(|| Endpoint::srv(name).ok())
    }
}

fn prefixed(prefix: &str, rest: &str) -> Endpoint {
    Endpoint { host: Host::Name(format!("{prefix}{rest}").into()), port: 0 }
}

/// The Unix socket or the service that the DNS name `name` encodes.
fn decode_name(name: &str) -> Option<Endpoint> {
    let text = if let Some(labels) = name.strip_suffix(KUBERNETES_WIRE_DOMAIN) {
        format!("kubernetes:{}", labels.replacen('.', "/", 1).replace('.', ":"))
    } else if let Some(labels) = name.strip_suffix(CONSUL_WIRE_DOMAIN) {
        format!("consul:{}", decode_labels(labels)?)
    } else {
        format!("{UNIX_PREFIX}{}", decode_labels(name.strip_suffix(WIRE_DOMAIN)?)?)
    };
    Endpoint::parse_prefixed(&text)?.ok()
}

/// Encodes `text` as hexadecimal digits, split by dots into valid DNS labels.
fn encode_labels(text: &str) -> String {
    let labels: Vec<_> = text.as_bytes().chunks(BYTES_PER_LABEL).map(hex).collect();
    labels.join(".")
}

/// Decodes the dot-separated hexadecimal digits that `encode_labels` produces.
fn decode_labels(labels: &str) -> Option<String> {
    String::from_utf8(parse_hex(&labels.replace('.', ""))?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn backend(text: &str) -> Endpoint {
        Endpoint::parse_backend(text).unwrap()
    }

    #[test]
    fn prefixed_names_round_trip_and_are_not_ordinary_endpoints() {
        for text in ["unix:/run/App@1.sock", "srv:_web._tcp.example.com"] {
            assert_eq!(backend(text).to_string(), text);
            assert!(text.parse::<Endpoint>().is_err());
        }
        assert_eq!(backend("unix:///run/a.sock"), backend("unix:/run/a.sock"));
        assert_eq!(backend("srv:_Web._TCP.a").srv_name(), Some("_web._tcp.a"));
    }

    #[test]
    fn hosts_named_like_prefixes_keep_their_meaning() {
        for text in ["unix:8080", "srv:8080", "consul:8500", "kubernetes:443"] {
            assert_eq!(backend(text), text.parse().unwrap());
            assert_eq!(backend(text).implied_host(), None);
        }
    }

    #[test]
    fn rejects_unusable_paths() {
        use BackendNameError::{BadCharacter, NotAbsolute, TooLong};
        let too_long = format!("/{}", "a".repeat(MAX_PATH_LEN));
        assert!(Endpoint::unix(&too_long[..MAX_PATH_LEN]).is_ok());
        for (path, error) in [
            ("app.sock", NotAbsolute),
            ("//run/app.sock", NotAbsolute),
            ("@app", NotAbsolute),
            ("/run/", NotAbsolute),
            (&too_long, TooLong),
            ("/a b", BadCharacter),
            ("/a\"", BadCharacter),
            ("/a\0", BadCharacter),
        ] {
            assert_eq!(Endpoint::unix(path), Err(error), "{path}");
        }
    }

    #[test]
    fn implied_host_is_the_domain_of_the_service() {
        for (text, host) in [
            ("srv:_web._tcp.example.com.", "example.com"),
            ("srv:web.service.consul", "web.service.consul"),
            ("unix:/a", "localhost"),
            ("kubernetes:shop/web:http", "web.shop.svc"),
            ("consul:Web:v2", "web.service.consul"),
        ] {
            assert_eq!(backend(text).implied_host().as_deref(), Some(host));
        }
    }

    proptest! {
        #[test]
        fn services_round_trip(
            text in "kubernetes:[a-z0-9]{1,63}/[a-z]{1,63}(:[a-z]{1,63}|:80)?|consul:[a-zA-Z][a-z._-]{0,9}(:[#-Z]{1,99})?"
        ) {
            prop_assert_eq!(&backend(&text).service().unwrap().to_string(), &text);
            prop_assert_eq!(Endpoint::from_wire(&backend(&text).to_wire()), Some(backend(&text)));
        }

        /// The text must parse with `from_str`, and checksums cover its `Display` form.
        #[test]
        fn wire_form_is_a_valid_host_and_port(
            text in "unix:/[a-zA-Z0-9@:._-]{1,106}|srv:_[a-z]{1,9}\\._tcp\\.[a-z]{1,9}\\.?|a:[1-9]"
        ) {
            let wire = backend(&text).to_wire();
            prop_assert_eq!(&wire.parse::<Endpoint>().unwrap().to_string(), &wire);
            prop_assert_eq!(Endpoint::from_wire(&wire), Some(backend(&text)));
        }

        #[test]
        fn any_row_keeps_its_wire_form(text in "(2f)?[0-9a-g]{1,6}(\\.[0-9a-f]{1,4})?\\.unix\\.invalid:0") {
            prop_assert_eq!(Endpoint::from_wire(&text).unwrap().to_wire(), text);
        }
    }
}
