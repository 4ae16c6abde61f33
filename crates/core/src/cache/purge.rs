//! Selects the responses that a purge removes.

use std::fmt;

use super::key::{HOST_SEPARATOR, write_host, write_target};
use crate::base::stable_hash;
use crate::http::authority::Authority;
use crate::http::cache::ignored::IgnoredNames;
use crate::http::cache::tags::is_separator;
use crate::http::path::{self, PathError};

/// Selects stored responses for removal, with all variants of their URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purge {
    /// Exactly this URL, including its query.
    Url(UrlPattern),
    /// Every URL that starts with this text.
    Prefix(UrlPattern),
    /// Every response with this tag, ignoring case.
    Tag(String),
    /// Everything.
    All,
    /// Marks the responses that the inner purge selects as stale, instead of removing them.
    Soft(Box<Purge>),
}

/// The variant of a [`Purge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeKind {
    /// [`Purge::Url`].
    Url,
    /// [`Purge::Prefix`].
    Prefix,
    /// [`Purge::Tag`].
    Tag,
    /// [`Purge::All`].
    All,
}

/// A URL without its scheme and port, or a path on any host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UrlPattern {
    /// `None` matches every host.
    host: Option<String>,
    /// The normalized path, and the query.
    target: String,
}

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

impl Purge {
    /// A purge of the responses with `tag`.
    ///
    /// # Errors
    /// No response can have this tag.
    pub fn tag(tag: &str) -> Result<Purge, PurgeError> {
        let is_invalid = tag.bytes().any(is_separator) || tag.contains(char::is_control);
        if tag.is_empty() || is_invalid { Err(PurgeError::Tag) } else { Ok(Purge::Tag(tag.into())) }
    }

    /// The kind of this purge.
    pub fn kind(&self) -> PurgeKind {
        match self {
            Purge::Url(_) => PurgeKind::Url,
            Purge::Prefix(_) => PurgeKind::Prefix,
            Purge::Tag(_) => PurgeKind::Tag,
            Purge::All => PurgeKind::All,
            Purge::Soft(purge) => purge.kind(),
        }
    }

    /// Makes the purge soft if `is_soft` is set.
    #[must_use]
    pub fn soft_if(self, is_soft: bool) -> Purge {
        if is_soft { Purge::Soft(Box::new(self)) } else { self }
    }

    /// Whether the purge keeps the responses as stale ones.
    pub fn is_soft(&self) -> bool {
        matches!(self, Purge::Soft(_))
    }

    /// The additional purges that cover the same requests on a route with `ignored` parameters.
    pub(super) fn without_parameters(&self, ignored: &IgnoredNames) -> Vec<Purge> {
        let (url, is_prefix) = match self {
            Purge::Url(url) => (url, false),
            Purge::Prefix(url) => (url, true),
            Purge::Tag(_) | Purge::All => return Vec::new(),
            Purge::Soft(purge) => {
                let purges = purge.without_parameters(ignored).into_iter();
                return purges.map(|purge| purge.soft_if(true)).collect();
            }
        };
        let Some((path, query)) = url.target.split_once('?') else { return Vec::new() };
        let with_query = |query: Option<&str>| UrlPattern {
            host: url.host.clone(),
            target: query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}")),
        };
        let kept = if is_prefix {
            ignored.filter_query_prefix(query)
        } else {
            ignored.filter_query(query)
        };
        let mut purges = match kept.as_deref() {
            kept if !is_prefix => vec![Purge::Url(with_query(kept))],
            None => vec![Purge::Url(with_query(None)), Purge::Prefix(with_query(Some("")))],
            kept => vec![Purge::Prefix(with_query(kept))],
        };
        purges.retain(|purge| purge != self);
        purges
    }
}

/// Writes the URL, prefix or tag, or `*` for everything.
impl fmt::Display for Purge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Purge::Url(url) | Purge::Prefix(url) => url.fmt(f),
            Purge::Tag(tag) => f.write_str(tag),
            Purge::All => f.write_str("*"),
            Purge::Soft(purge) => purge.fmt(f),
        }
    }
}

impl PurgeKind {
    /// All kinds, in declaration order.
    pub const ALL: [PurgeKind; 4] =
        [PurgeKind::Url, PurgeKind::Prefix, PurgeKind::Tag, PurgeKind::All];

    /// The label in metrics and logs.
    pub fn label(self) -> &'static str {
        match self {
            PurgeKind::Url => "url",
            PurgeKind::Prefix => "prefix",
            PurgeKind::Tag => "tag",
            PurgeKind::All => "all",
        }
    }
}

impl UrlPattern {
    /// Parses `https://host/path?query`, the same without a scheme, or `/path?query`.
    ///
    /// # Errors
    /// `text` is none of these.
    pub fn parse(text: &str) -> Result<UrlPattern, PurgeError> {
        if text.contains(|character: char| character == ' ' || character.is_control()) {
            return Err(PurgeError::Character);
        }
        let text = text.split('#').next().unwrap_or_default();
        let is_http =
            |scheme: &str| ["http", "https"].iter().any(|s| scheme.eq_ignore_ascii_case(s));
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
                Some(Some(host).filter(|host| !host.is_empty()).ok_or(PurgeError::Url)?)
            }
            _ => return Err(PurgeError::Url),
        };
        let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
        let path = path::normalize(if path.is_empty() { "/" } else { path })?;
        let mut target = String::new();
        write_target(&mut target, &path, query);
        Ok(UrlPattern { host, target })
    }

    /// Builds a pattern from the [`host`](Self::host) and [`target`](Self::target) of another. The
    /// target of a prefix may be cut anywhere, even inside a percent-encoded byte.
    pub fn from_normalized(host: Option<&str>, target: &str) -> UrlPattern {
        UrlPattern { host: host.map(str::to_owned), target: target.to_owned() }
    }

    /// The lowercase host, or `None` for any host.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// The normalized path, and the query.
    pub fn target(&self) -> &str {
        &self.target
    }

    /// The resource URL of this pattern on the host `authority`, or `None` if it names another host.
    pub fn on_host(&self, authority: &str) -> Option<String> {
        let mut url = format!("{}{HOST_SEPARATOR}", self.target);
        write_host(&mut url, authority);
        self.exact().contains(&url).then_some(url)
    }

    /// The resource URLs that equal this pattern.
    pub(super) fn exact(&self) -> UrlRange {
        let host = self.host().unwrap_or_default();
        let start = format!("{}{HOST_SEPARATOR}{host}", self.target);
        UrlRange { start, host: self.host.clone() }
    }

    /// The resource URLs that start with this pattern.
    pub(super) fn prefix(&self) -> UrlRange {
        UrlRange { start: self.target.clone(), host: self.host.clone() }
    }
}

/// Writes the form that [`UrlPattern::parse`] reads back.
impl fmt::Display for UrlPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host().unwrap_or_default(), self.target)
    }
}

/// A set of resource URLs. In sorted order, they are among the URLs that begin with `start`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UrlRange {
    pub(super) start: String,
    host: Option<String>,
}

impl UrlRange {
    pub(super) fn contains(&self, url: &str) -> bool {
        let host = url.rsplit(HOST_SEPARATOR).next();
        url.starts_with(&self.start) && self.host.as_deref().is_none_or(|own| Some(own) == host)
    }
}

/// Tags are stored as hashes. A collision would only purge too much.
pub(super) fn hash_tag(tag: &[u8]) -> u64 {
    stable_hash(0, &tag.to_ascii_lowercase())
}
