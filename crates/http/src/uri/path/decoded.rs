//! `http.match_path`: the form of the path that routes match.
//!
//! nginx decodes every escape once, merges slashes and resolves dot segments before it selects a
//! location (`ngx_http_parse_complex_uri`). The `decoded` mode gets the same result in two steps:
//!
//! | Form | `/a%2F/%40b%20c` becomes | Used by |
//! | --- | --- | --- |
//! | Comparable | `/a/@b%20c` | `path` and `path_prefix` |
//! | Subject | `/a/@b c` | `path_regex` and its captures |
//!
//! Only the first step decodes slashes and newlines. The ambiguity check skips that step to look up
//! the undecoded path.

use std::borrow::Cow;

use super::{
    decode, decode_pchars, dot_count, encode, has_dot_segments, is_pchar, normalize, replace_prefix,
};

/// The form of the path that the routes of a rule match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PathMatching {
    /// The normal form, in which `%2F` is part of a segment and `é` is `%C3%A9`.
    #[default]
    Normalized,
    /// The bytes that nginx matches its locations against.
    Decoded,
}

impl PathMatching {
    /// The path that replaces `raw_path` for all purposes, if a `..` follows a segment with an encoded
    /// slash. nginx reads `/a%2Fb/../c` as `/a/c`, whereas its normal form is `/c`.
    #[inline]
    pub fn resolve_parents(self, raw_path: &str) -> Option<String> {
        if self.accepts(raw_path) { None } else { resolve_decoded_segments(raw_path) }
    }

    /// Whether routes can match `raw_path`, which [`normalize`] has accepted. After
    /// [`PathMatching::resolve_parents`], this fails only if a `..` leaves the root, as it does in nginx.
    #[inline]
    pub fn accepts(self, raw_path: &str) -> bool {
        self == PathMatching::Normalized || has_unambiguous_parents(raw_path)
    }

    /// Converts a normalized path to the form that exact paths and prefixes are compared in.
    #[inline]
    pub fn comparable(self, normalized: &str) -> Cow<'_, str> {
        // Most paths have no escapes, and a byte search is cheaper than a `char` search.
        if !normalized.as_bytes().contains(&b'%') {
            return Cow::Borrowed(normalized);
        }
        match self {
            PathMatching::Normalized => decode_pchars(normalized),
            PathMatching::Decoded => Cow::Owned(decode_separators(normalized)),
        }
    }

    /// Converts a comparable path to the bytes that regular expressions search.
    #[inline]
    pub fn subject(self, comparable: &str) -> Cow<'_, [u8]> {
        match self {
            PathMatching::Normalized => Cow::Borrowed(comparable.as_bytes()),
            PathMatching::Decoded => decode_other_escapes(comparable),
        }
    }

    /// Whether `strip_prefix` removes `prefix` from `raw_path`.
    pub fn is_below(self, raw_path: &str, prefix: &str) -> bool {
        if self == PathMatching::Normalized {
            return replace_prefix(raw_path, prefix, "").is_some();
        }
        let prefix = decode_slashes(prefix);
        replace_prefix(&decode_prefix(raw_path, &prefix), &prefix, "").is_some()
    }

    /// Whether this mode decodes a slash or a newline in `normalized`. A backend that leaves them
    /// encoded may then serve a path of another route.
    #[inline]
    pub fn decodes_separator(self, normalized: &str) -> bool {
        self == PathMatching::Decoded && (normalized.contains("%2F") || normalized.contains("%0A"))
    }
}

/// Turns the encoded slashes of a normalized path into separators, and removes the empty and `.`
/// segments that appear. The result is normalized too.
pub fn decode_slashes(normalized: &str) -> String {
    let mut path = String::with_capacity(normalized.len());
    let mut rest = Some(normalized);
    while let Some(text) = rest {
        let (segment, after) = split_segment(text);
        if !matches!(segment, "" | ".") {
            path.push_str(segment);
        }
        if after.is_some() && !path.ends_with('/') {
            path.push('/');
        }
        rest = after;
    }
    path
}

