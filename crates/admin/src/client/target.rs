//! The URL of a node's admin listener.

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use tidegate_base::common::Endpoint;
use tidegate_base::common::redact::redact;

/// The default URL of a node's admin listener.
pub const DEFAULT_URL: &str = "http://127.0.0.1:9900";
/// The port that is used if the URL has none.
const DEFAULT_PORT: &str = "9900";

/// The value of `--admin`: an `http://` or `https://` URL with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub(super) endpoint: Endpoint,
    pub(super) tls: bool,
}

/// An invalid [`Target`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a valid admin URL; use `http://host:port`, for example {DEFAULT_URL}")]
pub struct TargetError(String);

impl FromStr for Target {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A value read from a file may end with a newline.
        let text = text.trim();
        let to_error = || TargetError(redact(text).into_owned());
        let (tls, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return Err(to_error()),
            None => (false, text),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let bare_ipv6 = authority.parse::<Ipv6Addr>().map(|ip| format!("[{ip}]"));
        let authority = bare_ipv6.as_deref().unwrap_or(authority);
        authority
            .parse()
            .or_else(|_| format!("{authority}:{DEFAULT_PORT}").parse())
            .map(|endpoint| Target { endpoint, tls })
            .map_err(|_| to_error())
    }
}

impl Target {
    /// The host and port.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether the scheme is `https`.
    pub fn is_https(&self) -> bool {
        self.tls
    }

    /// The same address with the `http` scheme.
    pub(super) fn without_tls(&self) -> Target {
        Target { tls: false, ..self.clone() }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http{}://{}", if self.tls { "s" } else { "" }, self.endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls_and_bare_addresses() {
        for (text, expected) in [
            ("http://127.0.0.1:9900", "http://127.0.0.1:9900"),
            ("HTTP://node1:1/", "http://node1:1"),
            ("node1:9901", "http://node1:9901"),
            ("node1", "http://node1:9900"),
            ("http://10.0.0.1", "http://10.0.0.1:9900"),
            ("http://[::1]/", "http://[::1]:9900"),
            ("::1", "http://[::1]:9900"),
            (" http://node1:9901\r\n", "http://node1:9901"),
            ("https://node1", "https://node1:9900"),
        ] {
            assert_eq!(text.parse::<Target>().unwrap().to_string(), expected);
        }
        for text in ["", "http://", "ftp://node1:9900", "http://node1/api", "a b", "node1:99999"] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
        let error = "http://admin:opensesame@node1".parse::<Target>().unwrap_err();
        assert!(error.to_string().starts_with("`http://***@node1`"), "{error}");
    }
}
