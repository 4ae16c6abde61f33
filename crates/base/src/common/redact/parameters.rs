//! Locates the secrets in queries, URLs and connection strings.
//!
//! Backends disagree on what separates parameters. A name may therefore start after any of `&;?#`,
//! but a secret value extends to the next `&`.

use std::borrow::Cow;
use std::ops::Range;

use super::values::{has_jwt, has_scheme, is_phrase, looks_secret};
use super::{Mask, Syntax, redact_embedded_userinfo, userinfo_ranges};
use crate::common::text::percent;

/// Maximum number of layers of URL encoding in which secrets are recognized.
const MAX_ENCODING_LAYERS: usize = 4;

/// The parameter of an authorization code (RFC 6749, section 4.1.2). Its name alone is too common to mask.
const OAUTH_CODE: &str = "code";

/// Text that indicates a parameter, a JWT or an encoded URL in a path segment. Any other segment is
/// a name, such as `Bearer%20bonds.pdf`.
const SEGMENT_MARKERS: [&str; 5] = ["=", "eyJ", "%3", "%25", "%40"];

/// Finds the `name=value` pairs that may be credentials in a configured query or database
/// connection string. For each pair, returns the offset of the name and the range of the value.
pub fn secret_parameters(text: &str) -> Vec<(usize, Range<usize>)> {
    let scanner = Scanner { mask: Mask::DEFAULT, is_secret: &|_, value| looks_secret(value) };
    let secrets = split_with_offsets(text, &['?', '&', ';', ' ']).filter_map(|(start, pair)| {
        Some((start, start + scanner.secret_start(pair)?..start + pair.len()))
    });
    secrets.collect()
}

/// Finds the byte ranges to mask. The ranges are in ascending order and do not overlap.
pub struct Scanner<'a> {
    /// The rules that all outputs share.
    pub mask: Mask<'a>,
    /// Selects further parameters by their name and value.
    pub is_secret: &'a dyn Fn(&str, &str) -> bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(mask: Mask<'a>) -> Self {
        Scanner { mask, is_secret: &|_, _| false }
    }

    /// Finds the secrets in the path, the query and the fragment of `url`.
    pub fn scan_url(&self, url: &str) -> Vec<Range<usize>> {
        let (path, query) = url.split_once(['?', '#']).unwrap_or((url, ""));
        let mut secrets = Vec::new();
        for (offset, segment) in split_with_offsets(path, &['/']) {
            if SEGMENT_MARKERS.iter().any(|marker| segment.contains(marker)) {
                self.scan(segment, offset, &mut secrets);
            }
        }
        self.scan(query, path.len() + 1, &mut secrets);
        let is_valid = url.starts_with('/') || url.contains("://");
        include_userinfo(url, if is_valid { Syntax::Valid } else { Syntax::Malformed }, secrets)
    }

    pub(super) fn scan_query(&self, query: &str) -> Vec<Range<usize>> {
        let mut secrets = Vec::new();
        self.scan(query, 0, &mut secrets);
        include_userinfo(query, Syntax::Valid, secrets)
    }

    /// Appends the byte range of each secret in `query` to `secrets`. `offset` is the position of
    /// `query` in the text that is masked.
    fn scan(&self, query: &str, mut offset: usize, secrets: &mut Vec<Range<usize>>) {
        let has_oauth_code = self.has_oauth_code(query);
        for parameter in query.split('&') {
            let end = offset + parameter.len();
            let start = if has_oauth_code && is_code(parameter) {
                Some(OAUTH_CODE.len() + 1)
            } else {
                self.secret_start(parameter)
            };
            secrets.extend(start.map(|start| offset + start..end));
            offset = end + 1;
        }
    }

    /// The offset of the first secret in `parameter`, which contains no `&`.
    fn secret_start(&self, parameter: &str) -> Option<usize> {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        // A simple `name=value` pair needs no decoding or further splitting.
        if is_plain(name) && is_plain(value) {
            return (!value.is_empty() && self.hides(name, value)).then_some(name.len() + 1);
        }
        let mut pairs = split_with_offsets(parameter, &[';', '?', '#']);
        let (offset, pair) = pairs.find(|(_, pair)| self.has_secret(pair, MAX_ENCODING_LAYERS))?;
        let start = match pair.split_once('=') {
            // The text before `=` can be a token or an encoded URL instead of a name.
            Some((name, _)) if !self.has_secret(name, MAX_ENCODING_LAYERS) => {
                offset + name.len() + 1
            }
            _ => offset,
        };
        // Base64 padding is not a value.
        parameter[start..].bytes().any(|byte| byte != b'=').then_some(start)
    }

    /// Whether `text` contains a secret as it is, or after it is decoded up to `layers` times.
    fn has_secret(&self, text: &str, layers: usize) -> bool {
        if has_jwt(text) || text.split(['&', ';', '?', '#']).any(|pair| self.is_secret_pair(pair)) {
            return true;
        }
        if self.has_oauth_code(text) {
            return true;
        }
        let decoded = form_decode(text);
        layers > 0
            && decoded != text
            && (redact_embedded_userinfo(&decoded) != decoded
                || self.has_secret(&decoded, layers - 1))
    }

    /// Whether `pair`, which is `name=value` or a bare value, has a secret name or contains a token
    /// such as `Bearer abc`.
    fn is_secret_pair(&self, pair: &str) -> bool {
        let is_token = |value: &str| has_scheme(value) && !is_phrase(value);
        let Some((name, value)) = pair.split_once('=') else { return is_token(pair) };
        let name = form_decode(name);
        if self.hides(&name, value) || is_token(value) && !self.mask.is_public(&name) {
            return true;
        }
        // A value can itself be a query, as in `state=token%3Dabc`.
        is_token(pair)
            || value.split_once('=').is_some_and(|(name, value)| {
                let is_name = !name.contains([' ', ',', '/', '%', '+']);
                is_name && !matches!(value, "" | "=") && self.hides(name, value) || is_token(value)
            })
    }

    fn hides(&self, name: &str, value: &str) -> bool {
        // A phrase such as `token ring` is not a secret in any output.
        self.mask.hides_parameter(name)
            || (self.is_secret)(name, value) && !is_phrase(value)
            || name == OAUTH_CODE
                && value.split('.').any(looks_secret)
                && !self.mask.is_public(name)
    }

    /// Whether `query` has the `code` and `state` of an OAuth authorization response.
    fn has_oauth_code(&self, query: &str) -> bool {
        let parameters = || query.split(['&', '?', '#']);
        query.contains("state=")
            && parameters().any(|parameter| parameter.starts_with("state="))
            && parameters().any(is_code)
            && !self.mask.is_public(OAUTH_CODE)
    }
}

