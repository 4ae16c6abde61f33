//! The claims of a token, and the paths that select them.

use std::borrow::Cow;
use std::slice;

use serde_json::{Map, Value};

use super::TokenError;
use super::key_row::KeyRow;
use crate::auth::api_keys::{KeyHash, KeyId, marks_inactive};

/// From this magnitude on, different integers parse to the same `f64`.
const MIN_INEXACT_FLOAT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
/// Approximate size of the first node of a JSON object's B-tree.
const OBJECT_OVERHEAD: usize = 640;

/// Claims whose strings are space-separated lists (RFC 8693, section 4.2). Other strings are never
/// split, because the group `not admin` must not count as `admin`.
const SCOPE_CLAIMS: [&str; 3] = ["scope", "scopes", "scp"];

/// The payload of a token, or the columns of an API key.
#[derive(Debug)]
pub struct Claims {
    all: Map<String, Value>,
    /// `iss`. Every request checks it and `aud`, so both are extracted once.
    issuer: Option<Box<str>>,
    /// The values of `aud`.
    pub(super) audiences: Vec<String>,
    /// `exp`, in Unix milliseconds.
    pub(super) expires_ms: u64,
    /// `nbf` in Unix milliseconds, or 0.
    pub(super) not_before_ms: u64,
    /// The ID and the claims of an API key, for which `all` is empty.
    api_key: Option<(KeyId, KeyRow)>,
}

/// The name of a claim, or the names of nested claims separated by dots.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClaimPath(Box<str>);

/// Why a claim path is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimPathError {
    /// The path or one of its names is empty.
    #[error("a claim name is empty")]
    EmptyName,
    /// The path uses a syntax that would silently match nothing.
    #[error("a claim is written without `$.`, `claim:`, brackets, quotes or escapes")]
    ForeignSyntax,
}

impl ClaimPath {
    /// Parses a path such as `org.id` or `https://example.com/roles`.
    ///
    /// # Errors
    /// The text is not a path.
    pub fn parse(text: &str) -> Result<Self, ClaimPathError> {
        if text.split('.').any(|name| name.trim().is_empty()) {
            return Err(ClaimPathError::EmptyName);
        }
        if ["$.", "claim:"].iter().any(|prefix| text.starts_with(prefix))
            || text.contains(['[', ']', '{', '}', '"', '\\'])
            || !is_header_safe(text)
        {
            return Err(ClaimPathError::ForeignSyntax);
        }
        Ok(ClaimPath(text.into()))
    }

    /// The path as it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Claims {
    /// Parses a JSON object. Of two claims with one name the last applies (RFC 7519, section 4).
    ///
    /// # Errors
    /// The JSON or a registered claim is malformed, or `exp` is missing.
    pub fn parse(json: &[u8]) -> Result<Self, TokenError> {
        let all: Map<String, Value> =
            serde_json::from_slice(json).map_err(|_| TokenError::Malformed)?;
        let expires_ms = date_ms(&all, "exp")?.ok_or(TokenError::NoExpiry)?;
        Claims::from_object(all, expires_ms)
    }

    /// Creates claims that expire at `expires_ms`, whatever `exp` in `all` says.
    ///
    /// # Errors
    /// A registered claim is malformed.
    pub fn from_object(all: Map<String, Value>, expires_ms: u64) -> Result<Self, TokenError> {
        let not_before_ms = date_ms(&all, "nbf")?.unwrap_or(0);
        let issuer = all.get("iss").and_then(Value::as_str).map(Box::<str>::from);
        let audiences = scalars(all.get("aud")).map(Cow::into_owned).collect();
        let claims = Claims { all, issuer, audiences, expires_ms, not_before_ms, api_key: None };
        // The subject reaches backends as `{identity}`.
        if claims.subject().is_some_and(|subject| !is_header_safe(&subject)) {
            return Err(TokenError::InvalidSubject);
        }
        let has_valid_issuer = claims.all.get("iss").is_none_or(Value::is_string);
        has_valid_issuer.then_some(claims).ok_or(TokenError::WrongIssuer)
    }

    /// Creates the claims of an API key.
    pub(in crate::auth) fn of_api_key(hash: KeyHash, row: KeyRow, expires_ms: u64) -> Self {
        Claims {
            all: Map::new(),
            issuer: None,
            audiences: Vec::new(),
            expires_ms,
            not_before_ms: 0,
            api_key: Some((hash.into(), row)),
        }
    }

