//! Parses origin patterns, and matches them against the `Origin` header.

use std::fmt;
use std::net::Ipv6Addr;

use tidegate_http::message::authority::Authority;

/// An item of `origins`, in the form in which browsers serialize an origin: lowercase, and without
/// a default port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginPattern {
    /// `*`.
    Any,
    /// One origin, or `null`.
    Exact(String),
    /// All subdomains of a domain, at any depth.
    Subdomains {
        /// The text before the `*`, such as `https://`.
        prefix: String,
        /// The text after the `*`, such as `.example.com:8443`.
        suffix: String,
    },
}

/// Why a text is not an origin pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginError {
    /// It does not start with a valid `scheme://`.
    Scheme,
    /// It ends with a slash. Contains the pattern without it.
    TrailingSlash(OriginPattern),
    /// It has a path, a query or a fragment. Contains the pattern without them.
    Path(OriginPattern),
    /// It has a user name or a password.
    Userinfo,
    /// It has a `*` that is not the complete first label of a domain.
    Wildcard,
    /// It has a character outside ASCII.
    NotAscii,
    /// The host or the port is missing or invalid.
    Authority,
}

impl OriginPattern {
    /// Parses and normalizes `text`. Any scheme is accepted, because apps and browser extensions
    /// have origins such as `capacitor://localhost`.
    ///
    /// # Errors
    /// No browser would send an origin that matches `text`.
    pub fn parse(text: &str) -> Result<Self, OriginError> {
        let text = text.to_ascii_lowercase();
        match &*text {
            "*" => return Ok(OriginPattern::Any),
            "null" => return Ok(OriginPattern::Exact(text)),
            _ if text.contains('@') => return Err(OriginError::Userinfo),
            _ => {}
        }
        let (scheme, rest) = text.split_once("://").ok_or(OriginError::Scheme)?;
        if !is_scheme(scheme) {
            return Err(OriginError::Scheme);
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let prefix = format!("{scheme}://");
        let pattern = match authority.strip_prefix("*.") {
            Some(domain) if domain.starts_with('[') => return Err(OriginError::Wildcard),
            Some(domain) => {
                let suffix = format!(".{}", normalize_authority(scheme, domain)?);
                OriginPattern::Subdomains { prefix, suffix }
            }
            None => OriginPattern::Exact(prefix + &normalize_authority(scheme, authority)?),
        };
        match path {
            "" => Ok(pattern),
            "/" => Err(OriginError::TrailingSlash(pattern)),
            _ => Err(OriginError::Path(pattern)),
        }
    }
}

impl fmt::Display for OriginPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OriginPattern::Any => f.write_str("*"),
            OriginPattern::Exact(origin) => f.write_str(origin),
            OriginPattern::Subdomains { prefix, suffix } => write!(f, "{prefix}*{suffix}"),
        }
    }
}

/// A set of origin patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedOrigins {
    is_any: bool,
    /// Sorted.
    exact: Vec<String>,
    /// The prefix and the suffix of each subdomain pattern.
    subdomains: Vec<(String, String)>,
}

impl AllowedOrigins {
    /// Whether the set contains `*`.
    pub fn is_any(&self) -> bool {
        self.is_any
    }

    /// Whether a pattern other than `*` matches `origin`, ignoring case.
    pub fn lists(&self, origin: &[u8]) -> bool {
        let lowercase = || origin.iter().map(u8::to_ascii_lowercase);
        self.exact.binary_search_by(|exact| exact.bytes().cmp(lowercase())).is_ok()
            || self.subdomains.iter().any(|(prefix, suffix)| {
                between(origin, prefix.as_bytes(), suffix.as_bytes()).is_some_and(is_domain)
            })
    }
}

impl FromIterator<OriginPattern> for AllowedOrigins {
    fn from_iter<I: IntoIterator<Item = OriginPattern>>(patterns: I) -> Self {
        let mut origins = AllowedOrigins::default();
        for pattern in patterns {
            match pattern {
                OriginPattern::Any => origins.is_any = true,
                OriginPattern::Exact(origin) => origins.exact.push(origin),
                OriginPattern::Subdomains { prefix, suffix } => {
                    origins.subdomains.push((prefix, suffix));
                }
            }
        }
        origins.exact.sort();
        origins
    }
}

