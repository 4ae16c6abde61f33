//! The cache key.

use percent_encoding::{AsciiSet, utf8_percent_encode};

use crate::uri::path;

/// Separates the request target from the host in a resource URL. Neither can contain it.
pub(super) const HOST_SEPARATOR: char = ' ';

/// Identifies the stored responses that may serve a request, apart from `Vary`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheKey {
    /// The result of [`resource_url`]. Purges and invalidation match on it.
    pub url: String,
    /// Everything else that must be equal: a [`KeyPrefix`], and a `name:value` line for each header
    /// that can change the URL.
    pub context: Vec<u8>,
}

/// The start of a key's context. None of its parts contains whitespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyPrefix<'a> {
    /// The digest of the route's settings.
    pub route_digest: u64,
    /// The client's scheme.
    pub scheme: &'a str,
    /// The host exactly as it was sent.
    pub host: &'a str,
    /// The host that a trusted proxy reported, or nothing.
    pub forwarded_host: &'a str,
    /// The path as it was sent, or nothing if it is in normal form.
    pub raw_path: &'a str,
    /// The client's port, or nothing if the backend does not learn it.
    pub port: &'a str,
    /// Whether the route has `rewrite_responses`, which changes the stored headers. It is not part of
    /// the digest, because nodes of different versions must agree on that.
    pub rewrites_responses: bool,
    /// The ID of the route's `ignore_query` list, or nothing. Purges select responses by it.
    pub ignored_query: &'a str,
}

impl<'a> KeyPrefix<'a> {
    /// Encodes these fields as the first part of a cache key's context: the route digest in 8
    /// bytes, then the text fields separated by spaces, then a newline.
    #[inline]
    pub fn encode(&self) -> Vec<u8> {
        let mut context = Vec::with_capacity(128);
        context.extend_from_slice(&self.route_digest.to_be_bytes());
        for part in [self.scheme, self.host, self.forwarded_host, self.raw_path, self.port] {
            context.extend_from_slice(part.as_bytes());
            context.push(b' ');
        }
        if self.rewrites_responses {
            context.push(b'r');
        }
        if !self.ignored_query.is_empty() {
            context.push(b' ');
            context.extend_from_slice(self.ignored_query.as_bytes());
        }
        context.push(b'\n');
        context
    }

    /// Splits a context into its prefix and its header lines.
    pub fn decode(context: &'a [u8]) -> Option<(KeyPrefix<'a>, &'a [u8])> {
        let (digest, rest) = context.split_first_chunk()?;
        let (line, headers) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')?);
        let mut parts = std::str::from_utf8(line).ok()?.split(' ');
        let [scheme, host, forwarded_host, raw_path, port] =
            [(); 5].map(|()| parts.next().unwrap_or_default());
        let rewrites_responses = parts.next() == Some("r");
        let route_digest = u64::from_be_bytes(*digest);
        Some((
            KeyPrefix {
                route_digest,
                scheme,
                host,
                forwarded_host,
                raw_path,
                port,
                rewrites_responses,
                ignored_query: parts.next().unwrap_or_default(),
            },
            &headers[1..],
        ))
    }
}

/// The normalized URL that groups all responses for one resource. It has no scheme or port, so that a
/// purge covers every spelling. The target comes first, so that sorting groups URLs by path prefix.
pub fn resource_url(host: &str, raw_path: &str, query: Option<&str>) -> String {
    let mut url =
        String::with_capacity(host.len() + raw_path.len() + query.map_or(0, str::len) + 2);
    write_target(&mut url, raw_path, query);
    url.push(HOST_SEPARATOR);
    write_host(&mut url, host);
    url
}

/// Appends the normalized path and the query.
pub(super) fn write_target(out: &mut String, raw_path: &str, query: Option<&str>) {
    out.push_str(path::normalize(raw_path).as_deref().unwrap_or(raw_path));
    if let Some(query) = query {
        out.push('?');
        if query.is_ascii() {
            out.push_str(query);
            return;
        }
        // Browsers percent-encode non-ASCII bytes, but other clients and operators may not.
        out.extend(utf8_percent_encode(query, &AsciiSet::EMPTY));
    }
}

/// Appends the host of a valid `authority` in lowercase, without its port or a trailing dot.
pub(super) fn write_host(out: &mut String, authority: &str) {
    // The colons in an IPv6 address are followed by a bracket.
    let digits = authority.bytes().rev().take_while(u8::is_ascii_digit).count();
    let host = authority[..authority.len() - digits].strip_suffix(':').unwrap_or(authority);
    let start = out.len();
    out.push_str(host.strip_suffix('.').unwrap_or(host));
    out[start..].make_ascii_lowercase();
}
