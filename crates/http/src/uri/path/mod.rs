//! Normalizes request paths into the single form used for routing, limits and authorization.
//!
//! This is the normal form of RFC 3986, section 6.2.2: unnecessary escapes are decoded, required
//! escapes use uppercase, and dot segments are resolved. Repeated slashes are merged, as in nginx
//! and most backends. The result is always ASCII.
//!
//! The backend receives the path as the client sent it. Ambiguous paths are therefore rejected,
//! because the backend might serve a different path than the one that was authorized. Differences
//! that matter only for some routes are listed by `interpretations`.

mod decoded;
mod interpretations;

use std::borrow::Cow;

pub(crate) use decoded::push_encoded;
pub use decoded::{PathMatching, decode_prefix, decode_slashes};
pub use interpretations::{Interpretation, interpretations};

/// Why a path is rejected. The result is a 400 for a request, or a configuration error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path is not absolute.
    #[error("a path must start with `/`")]
    Relative,
    /// An invalid escape, such as `100%` or `%zz`. Browsers send these, but nginx, Go, Node and
    /// Java also return 400, and lenient servers disagree (`%u002e` is a dot to some).
    #[error("`%` must be followed by two hexadecimal digits; write a literal `%` as `%25`")]
    InvalidEscape,
    /// A NUL byte, which truncates the path in a C string.
    #[error("a path must not contain a NUL byte, encoded or not")]
    Nul,
    /// A raw `?` or `#`. Clients send no fragment, and some backends cut it off.
    #[error("a path must not contain `?` or `#`; write them as `%3F` and `%23`")]
    Delimiter,
    /// A raw backslash. Browsers and some backends treat it as a slash, others as part of a name.
    #[error("a path must not contain a backslash; write it as `%5C`")]
    Backslash,
    /// `..;`, `..%2F` or `%5C..`, which some backends read as `..` and others as a name.
    #[error("`..` next to a `;`, a backslash or an encoded slash is ambiguous")]
    HiddenDots,
    /// `..` after an empty segment: `/a//../b` is `/a/b` per the RFC, but `/b` if slashes are
    /// merged.
    #[error("`..` after `//` is ambiguous")]
    DotsAfterEmptySegment,
}

/// Normalizes `path`, borrowing it if it is already normal. `*` is unchanged.
///
/// An encoded slash stays `%2F` and is not a separator, because package names and object keys
/// contain it. `..` at the root resolves to the root, as in RFC 3986 (section 5.2.4) and browsers,
/// so it is not ambiguous.
///
/// # Errors
/// The path is malformed or ambiguous.
#[inline]
pub fn normalize(path: &str) -> Result<Cow<'_, str>, PathError> {
    if path == "*" || is_normalized(path.as_bytes()) {
        return Ok(Cow::Borrowed(path));
    }
    normalize_slow(path).map(Cow::Owned)
}

/// Replaces the leading segments of `raw_path`, for `strip_prefix` (`replacement` is empty) and
/// `rewrite_prefix`. Removes the part that normalizes to `prefix`, in any spelling, and the dot
/// segments and slashes after it. The rest starts with one `/` and is kept byte for byte. A
/// trailing slash on `prefix` or `replacement` is ignored: `/api` becomes `/v2`, and `/api/`
/// becomes `/v2/`, as in the Gateway API.
///
/// Returns `None` if [`normalize`] rejects the path or it is not below `prefix`.
pub fn replace_prefix<'p>(
    raw_path: &'p str,
    prefix: &str,
    replacement: &str,
) -> Option<Cow<'p, str>> {
    let (normalized, prefix) = (normalize(raw_path).ok()?, normalize(prefix).ok()?);
    let prefix = to_comparable(prefix.trim_end_matches('/'));
    let next_byte = to_comparable(&normalized).strip_prefix(&*prefix)?.bytes().next();
    // The prefix must end at a segment boundary: `/api` does not match `/apis`.
    if next_byte.is_some_and(|byte| byte != b'/') || !raw_path.starts_with('/') {
        return None;
    }
    let rest = skip_segments(raw_path, prefix.matches('/').count());
    Some(match replacement.trim_end_matches('/') {
        "" if rest.is_empty() => Cow::Borrowed("/"),
        "" => Cow::Borrowed(rest),
        replacement => Cow::Owned([replacement, rest].concat()),
    })
}