/// Validates the host and port in `text`, and formats them as browsers do: with a canonical IPv6
/// address, and without the default port of `scheme`.
fn normalize_authority(scheme: &str, text: &str) -> Result<String, OriginError> {
    if text.contains('*') {
        return Err(OriginError::Wildcard);
    }
    if !text.is_ascii() {
        return Err(OriginError::NotAscii);
    }
    let Authority { host, port, .. } =
        Authority::parse(text.as_bytes()).ok_or(OriginError::Authority)?;
    let host = match host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]"),
        // Browsers keep the trailing dot of a fully qualified name.
        Err(_) if is_domain(host.strip_suffix('.').unwrap_or(host).as_bytes()) => host.to_owned(),
        Err(_) => return Err(OriginError::Authority),
    };
    Ok(match (scheme, port) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => host,
        (_, Some(port)) => format!("{host}:{port}"),
    })
}

/// Whether `text` is a valid URI scheme (RFC 3986, section 3.1).
fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

fn is_domain(text: &[u8]) -> bool {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    text.split(|byte| *byte == b'.').all(|label| !label.is_empty() && label.iter().all(is_valid))
}

/// The part of `text` between `prefix` and `suffix`, which are compared without case.
fn between<'t>(text: &'t [u8], prefix: &[u8], suffix: &[u8]) -> Option<&'t [u8]> {
    let (start, rest) = text.split_at_checked(prefix.len())?;
    let (middle, end) = rest.split_at(rest.len().checked_sub(suffix.len())?);
    (start.eq_ignore_ascii_case(prefix) && end.eq_ignore_ascii_case(suffix)).then_some(middle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(patterns: &[&str], origin: &str) -> bool {
        let patterns = patterns.iter().map(|text| OriginPattern::parse(text).unwrap());
        AllowedOrigins::from_iter(patterns).lists(origin.as_bytes())
    }

    #[test]
    fn patterns_are_normalized_as_browsers_serialize_origins() {
        for (text, expected) in [
            ("HTTPS://App.Example.com:443", "https://app.example.com"),
            ("http://a.test:80", "http://a.test"),
            ("http://a.test:443", "http://a.test:443"),
            ("https://*.Example.com:0443", "https://*.example.com"),
            ("http://[0:0:0:0:0:0:0:1]:3000", "http://[::1]:3000"),
            ("capacitor://localhost", "capacitor://localhost"),
        ] {
            assert_eq!(OriginPattern::parse(text).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn patterns_that_can_never_match_are_rejected() {
        let origin = || OriginPattern::Exact("https://a.test".to_owned());
        for (text, expected) in [
            ("a.test", OriginError::Scheme),
            ("*://a.test", OriginError::Scheme),
            ("https://a.test/", OriginError::TrailingSlash(origin())),
            ("https://a.test/app", OriginError::Path(origin())),
            ("https://a.test?b", OriginError::Path(origin())),
            ("https://user:secret@a.test", OriginError::Userinfo),
            ("https://*", OriginError::Wildcard),
            ("https://*a.test", OriginError::Wildcard),
            ("https://a.*.test", OriginError::Wildcard),
            ("http://localhost:*", OriginError::Wildcard),
            ("https://bücher.test", OriginError::NotAscii),
            ("https://a.test:65536", OriginError::Authority),
            ("https://a.test,b.test", OriginError::Authority),
            ("https://*.", OriginError::Authority),
            ("file://", OriginError::Authority),
        ] {
            assert_eq!(OriginPattern::parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn an_exact_origin_requires_the_same_scheme_host_and_port() {
        let patterns = ["https://z.test", "https://a.test", "app://ID"];
        for origin in ["https://a.test", "https://z.test", "app://ID"] {
            assert!(lists(&patterns, origin), "{origin}");
        }
        for origin in ["http://a.test", "https://a.test:8443", "https://a.test.org", "", "null"] {
            assert!(!lists(&patterns, origin), "{origin}");
        }
        assert!(lists(&["null"], "null"));
    }

    #[test]
    fn a_wildcard_matches_only_subdomains() {
        let patterns = ["https://*.example.com"];
        assert!(lists(&patterns, "https://a.example.com"));
        assert!(lists(&patterns, "https://a.b-c.example.com"));
        for origin in [
            "https://example.com",
            "https://.example.com",
            "https://notexample.com",
            "https://a.example.com.test",
            "https://a.example.com:8443",
            "http://a.example.com",
            "https://a.test/.example.com",
            "https://a.test, https://a.example.com",
            "https://*.example.com",
        ] {
            assert!(!lists(&patterns, origin), "{origin}");
        }
    }
}