/// Respells the start of `raw_path` with plain slashes, if the path is below `prefix` only after
/// decoding. [`replace_prefix`] can then remove the prefix. The rest of the path stays encoded.
pub fn decode_prefix<'p>(raw_path: &'p str, prefix: &str) -> Cow<'p, str> {
    if !has_encoded_slash(raw_path) || replace_prefix(raw_path, prefix, "").is_some() {
        return Cow::Borrowed(raw_path);
    }
    let Ok(normalized) = normalize(raw_path) else { return Cow::Borrowed(raw_path) };
    // A `..` could remove one of the segments that are counted below.
    let mut rest = Some(if has_dot_segments(raw_path) { &*normalized } else { raw_path });
    let mut missing = prefix.split('/').filter(|segment| !segment.is_empty()).count();
    let mut path = String::with_capacity(raw_path.len());
    while let Some(text) = rest {
        let (segment, after) = split_segment(text);
        let is_name = !matches!(dot_count(segment), Some(0 | 1));
        if is_name && missing == 0 {
            path.push_str(text);
            break;
        }
        if is_name {
            path.push_str(segment);
            missing -= 1;
        }
        if after.is_some() && !path.ends_with('/') {
            path.push('/');
        }
        rest = after;
    }
    match replace_prefix(&path, prefix, "") {
        Some(_) => Cow::Owned(path),
        None => Cow::Borrowed(raw_path),
    }
}

/// Appends decoded `bytes` to `path`, and percent-encodes those that a path cannot contain.
pub(crate) fn push_encoded(path: &mut String, bytes: &[u8]) {
    for &byte in bytes {
        if is_pchar(byte) || byte == b'/' {
            path.push(char::from(byte));
        } else {
            path.extend(encode(byte).map(char::from));
        }
    }
}

/// Whether each `..` in `raw_path` removes a segment, and that segment has no encoded slash.
#[inline(never)]
fn has_unambiguous_parents(raw_path: &str) -> bool {
    if !has_dot_segments(raw_path) {
        return true;
    }
    let mut names = Vec::new();
    for segment in raw_path.split('/') {
        match dot_count(segment) {
            None => names.push(segment),
            Some(2) if names.pop().is_none_or(has_encoded_slash) => return false,
            Some(_) => {}
        }
    }
    true
}

/// Decodes the slashes of `raw_path`, and then resolves its dot segments. Returns `None` if the path
/// is invalid or leaves the root.
#[cold]
fn resolve_decoded_segments(raw_path: &str) -> Option<String> {
    normalize(raw_path).ok()?;
    let mut path = String::from("/");
    let mut rest = Some(raw_path);
    while let Some(text) = rest {
        let (segment, after) = split_segment(text);
        match dot_count(segment) {
            Some(2) => path.truncate(path[..path.len() - 1].rfind('/')? + 1),
            Some(_) => {}
            None => path.extend([segment, if after.is_some() { "/" } else { "" }]),
        }
        rest = after;
    }
    Some(path)
}

#[inline(never)]
fn decode_separators(normalized: &str) -> String {
    decode_pchars(&decode_slashes(normalized)).replace("%0A", "\n")
}

/// Decodes every escape except those of a slash and a newline.
#[inline(never)]
fn decode_other_escapes(comparable: &str) -> Cow<'_, [u8]> {
    let mut rest = comparable.as_bytes();
    if !rest.contains(&b'%') {
        return Cow::Borrowed(rest);
    }
    let mut bytes = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        let (byte, length) = match decode(rest) {
            None | Some(b'/' | b'\n') => (first, 1),
            Some(byte) => (byte, 3),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    Cow::Owned(bytes)
}

fn has_encoded_slash(text: &str) -> bool {
    text.contains("%2F") || text.contains("%2f")
}

