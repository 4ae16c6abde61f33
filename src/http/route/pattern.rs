//! What a route asks of a request, from the words of a configuration.

use std::cmp::Reverse;

use regex::bytes::{Regex, RegexBuilder};

use super::super::path::{PathFault, comparable, normalize};
use super::HostPattern;

/// The most bytes that a regular expression may take compiled: enough for any path, and
/// `(a{999}){999}` is a fault instead of an outage.
const MAX_REGEX_SIZE: usize = 256 << 10;

/// The most bytes that each thread keeps of an expression's states, which odd paths could fill.
const MAX_REGEX_STATES: usize = 64 << 10;

/// The `match` of a route. What is left out does not restrict it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MatchPlan {
    /// The host; `None`: every one, and none.
    pub host: Option<HostPattern>,
    /// The path.
    pub path: PathPattern,
    /// One of these, made by [`method`]; empty: any. `GET` means `HEAD` as well, where no route for that
    /// takes the request.
    pub methods: Vec<String>,
    /// All of these, made by [`header`]: a field of the name has exactly one of the values. Of
    /// several fields with the name, any.
    pub headers: Vec<(String, Vec<String>)>,
}

/// The path that a route is for, made by its constructors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PathPattern {
    /// Every path, and the `*` of OPTIONS.
    #[default]
    Any,
    /// This path alone.
    Exact(String),
    /// The path and all below it; without a slash at the end.
    Prefix(String),
    /// What the expression finds something in.
    Regex(PathRegex),
}

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub struct PathRegex(pub(super) Regex);

/// Why a `match` is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatchFault {
    /// It is no path.
    #[error("`{text}` is not a valid path: {why}")]
    Path {
        /// As written.
        text: String,
        /// What is wrong.
        why: PathFault,
    },
    /// `/api/*`.
    #[error("`{0}`: `*` is not a wildcard here; a prefix needs none, and a literal `*` is `%2A`")]
    Star(String),
    /// It is no regular expression, or one with what takes unbounded time, like `(?=…)`.
    #[error("`{text}` is not a valid regular expression: {why}")]
    Regex {
        /// As written.
        text: String,
        /// What is wrong.
        why: String,
    },
    /// It is compared with the normal form, where such a character is encoded.
    #[error("`{0}` is not ASCII: write the character as it is sent, for example `%C3%A9` for é")]
    RegexNotAscii(String),
    /// It has what no method has.
    #[error("`{0}` is not a valid method")]
    Method(String),
    /// It has what no header's name has.
    #[error("`{0}` is not a valid header name")]
    HeaderName(String),
    /// A value with a control character, which no request has.
    #[error("the value for the header `{0}` has a control character")]
    HeaderValue(String),
}

impl PathPattern {
    /// This path alone. A slash at its end counts: `/api/` is another path than `/api`.
    ///
    /// # Errors
    /// It is no path, or has a `*` where others take one for a wildcard.
    pub fn exact(text: &str) -> Result<Self, MatchFault> {
        Ok(PathPattern::Exact(path(text)?))
    }

    /// The path and all below it, by whole segments: `/api` takes `/api/v1` and not `/apiary`.
    /// `/api/` means the same, and so also takes `/api`, as the Gateway API and Kubernetes' Ingress
    /// have it. `/` is every path.
    ///
    /// # Errors
    /// As those of [`PathPattern::exact`].
    pub fn prefix(text: &str) -> Result<Self, MatchFault> {
        let path = path(text)?;
        Ok(match path.trim_end_matches('/') {
            "" => PathPattern::Any,
            prefix => PathPattern::Prefix(prefix.to_owned()),
        })
    }