    /// Whether the expiry time has been reached at `now_ms`, without any leeway.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.expires_ms
    }

    /// All claims of a JWT.
    pub fn as_object(&self) -> &Map<String, Value> {
        &self.all
    }

    /// The `iss` claim.
    pub fn issuer(&self) -> Option<&str> {
        self.issuer.as_deref()
    }

    /// The `user` column, if these are the claims of an API key.
    pub fn key_user(&self) -> Option<&str> {
        self.api_key.as_ref().map(|(_, row)| row.user())
    }

    /// The key's ID, if these are the claims of an API key.
    pub fn key_id(&self) -> Option<KeyId> {
        self.api_key.as_ref().map(|(id, _)| *id)
    }

    /// The lowercase names of the claims that mark an API key as inactive at `now_ms`.
    pub fn inactive_marks(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        let claims = self.api_key.iter().flat_map(|(_, row)| row.claims());
        claims
            .filter(move |(name, value)| marks_inactive(name, value, now_ms))
            .map(|(name, _)| name)
    }

    /// The `sub` claim of a JWT. Some issuers write it as a number.
    pub fn subject(&self) -> Option<Cow<'_, str>> {
        scalar_text(self.all.get("sub")?)
    }

    /// The scalar at `path`, or the scalars in the list at `path`.
    pub fn values<'c>(&'c self, path: &str) -> impl Iterator<Item = Cow<'c, str>> + use<'c> {
        scalars(find(&self.all, path)).chain(self.column(path))
    }

    /// Whether the claim at `path` is `wanted`, or lists it. For a scope claim, `wanted` can name
    /// several scopes, and the claim must list all of them.
    pub fn contains(&self, path: &str, wanted: &str) -> bool {
        if !SCOPE_CLAIMS.contains(&path) {
            return self.values(path).any(|value| value == wanted);
        }
        wanted.split_ascii_whitespace().all(|wanted| {
            self.values(path).any(|list| list.split(' ').any(|scope| scope == wanted))
        })
    }

    /// The scalar at `path`, or the scalars of a list joined by commas. A comma inside a list item
    /// becomes `%2C`, so that one item cannot pose as two. The text is never empty.
    pub fn text(&self, path: &str) -> Option<Cow<'_, str>> {
        self.column(path).or_else(|| joined_text(find(&self.all, path)?, |_| true))
    }

    /// Like [`Claims::text`], but nested data becomes JSON. Returns `None` if a header cannot carry
    /// the value unchanged. List items are omitted individually.
    pub fn header_value(&self, path: &str) -> Option<Cow<'_, str>> {
        if let Some(text) = self.column(path) {
            return is_header_safe(&text).then_some(text);
        }
        let value = find(&self.all, path)?;
        let is_container = |item: &Value| item.is_object() || item.is_array();
        let is_nested = value.is_object()
            || value.as_array().is_some_and(|items| items.iter().any(is_container));
        let text =
            if is_nested { value.to_string().into() } else { joined_text(value, is_header_safe)? };
        is_header_safe(&text).then_some(text)
    }

    /// Approximate bytes of heap memory in use.
    pub fn allocated(&self) -> usize {
        object_size(&self.all)
            + self.issuer().map_or(0, str::len)
            + self.audiences.capacity() * size_of::<String>()
            + self.audiences.iter().map(String::capacity).sum::<usize>()
    }

    fn column(&self, name: &str) -> Option<Cow<'_, str>> {
        let (_, row) = self.api_key.as_ref()?;
        row.get(name).map(Cow::Borrowed)
    }
}

/// Looks up a dotted `path` such as `org.id`. Names may contain dots themselves, so each dot is
/// tried as a separator, longest name first.
fn find<'v>(object: &'v Map<String, Value>, path: &str) -> Option<&'v Value> {
    object.get(path).or_else(|| {
        path.rmatch_indices('.')
            .find_map(|(dot, _)| find_within(object.get(&path[..dot])?, &path[dot + 1..]))
    })
}

/// Looks up a dotted `path` in an object or an array. In an array, the first segment is an index,
/// as in `0.name`.
fn find_within<'v>(parent: &'v Value, path: &str) -> Option<&'v Value> {
    let item = |index: &str| parent.get(index.parse::<usize>().ok()?);
    match (parent, path.split_once('.')) {
        (Value::Object(object), _) => find(object, path),
        (_, Some((index, rest))) => find_within(item(index)?, rest),
        (_, None) => item(path),
    }
}

fn scalars(claim: Option<&Value>) -> impl Iterator<Item = Cow<'_, str>> {
    let items = match claim {
        Some(Value::Array(items)) => items.as_slice(),
        Some(value) => slice::from_ref(value),
        None => &[],
    };
    items.iter().filter_map(scalar_text)
}

/// Formats a scalar, or joins the list items that `keep_item` accepts with commas. A comma inside
/// an item becomes `%2C`, so that one item cannot pose as two.
fn joined_text(value: &Value, keep_item: fn(&str) -> bool) -> Option<Cow<'_, str>> {
    let Value::Array(items) = value else { return scalar_text(value) };
    let items = items.iter().filter_map(scalar_text).filter(|item| keep_item(item));
    let items = items
        .map(|item| if item.contains(',') { Cow::Owned(item.replace(',', "%2C")) } else { item });
    items.reduce(|list, item| Cow::Owned(list.into_owned() + "," + item.as_ref()))
}

/// Formats a string, number or boolean as text. An empty string counts as a missing value.
fn scalar_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) if !text.is_empty() => Some(text.into()),
        Value::Bool(flag) => Some(if *flag { "true" } else { "false" }.into()),
        // A rounded ID could be another user's.
        Value::Number(number) if number.is_f64() => {
            let float = number.as_f64().filter(|float| float.abs() < MIN_INEXACT_FLOAT)?;
            Some(float.to_string().into())
        }
        Value::Number(number) => Some(number.to_string().into()),
        _ => None,
    }
}

/// Whether a backend would read `text` unchanged from a header.
fn is_header_safe(text: &str) -> bool {
    !text.bytes().any(|byte| byte.is_ascii_control()) && text.trim().len() == text.len()
}

/// Reads a date, which may have a fraction. Dates outside the range of `u64` saturate.
fn date_ms(claims: &Map<String, Value>, name: &str) -> Result<Option<u64>, TokenError> {
    let Some(value) = claims.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    Ok(Some((value.as_f64().ok_or(TokenError::InvalidDate)? * 1000.0) as u64))
}

fn object_size(object: &Map<String, Value>) -> usize {
    let entry = |(name, value): (&String, &Value)| {
        size_of::<(String, Value)>() + name.len() + value_size(value)
    };
    OBJECT_OVERHEAD + object.iter().map(entry).sum::<usize>()
}

fn value_size(value: &Value) -> usize {
    match value {
        Value::String(text) => text.capacity(),
        Value::Array(items) => {
            items.capacity() * size_of::<Value>() + items.iter().map(value_size).sum::<usize>()
        }
        Value::Object(object) => object_size(object),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}
