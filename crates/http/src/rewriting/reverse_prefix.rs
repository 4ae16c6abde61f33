//! Maps the URLs and cookie paths in a response from the backend's prefix to the public one.

use crate::message::authority::Authority;
use crate::uri::path::normalize;

/// The inverse of `strip_prefix` and `rewrite_prefix`. Neither prefix has a trailing slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReversePrefix {
    backend: Vec<u8>,
    public: Vec<u8>,
}

/// The server that the authority of an absolute URL names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlOwner {
    /// The site that the client requested. The URL keeps its scheme and authority.
    Site,
    /// A backend, which the client may be unable to reach. The URL becomes a path.
    Backend,
    /// Any other server. The URL is not changed.
    Other,
}

impl ReversePrefix {
    /// The mapping for a route that replaces the prefix `public` with `backend`.
    pub fn new(public: &str, backend: &str) -> Self {
        let encode = |prefix: &str| {
            let normalized = normalize(prefix).unwrap_or(prefix.into());
            normalized.trim_end_matches('/').as_bytes().to_vec()
        };
        ReversePrefix { backend: encode(backend), public: encode(public) }
    }

    /// The public form of the URI reference `url`, or `None` if it needs no change. `owner` receives
    /// the authority of an absolute URL, and the default port of its scheme.
    pub fn map_url(
        &self,
        url: &[u8],
        owner: impl FnOnce(&Authority<'_>, u16) -> UrlOwner,
    ) -> Option<Vec<u8>> {
        let schemes: [(&[u8], u16); 3] = [(b"http://", 80), (b"https://", 443), (b"//", 80)];
        let scheme = schemes.into_iter().find(|(scheme, _)| starts_with_ignoring_case(url, scheme));
        let (origin, reference): (&[u8], &[u8]) = match scheme {
            Some((scheme, default_port)) => {
                let end = scheme.len() + position_or_end(&url[scheme.len()..], b"/?#");
                match owner(&Authority::parse(&url[scheme.len()..end])?, default_port) {
                    UrlOwner::Site => url.split_at(end),
                    // Dropping the backend's address makes the client use the public one.
                    UrlOwner::Backend => (&[], &url[end..]),
                    UrlOwner::Other => return None,
                }
            }
            None if url.starts_with(b"/") => (&[], url),
            // The client resolves a relative path against the public URL.
            None => return None,
        };
        let (path, suffix) = reference.split_at(position_or_end(reference, b"?#"));
        let path = self.map_path(if path.is_empty() { b"/" } else { path })?;
        Some([origin, &path, suffix].concat())
    }

    /// The `Set-Cookie` value with its `Path` mapped, or `None` if it needs no change.
    pub fn map_cookie(&self, cookie: &[u8]) -> Option<Vec<u8>> {
        // Browsers reject such a cookie unless its path is `/`.
        if starts_with_ignoring_case(cookie, b"__Host-") {
            return None;
        }
        let mut parts = cookie.split(|byte| *byte == b';');
        let mut mapped = parts.next()?.to_vec();
        for attribute in parts {
            let (name, value) = attribute.split_at(position_or_end(attribute, b"="));
            mapped.push(b';');
            if let Some(path) = value.strip_prefix(b"=")
                && name.trim_ascii().eq_ignore_ascii_case(b"path")
                && let Some(path) = self.map_cookie_path(path.trim_ascii())
            {
                mapped.extend([name, b"=", &path].concat());
            } else {
                mapped.extend_from_slice(attribute);
            }
        }
        (mapped != cookie).then_some(mapped)
    }

    /// The public form of a cookie's `Path`, or `None` to leave it unchanged. A path that covers
    /// the entire backend prefix becomes the public prefix.
    fn map_cookie_path(&self, path: &[u8]) -> Option<Vec<u8>> {
        let directory = path.strip_suffix(b"/").unwrap_or(path);
        // `/` reaches the public prefix unchanged, and may be meant for other routes too.
        if !path.starts_with(b"/") || directory.is_empty() && !self.backend.is_empty() {
            return None;
        }
        // The result has no trailing slash, because `/app/` would not cover a request for `/app`.
        let covers_backend = below(&self.backend, directory).is_some();
        self.map_path(if covers_backend { &self.backend } else { path })
    }

    /// Replaces the backend prefix of `path` with the public prefix. Returns `None` if `path` is
    /// outside the backend prefix.
    fn map_path(&self, path: &[u8]) -> Option<Vec<u8>> {
        let rest = below(path, &self.backend)?;
        if !self.public.is_empty() {
            return Some([&self.public, rest].concat());
        }
        // Browsers ignore tabs, and read both `//name` and `/\name` as a host.
        let start = rest.iter().take_while(|byte| b"/\\\t".contains(byte)).count();
        Some([b"/", &rest[start..]].concat())
    }
}

/// The part of `path` after `prefix`, which must end at a segment boundary.
fn below<'p>(path: &'p [u8], prefix: &[u8]) -> Option<&'p [u8]> {
    // Servlet containers append `;jsessionid=` to the last segment.
    path.strip_prefix(prefix).filter(|rest| matches!(rest.first(), None | Some(b'/' | b';')))
}

