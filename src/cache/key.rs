//! The cache key.

use crate::http::authority::Authority;
use crate::http::path;

/// Separates the request target from the host in a resource URL. Neither can contain it.
pub(super) const HOST_SEPARATOR: char = ' ';

/// Identifies the stored responses that may serve a request, apart from `Vary`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheKey {
    /// The result of [`resource_url`]. Purges and invalidation match on it.
    pub url: String,
    /// Everything else that must be equal: the route's settings, the scheme, the host and path exactly
    /// as they were sent, and the forwarded headers.
    pub context: Vec<u8>,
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
        out.push_str(query);
    }
}

/// Appends the lowercase host, without its port or a trailing dot.
pub(super) fn write_host(out: &mut String, authority: &str) {
    let host = Authority::parse(authority.as_bytes()).map_or(authority, |parsed| parsed.host);
    let start = out.len();
    out.push_str(host.strip_suffix('.').unwrap_or(host));
    out[start..].make_ascii_lowercase();
}