/// Whether `raw_path` has a `.` or `..` segment, encoded or not.
pub fn has_dot_segments(raw_path: &str) -> bool {
    raw_path.split('/').any(|segment| matches!(dot_count(segment), Some(1 | 2)))
}

/// Whether a `normalized` path has a `.` that only some backends read as a segment, as in `.%2Fa`.
pub fn has_hidden_dot(normalized: &str) -> bool {
    normalized.split('/').any(|segment| hides_segment(segment, "."))
}

/// Converts a normalized path to the form that routes compare, by decoding escapes such as `%40`
/// for `@`. The RFC distinguishes reserved characters from their escapes, but most backends do so
/// only for the slash. `/%40admin` must not bypass a route for `/@admin`.
#[inline]
pub fn to_comparable(normalized: &str) -> Cow<'_, str> {
    // Most paths have no escapes, and a byte search is cheaper than a `char` search.
    if !normalized.as_bytes().contains(&b'%') {
        return Cow::Borrowed(normalized);
    }
    decode_pchars(normalized)
}

/// Decodes the escapes of characters that may appear literally in a path segment, such as `%40` for
/// `@`, so that both spellings compare equal. Allocates only if there is such an escape.
#[inline(never)]
fn decode_pchars(normalized: &str) -> Cow<'_, str> {
    let (mut folded, mut copied) = (String::new(), 0);
    for (index, _) in normalized.match_indices('%') {
        if let Some(byte) = decode(&normalized.as_bytes()[index..]).filter(|byte| is_pchar(*byte)) {
            folded.push_str(&normalized[copied..index]);
            folded.push(char::from(byte));
            copied = index + 3;
        }
    }
    if copied == 0 {
        return Cow::Borrowed(normalized);
    }
    folded.push_str(&normalized[copied..]);
    Cow::Owned(folded)
}

/// Whether `byte` may appear unencoded in a segment (RFC 3986, `pchar`).
pub(crate) const fn is_pchar(byte: u8) -> bool {
    is_unreserved(byte) || matches!(byte, b'!' | b'$' | b'&'..=b',' | b':' | b';' | b'=' | b'@')
}

/// Whether `byte` is equivalent to its percent-encoding (RFC 3986, `unreserved`).
pub(crate) const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Percent-encodes `byte`, such as `%0D` for a carriage return.
pub(crate) fn encode(byte: u8) -> [u8; 3] {
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value & 15)];
    [b'%', digit(byte >> 4), digit(byte)]
}

/// Decodes the percent-escape at the start of `text`.
pub(crate) fn decode(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else { return None };
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    u8::try_from(high << 4 | low).ok()
}

/// Fast check for a path that needs no normalization.
fn is_normalized(path: &[u8]) -> bool {
    path.starts_with(b"/")
        && path.iter().enumerate().all(|(index, &byte)| {
            PCHARS[usize::from(byte)]
                || match &path[index..] {
                    [b'/', b'/', ..] => false,
                    [b'/', b'.', ..] => !may_be_dot_segment(&path[index + 1..]),
                    [b'/', ..] => true,
                    rest => is_normalized_escape(rest),
                }
        })
}

/// [`is_pchar`] as a lookup table, because it is used for every byte of every path.
static PCHARS: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < 256 {
        table[byte] = is_pchar(byte as u8);
        byte += 1;
    }
    table
};

/// Whether a segment that starts with a dot might be read as a dot segment.
fn may_be_dot_segment(segment: &[u8]) -> bool {
    let after_dots = segment.iter().position(|&byte| byte != b'.').map(|index| segment[index]);
    matches!(after_dots, None | Some(b'/' | b';' | b'%'))
}

/// Whether `text` starts with a normalized escape that does not hide a separator.
#[inline(never)]
fn is_normalized_escape(text: &[u8]) -> bool {
    decode(text).is_some_and(|byte| {
        encode(byte) == text[..3] && !is_unreserved(byte) && !matches!(byte, 0 | b'/' | b'\\')
    })
}

