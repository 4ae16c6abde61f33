//! HTTP and HTTPS URLs.

use std::str::FromStr;

use tidegate_base::common::{Endpoint, Host};

use super::ConfigScalar;
use crate::error::{Problem, quote};

/// A parsed URL, such as `http://auth.internal:9091/verify?a=b`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// Whether the scheme is `https`.
    pub tls: bool,
    /// The server's host and port.
    pub endpoint: Endpoint,
    /// The value for the `Host` header.
    pub host: String,
    /// Path and query.
    pub target: String,
}

impl Url {
    /// Whether the host is a loopback address or `localhost`.
    pub fn is_loopback(&self) -> bool {
        match &self.endpoint.host {
            Host::Ip(ip) => ip.to_canonical().is_loopback(),
            Host::Name(name) => name.eq_ignore_ascii_case("localhost"),
        }
    }

    /// The URL's origin, as browsers send it in the `Origin` header.
    pub fn origin(&self) -> String {
        let (scheme, port) = if self.tls { ("https", ":443") } else { ("http", ":80") };
        let host = self.host.to_ascii_lowercase();
        format!("{scheme}://{}", host.strip_suffix(port).unwrap_or(&host))
    }

    /// Parses a URL. Hints suggest `example`.
    pub(crate) fn parse_with_example(text: &str, example: &str) -> Result<Self, Problem> {
        let example = format!("write a URL, for example `{example}`");
        let invalid =
            |reason: &str, hint: &str| Problem::new(format!("{} {reason}", quote(text)), hint);
        let (scheme, rest) =
            text.split_once("://").ok_or_else(|| invalid("is not a URL", &example))?;
        let (tls, port) = match &*scheme.to_ascii_lowercase() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return Err(invalid("has an unsupported scheme", "write `http` or `https`")),
        };
        let (host, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if host.contains('@') {
            // Do not quote the URL, because errors are logged.
            let hint = "remove them; anyone who sees the URL could read them";
            return Err(Problem::new("the URL contains credentials", hint));
        }
        if target.contains('#') || !target.bytes().all(|byte| byte.is_ascii_graphic()) {
            let hint = "percent-encode them, for example `%23` for `#`";
            return Err(invalid("contains characters that cannot be sent in a request", hint));
        }
        let lacks_port = host.ends_with(']') || !host.contains(':');
        let endpoint = match lacks_port {
            true => Endpoint::parse(&format!("{host}:{port}")),
            false => Endpoint::parse(host),
        };
        let endpoint = endpoint.map_err(|problem| {
            Problem::new(problem.message, format!("{example}; an IPv6 address needs brackets"))
        })?;
        let slash = if target.starts_with('/') { "" } else { "/" };
        Ok(Url { tls, endpoint, host: host.to_owned(), target: [slash, target].concat() })
    }
}

impl ConfigScalar for Url {
    fn parse(text: &str) -> Result<Self, Problem> {
        Url::parse_with_example(text, "http://127.0.0.1:9091/verify")
    }

    fn canonical(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}{}", self.endpoint, self.target)
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Url::read(text).map_err(|problem| problem.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls_and_applies_defaults() {
        for (text, canonical, host) in [
            ("http://127.0.0.1:9091/verify", "http://127.0.0.1:9091/verify", "127.0.0.1:9091"),
            ("HTTPS://auth.internal", "https://auth.internal:443/", "auth.internal"),
            ("http://a?rd=https://b/%23/", "http://a:80/?rd=https://b/%23/", "a"),
            ("http://[::1]/x", "http://[::1]:80/x", "[::1]"),
        ] {
            let url =
                Url::parse(text).unwrap_or_else(|problem| panic!("{text}: {}", problem.message));
            assert_eq!((&*url.canonical(), &*url.host), (canonical, host));
        }
        for (text, origin) in [
            ("HTTPS://Ops.example:443/", "https://ops.example"),
            ("http://ops.example:443", "http://ops.example:443"),
            ("http://[::1]:80", "http://[::1]"),
        ] {
            assert_eq!(Url::parse(text).unwrap().origin(), origin);
        }
        for text in [
            "",
            "127.0.0.1:9091/verify",
            "ftp://a/",
            "http://",
            "http://u:p@a/",
            "http://a/#b",
            "http://a/b c",
            "http://a:0/",
            "http://a:x/",
            "http:///a",
            "http://0.0.0.0/",
        ] {
            assert!(Url::parse(text).is_err(), "{text}");
        }
    }
}
