//! Parses the arguments of a purge, and selects the responses that it removes.

use tidegate_base::common::stable_hash;
use tidegate_base::shared_cache::{Purge, UrlPattern};

use super::key::{HOST_SEPARATOR, write_host, write_target};
use crate::cache_rules::ignored::IgnoredNames;
use crate::cache_rules::tags::is_separator;
use crate::message::authority::Authority;
use crate::uri::path::{self, PathError};

/// Why the argument of a purge is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    /// The URL has another scheme, or no valid host.
    #[error("expected a URL such as `https://example.com/page`, or a path such as `/page`")]
    Url,
    /// The URL contains a character that clients cannot send.
    #[error("a URL must not contain spaces or control characters; percent-encode them")]
    Character,
    /// The path is invalid.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The tag is empty or contains a separator.
    #[error("a tag must not be empty or contain spaces, commas or control characters")]
    Tag,
}

/// A purge of the responses with `tag`.
///
/// # Errors
/// No response can have this tag.
pub fn parse_purge_tag(tag: &str) -> Result<Purge, PurgeError> {
    let is_invalid = tag.bytes().any(is_separator) || tag.contains(char::is_control);
    if tag.is_empty() || is_invalid { Err(PurgeError::Tag) } else { Ok(Purge::Tag(tag.into())) }
}

/// The additional purges that cover the same requests on a route with `ignored` parameters.
pub(super) fn without_parameters(original: &Purge, ignored: &IgnoredNames) -> Vec<Purge> {
    let (url, is_prefix) = match original {
        Purge::Url(url) => (url, false),
        Purge::Prefix(url) => (url, true),
        Purge::Tag(_) | Purge::All => return Vec::new(),
        Purge::Soft(purge) => {
            let purges = without_parameters(purge, ignored).into_iter();
            return purges.map(|purge| purge.soft_if(true)).collect();
        }
    };
    let Some((path, query)) = url.target().split_once('?') else { return Vec::new() };
    let with_query = |query: Option<&str>| match query {
        Some(query) => UrlPattern::from_normalized(url.host(), &format!("{path}?{query}")),
        None => UrlPattern::from_normalized(url.host(), path),
    };
    let kept =
        if is_prefix { ignored.filter_query_prefix(query) } else { ignored.filter_query(query) };
    let mut purges = match kept.as_deref() {
        kept if !is_prefix => vec![Purge::Url(with_query(kept))],
        // Nothing remains of the prefix's query, so it covers the path with any query or none.
        None => vec![Purge::Url(with_query(None)), Purge::Prefix(with_query(Some("")))],
        kept => vec![Purge::Prefix(with_query(kept))],
    };
    purges.retain(|purge| purge != original);
    purges
}

/// Parses `https://host/path?query`, the same without a scheme, or `/path?query`.
///
/// # Errors
/// `text` is none of these.
pub fn parse_url_pattern(text: &str) -> Result<UrlPattern, PurgeError> {
    if text.contains(|character: char| character == ' ' || character.is_control()) {
        return Err(PurgeError::Character);
    }
    let text = text.split('#').next().unwrap_or_default();
    let is_http = |scheme: &str| ["http", "https"].iter().any(|s| scheme.eq_ignore_ascii_case(s));
    let rest = match text.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?'])) {
        Some((scheme, rest)) if is_http(scheme) && !rest.starts_with('/') => rest,
        Some(_) => return Err(PurgeError::Url),
        None => text,
    };
    let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let host = match Authority::parse(authority.as_bytes()) {
        None if authority.is_empty() && target.starts_with('/') => None,
        Some(_) if !authority.contains('*') => {
            let mut host = String::new();
            write_host(&mut host, authority);
            // A lone dot leaves nothing.
            if host.is_empty() {
                return Err(PurgeError::Url);
            }
            Some(host)
        }
        _ => return Err(PurgeError::Url),
    };
    let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
    let path = path::normalize(if path.is_empty() { "/" } else { path })?;
    let mut target = String::new();
    write_target(&mut target, &path, query);
    Ok(UrlPattern::from_normalized(host.as_deref(), &target))
}

/// The resource URL of `pattern` on the host `authority`, or `None` if it names another host.
pub fn url_on_host(pattern: &UrlPattern, authority: &str) -> Option<String> {
    let mut url = format!("{}{HOST_SEPARATOR}", pattern.target());
    write_host(&mut url, authority);
    UrlRange::exact(pattern).contains(&url).then_some(url)
}

/// A set of resource URLs. In sorted order, they are among the URLs that begin with `start`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UrlRange {
    pub(super) start: String,
    host: Option<String>,
}

impl UrlRange {
    /// The resource URLs that equal `pattern`.
    pub(super) fn exact(pattern: &UrlPattern) -> UrlRange {
        let host = pattern.host().unwrap_or_default();
        let start = format!("{}{HOST_SEPARATOR}{host}", pattern.target());
        UrlRange { start, host: pattern.host().map(str::to_owned) }
    }

    /// The resource URLs that start with `pattern`.
    pub(super) fn prefix(pattern: &UrlPattern) -> UrlRange {
        UrlRange { start: pattern.target().to_owned(), host: pattern.host().map(str::to_owned) }
    }

    pub(super) fn contains(&self, url: &str) -> bool {
        let host = url.rsplit(HOST_SEPARATOR).next();
        url.starts_with(&self.start) && self.host.as_deref().is_none_or(|own| Some(own) == host)
    }
}

/// Tags are stored as hashes. A collision would only purge too much.
pub(super) fn hash_tag(tag: &[u8]) -> u64 {
    stable_hash(0, &tag.to_ascii_lowercase())
}