/// Normalizes a path that failed the fast check, segment by segment.
#[cold]
fn normalize_slow(path: &str) -> Result<String, PathError> {
    let segments = path.strip_prefix('/').ok_or(PathError::Relative)?;
    // Invariant: ends with a slash before each segment is appended.
    let mut normalized = String::with_capacity(path.len() + 8);
    normalized.push('/');
    // The offset of the last dropped empty segment. `..` cannot cross it, so one offset is enough.
    let mut last_empty = None;
    let mut segments = segments.split('/').peekable();
    while let Some(segment) = segments.next() {
        let start = normalized.len();
        normalize_segment(&mut normalized, segment)?;
        match &normalized[start..] {
            "" => last_empty = Some(start),
            "." => normalized.truncate(start),
            ".." if last_empty == Some(start) => return Err(PathError::DotsAfterEmptySegment),
            ".." => {
                let parent = normalized[..start - 1].rfind('/').map_or(1, |slash| slash + 1);
                normalized.truncate(parent);
            }
            segment if hides_segment(segment, "..") => return Err(PathError::HiddenDots),
            _ if segments.peek().is_some() => normalized.push('/'),
            _ => {}
        }
    }
    Ok(normalized)
}

/// Appends `segment` to `normalized`. Escapes of unreserved characters are decoded, other escapes
/// are uppercased, and bytes that are not allowed in a path are percent-encoded.
fn normalize_segment(normalized: &mut String, segment: &str) -> Result<(), PathError> {
    let bytes = segment.as_bytes();
    let mut index = 0;
    while let Some(&raw_byte) = bytes.get(index) {
        let encoded = raw_byte == b'%';
        let byte = if encoded {
            decode(&bytes[index..]).ok_or(PathError::InvalidEscape)?
        } else {
            raw_byte
        };
        match byte {
            0 => return Err(PathError::Nul),
            b'?' | b'#' if !encoded => return Err(PathError::Delimiter),
            b'\\' if !encoded => return Err(PathError::Backslash),
            _ if is_unreserved(byte) || !encoded && is_pchar(byte) => {
                normalized.push(char::from(byte))
            }
            _ => normalized.extend(encode(byte).map(char::from)),
        }
        index += if encoded { 3 } else { 1 };
    }
    Ok(())
}

/// Whether a normalized segment contains the segment `dots` for backends that decode slashes,
/// treat backslashes as slashes, or strip `;` parameters.
fn hides_segment(segment: &str, dots: &str) -> bool {
    let mut parts = segment.split("%2F").flat_map(|part| part.split("%5C"));
    parts.any(|part| {
        let name = part.split(';').next().and_then(|part| part.split("%3B").next());
        name == Some(dots)
    })
}

/// Returns the rest of the unnormalized `raw_path` after a prefix of `depth` segments. Empty and
/// dot segments are resolved while counting. The rest is empty or starts with one slash.
fn skip_segments(raw_path: &str, depth: usize) -> &str {
    let (mut prefix_end, mut rest_start) = (0, None);
    let (mut level, mut start) = (0_usize, 0);
    for segment in raw_path.split('/') {
        let end = start + segment.len();
        match dot_count(segment) {
            // An empty segment or `.` stays at the same level.
            Some(0 | 1) => {}
            // Drop this `..` too, or it would escape the replacement prefix.
            Some(_) if level == 0 => rest_start = None,
            None if level + 1 == depth => {
                // The last match counts: `/api/../api/x` reaches the prefix twice.
                (prefix_end, rest_start, level) = (end, None, depth);
            }
            dots => {
                // `..` goes up one level, and an ordinary name goes down.
                level = if dots.is_some() { level - 1 } else { level + 1 };
                rest_start = rest_start.or(start.checked_sub(1));
            }
        }
        start = end + 1;
    }
    match rest_start {
        Some(slash) => &raw_path[slash..],
        None if prefix_end < raw_path.len() => "/",
        None => "",
    }
}

/// The number of dots (0 to 2) that make up a raw segment, or `None` for an ordinary name.
fn dot_count(segment: &str) -> Option<usize> {
    let (mut rest, mut dots) = (segment, 0);
    while !rest.is_empty() {
        rest = ["%2e", "%2E", "."].iter().find_map(|dot| rest.strip_prefix(dot))?;
        dots += 1;
    }
    (dots <= 2).then_some(dots)
}

#[cfg(test)]
mod tests;