fn position_or_end(text: &[u8], delimiters: &[u8]) -> usize {
    text.iter().position(|byte| delimiters.contains(byte)).unwrap_or(text.len())
}

fn starts_with_ignoring_case(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(mapped: Option<Vec<u8>>, original: &str) -> String {
        mapped.map_or(original.to_owned(), |mapped| String::from_utf8(mapped).unwrap())
    }

    #[test]
    fn maps_urls_below_the_backend_prefix() {
        let owner = |authority: &Authority<'_>, _| match authority.host {
            "site" => UrlOwner::Site,
            "backend" => UrlOwner::Backend,
            _ => UrlOwner::Other,
        };
        for (public, backend, url, expected) in [
            ("/app", "", "/", "/app/"),
            ("/app/", "/", "/login?next=/a#b", "/app/login?next=/a#b"),
            ("/app", "", "HTTPS://site", "HTTPS://site/app/"),
            ("/app", "", "//site/a", "//site/app/a"),
            ("/app", "", "http://backend:81/a", "/app/a"),
            ("/app", "", "https://other/a", "https://other/a"),
            ("/app", "", "//other/a", "//other/a"),
            ("/app", "", "https://site@other/a", "https://site@other/a"),
            ("/app", "", "a/b", "a/b"),
            ("/app", "", "?a=/", "?a=/"),
            ("/app", "/v2", "/v2?a", "/app?a"),
            ("/app", "/v2", "/v2;jsessionid=1", "/app;jsessionid=1"),
            ("/app", "/v2", "/v2x", "/v2x"),
            ("/café", "/v2", "/v2/a", "/caf%C3%A9/a"),
            ("/", "/v2", "/v2", "/"),
            ("/", "/v2", "/v2//other/a", "/other/a"),
            ("/", "/v2", "/v2/\t\\other", "/other"),
        ] {
            let mapped = ReversePrefix::new(public, backend).map_url(url.as_bytes(), owner);
            assert_eq!(text(mapped, url), expected, "{public} {backend} {url}");
        }
    }

    #[test]
    fn maps_only_the_path_attribute_of_a_cookie() {
        for (backend, cookie, expected) in [
            ("", "a=1; Path=/; Secure", "a=1; Path=/app; Secure"),
            ("", "path=/;PATH = /x ", "path=/;PATH =/app/x"),
            ("", "a=1; Path; Path=; Path=x; X-Path=/", "a=1; Path; Path=; Path=x; X-Path=/"),
            ("", "__Host-a=1; Path=/", "__Host-a=1; Path=/"),
            ("/v2", "a=1; Path=/v2/", "a=1; Path=/app"),
            ("/v2", "a=1; Path=/v2/x/", "a=1; Path=/app/x/"),
            ("/v2", "a=1; Path=/", "a=1; Path=/"),
            ("/v2", "a=1; Path=/v2x", "a=1; Path=/v2x"),
            ("/v2/x", "a=1; Path=/v2", "a=1; Path=/app"),
        ] {
            let mapped = ReversePrefix::new("/app", backend).map_cookie(cookie.as_bytes());
            assert_eq!(text(mapped, cookie), expected, "{backend} {cookie}");
        }
    }
}