/// Splits `text` at its first plain or encoded slash. The second part is `None` if it has neither.
fn split_segment(text: &str) -> (&str, Option<&str>) {
    let bytes = text.as_bytes();
    for index in 0..bytes.len() {
        match bytes[index..] {
            [b'/', ..] => return (&text[..index], Some(&text[index + 1..])),
            [b'%', b'2', b'F' | b'f', ..] => return (&text[..index], Some(&text[index + 3..])),
            _ => {}
        }
    }
    (text, None)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::PathMatching::Decoded;
    use super::*;

    const RAW_PATH: &str =
        "/(/|/|a|api|\\.|/\\.\\./|%2e|%61|%2F|%2f|%0A|%0a|%FF|%25|2F|0A|;|%3b|%40|é|%20){0,12}";

    /// The bytes that routes match, or `None` if the request gets 400.
    fn subject(raw_path: &str) -> Option<Vec<u8>> {
        let resolved = Decoded.resolve_parents(raw_path);
        let raw_path = resolved.as_deref().unwrap_or(raw_path);
        let normalized = normalize(raw_path).ok().filter(|_| Decoded.accepts(raw_path))?;
        Some(Decoded.subject(&Decoded.comparable(&normalized)).into_owned())
    }

    /// A model of nginx that decodes the whole path first, and then resolves its segments.
    fn nginx_uri(raw_path: &str) -> Option<Vec<u8>> {
        let (mut bytes, mut rest) = (Vec::new(), raw_path.as_bytes());
        while let Some(&first) = rest.first() {
            bytes.push(decode(rest).unwrap_or(first));
            rest = &rest[if first == b'%' { 3 } else { 1 }..];
        }
        let (mut names, mut ends_in_slash) = (Vec::new(), false);
        for segment in bytes.split(|byte| *byte == b'/') {
            ends_in_slash = matches!(segment, b"" | b"." | b"..");
            if segment == b".." {
                names.pop()?;
            } else if !ends_in_slash {
                names.push([b"/", segment].concat());
            }
        }
        names.extend(ends_in_slash.then(|| b"/".to_vec()));
        Some(names.concat())
    }

    #[test]
    fn decodes_each_escape_once() {
        for (raw_path, expected) in [
            ("/a%2Fb%2f%2F.%2Fc", &b"/a/b/c"[..]),
            ("/a%2F.", b"/a/"),
            ("/%252F%250A%25", b"/%2F%0A%"),
            ("/a%0a%FF%20%3F", b"/a\n\xFF ?"),
            ("/x/../a%2Fb", b"/a/b"),
            ("/a%2Fb/../c", b"/a/c"),
            ("/a/%2f/./../c", b"/c"),
            ("/a%2Fb/../..", b"/"),
            ("*", b"*"),
        ] {
            assert_eq!(subject(raw_path).as_deref(), Some(expected), "{raw_path}");
        }
    }

    #[test]
    fn rejects_a_parent_that_leaves_the_root() {
        for raw_path in ["/../a", "/a/%2e%2e/..", "/a%2Fb/../../../c", "/%2f/../c"] {
            assert_eq!(subject(raw_path), None, "{raw_path}");
            assert!(PathMatching::Normalized.accepts(raw_path));
        }
    }

    #[test]
    fn decodes_only_the_slashes_of_a_prefix() {
        for (raw_path, expected) in [
            ("/a%2Fb%2fc%2fd|", "/a/b/c%2fd|"),
            ("/.%2F%61/b%2F%2e%2F", "/%61/b/"),
            ("/x/../a%2Fb", "/a/b"),
            ("/a/b/%2Fc", "/a/b/%2Fc"),
            ("/a%2Fbc", "/a%2Fbc"),
        ] {
            assert_eq!(decode_prefix(raw_path, "/a/b/"), expected, "{raw_path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            failure_persistence: None,
            ..Default::default()
        })]

        #[test]
        fn agrees_with_nginx_on_every_valid_path(raw_path in RAW_PATH) {
            match normalize(&raw_path) {
                Ok(_) => prop_assert_eq!(subject(&raw_path), nginx_uri(&raw_path)),
                Err(_) => prop_assert!(raw_path.replace("%2e", ".").contains("..")),
            }
        }

        #[test]
        fn encoding_a_subject_again_preserves_it(raw_path in RAW_PATH) {
            if let Some(bytes) = subject(&raw_path) {
                let mut encoded = String::new();
                push_encoded(&mut encoded, &bytes);
                prop_assert_eq!(subject(&encoded), Some(bytes));
            }
        }

        #[test]
        fn a_matched_prefix_is_always_removed(start in "/(%2F|\\.%2f)?a(/|%2F)", rest in RAW_PATH) {
            let raw_path = [&start, &rest[1..]].concat();
            let raw_path = Decoded.resolve_parents(&raw_path).unwrap_or(raw_path);
            if let Some(bytes) = subject(&raw_path)
                && let Some(below) = bytes.strip_prefix(b"/a/")
            {
                let respelled = decode_prefix(&raw_path, "/a");
                let replaced = replace_prefix(&respelled, "/a", "/v").unwrap();
                prop_assert_eq!(nginx_uri(&replaced), Some([b"/v/", below].concat()));
            }
        }
    }
}