fn is_code(parameter: &str) -> bool {
    parameter.split_once('=').is_some_and(|(name, value)| name == OAUTH_CODE && !value.is_empty())
}

/// Whether `text` needs no scan for embedded secrets. It must contain no parameter delimiter, no
/// URL encoding, no space as in `Bearer abc`, and no `J` as in the `eyJ` that starts a JWT.
#[inline]
pub(super) fn is_plain(text: &str) -> bool {
    !text.bytes().any(|byte| matches!(byte, b'=' | b'%' | b'+' | b' ' | b';' | b'?' | b'#' | b'J'))
}

/// Extends each range in `secrets` that covers the `@` of a URL back to the start of the userinfo
/// (`user:password`). Userinfo is masked in a later pass, which recognizes it by its `@`.
///
/// In `https://user:abc;token=x@host`, for example, the value of `token` is `x@host`. Masking only
/// that value would remove the `@` and leave `user:abc` visible.
fn include_userinfo(
    text: &str,
    syntax: Syntax,
    mut secrets: Vec<Range<usize>>,
) -> Vec<Range<usize>> {
    if secrets.is_empty() {
        return secrets;
    }
    for userinfo in userinfo_ranges(text, syntax) {
        let at_sign = userinfo.end;
        // The ranges are sorted, so only the first one that ends after the `@` can cover it.
        let index = secrets.partition_point(|secret| secret.end <= at_sign);
        if let Some(secret) = secrets.get_mut(index)
            && secret.contains(&at_sign)
        {
            secret.start = secret.start.min(userinfo.start);
        }
    }
    merge_overlapping(secrets)
}

/// Sorts `ranges`, and joins the ranges that overlap.
fn merge_overlapping(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let overlaps = next.start < previous.end;
        if overlaps {
            previous.end = previous.end.max(next.end);
        }
        overlaps
    });
    ranges
}

/// Splits `text` at the ASCII `separators`, and returns each part with its byte offset.
fn split_with_offsets<'t>(
    text: &'t str,
    separators: &'static [char],
) -> impl Iterator<Item = (usize, &'t str)> {
    let mut next = 0;
    text.split(separators).map(move |part| {
        let offset = next;
        next += part.len() + 1;
        (offset, part)
    })
}

fn form_decode(text: &str) -> Cow<'_, str> {
    if !text.contains(['%', '+']) {
        return text.into();
    }
    String::from_utf8_lossy(&percent::form_decode(text)).into_owned().into()
}