    /// The paths in which the expression is found: without `^` and `$` anywhere, as in nginx and
    /// Traefik. It sees the normal form, where `é` is `%C3%A9` and a space `%20`.
    ///
    /// # Errors
    /// It is no regular expression, or a too large one, or could never be found.
    pub fn regex(text: &str) -> Result<Self, MatchFault> {
        if !text.is_ascii() {
            return Err(MatchFault::RegexNotAscii(text.to_owned()));
        }
        let built = regex_builder(text).build();
        built.map(|regex| PathPattern::Regex(PathRegex(regex))).map_err(|error| {
            // The text is drawn above its last line.
            let why = error.to_string();
            let why = why.lines().last().unwrap_or_default();
            let why = why.strip_prefix("error: ").unwrap_or(why).to_owned();
            MatchFault::Regex { text: text.to_owned(), why }
        })
    }

    /// The pattern that matches lowercase paths in place of this one.
    pub(super) fn caseless(&self) -> Self {
        match self {
            PathPattern::Any => PathPattern::Any,
            PathPattern::Exact(path) => PathPattern::Exact(path.to_ascii_lowercase()),
            PathPattern::Prefix(path) => PathPattern::Prefix(path.to_ascii_lowercase()),
            PathPattern::Regex(PathRegex(regex)) => {
                let text = regex.as_str();
                let built = regex_builder(text).case_insensitive(!selects_by_case(text)).build();
                PathPattern::Regex(PathRegex(built.unwrap_or_else(|_| regex.clone())))
            }
        }
    }

    /// The sign of its kind, as nginx has it, and the text.
    pub(super) fn signed(&self) -> (&'static str, &str) {
        match self {
            PathPattern::Any => ("", "/"),
            PathPattern::Exact(path) => ("=", path),
            PathPattern::Prefix(path) => ("", path),
            PathPattern::Regex(regex) => ("~", regex.0.as_str()),
        }
    }
}

/// A method of a route. Methods have a case: `get` is taken for `GET`, a word of one's own is kept.
///
/// # Errors
/// No request could have it.
pub fn method(text: &str) -> Result<String, MatchFault> {
    const KNOWN: [&str; 9] =
        ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];
    if !is_token(text) {
        return Err(MatchFault::Method(text.to_owned()));
    }
    let known = KNOWN.iter().find(|known| known.eq_ignore_ascii_case(text));
    Ok(known.map_or(text, |known| known).to_owned())
}

/// A header of a route: its name in lower case, and the whole value, without white space around it.
///
/// # Errors
/// No request could have it.
pub fn header(name: &str, value: &str) -> Result<(String, String), MatchFault> {
    if !is_token(name) {
        return Err(MatchFault::HeaderName(name.to_owned()));
    }
    let value = value.trim_matches([' ', '\t']);
    if value.bytes().any(|byte| byte.is_ascii_control() && byte != b'\t') {
        return Err(MatchFault::HeaderValue(name.to_owned()));
    }
    Ok((name.to_ascii_lowercase(), value.to_owned()))
}

impl MatchPlan {
    /// Orders the routes of one path: the least comes first.
    pub(super) fn precedence(&self, index: usize) -> (bool, Reverse<usize>, usize) {
        (self.methods.is_empty(), Reverse(self.headers.len()), index)
    }
}

impl PartialEq for PathRegex {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for PathRegex {}

/// Whether an expression has an uppercase-only class, and so distinguishes case on purpose.
fn selects_by_case(regex: &str) -> bool {
    let is_uppercase = |class: &str| class.contains("A-Z") && !class.contains("a-z");
    regex.contains(":upper:") || regex.split(['[', ']']).any(is_uppercase)
}

fn regex_builder(text: &str) -> RegexBuilder {
    let mut builder = RegexBuilder::new(text);
    builder.unicode(false).size_limit(MAX_REGEX_SIZE).dfa_size_limit(MAX_REGEX_STATES);
    builder
}

fn path(text: &str) -> Result<String, MatchFault> {
    if text.ends_with('*') || text.contains("/*/") {
        return Err(MatchFault::Star(text.to_owned()));
    }
    let normal = normalize(text).map_err(|why| MatchFault::Path { text: text.to_owned(), why })?;
    Ok(comparable(&normal).into_owned())
}

/// RFC 9110, section 5.6.2.
fn is_token(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(allowed)
}
