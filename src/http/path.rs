//! Normalizes request paths into the single form used for routing, limits and authorization.
//!
//! This is the normal form of RFC 3986, section 6.2.2: unnecessary escapes are decoded, required
//! escapes use uppercase, and dot segments are resolved. Repeated slashes are merged, as in nginx
//! and most backends. The result is always ASCII.
//!
//! The backend receives the path as the client sent it. Ambiguous paths are therefore rejected,
//! because the backend might serve a different path than the one that was authorized. Differences
//! that matter only for some routes are listed by `readings`.

mod readings;

use std::borrow::Cow;

pub use readings::{Reading, readings};

/// Why a path is rejected. The result is a 400 for a request, or a configuration error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathFault {
    /// The path is not absolute.
    #[error("a path must start with `/`")]
    Relative,
    /// An invalid escape, such as `100%` or `%zz`. Browsers send these, but nginx, Go, Node and
    /// Java also return 400, and lenient servers disagree (`%u002e` is a dot to some).
    #[error("`%` must be followed by two hexadecimal digits; write a literal `%` as `%25`")]
    Percent,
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
    #[error("`.` or `..` next to a `;`, a backslash or an encoded slash is ambiguous")]
    HiddenDots,
    /// `..` after an empty segment: `/a//../b` is `/a/b` per the RFC, but `/b` if slashes are
    /// merged.
    #[error("`..` after `//` is ambiguous")]
    DotsBehindEmpty,
}

/// Normalizes `path`, borrowing it if it is already normal. `*` is unchanged.
///
/// An encoded slash stays `%2F` and is not a separator, because package names and object keys
/// contain it. `..` at the root resolves to the root, as in RFC 3986 (section 5.2.4) and browsers,
/// so it is not ambiguous.
///
/// # Errors
/// The path is malformed or ambiguous.
pub fn normalize(path: &str) -> Result<Cow<'_, str>, PathFault> {
    if path == "*" || is_normal(path.as_bytes()) {
        return Ok(Cow::Borrowed(path));
    }
    rewrite(path).map(Cow::Owned)
}

/// Replaces the leading segments of the raw path `written`, for `strip_prefix` (`with` is empty)
/// and `rewrite_prefix`. Removes the part that normalizes to `prefix`, in any spelling, and the dot
/// segments and slashes after it. The rest starts with one `/` and is kept byte for byte. A
/// trailing slash on `prefix` or `with` is ignored: `/api` becomes `/v2`, and `/api/` becomes
/// `/v2/`, as in the Gateway API.
///
/// Returns `None` if [`normalize`] rejects the path or it is not below `prefix`.
pub fn replace_prefix<'p>(written: &'p str, prefix: &str, with: &str) -> Option<Cow<'p, str>> {
    let (normal, prefix) = (normalize(written).ok()?, normalize(prefix).ok()?);
    let prefix = comparable(prefix.trim_end_matches('/'));
    let below = comparable(&normal).strip_prefix(&*prefix)?.bytes().next();
    if below.is_some_and(|byte| byte != b'/') || !written.starts_with('/') {
        return None;
    }
    let rest = behind(written, prefix.matches('/').count());
    Some(match with.trim_end_matches('/') {
        "" if rest.is_empty() => Cow::Borrowed("/"),
        "" => Cow::Borrowed(rest),
        with => Cow::Owned([with, rest].concat()),
    })
}

/// Whether `written` has a `.` or `..` segment, encoded or not.
pub fn has_dot_segments(written: &str) -> bool {
    written.split('/').any(|segment| matches!(dots(segment), Some(1 | 2)))
}

/// The normal form as routes compare it, in which `%40` equals `@`. The RFC distinguishes reserved
/// characters from their escapes, but most backends do so only for the slash. `/%40admin` must not
/// bypass a route for `/@admin`.
pub(super) fn comparable(normal: &str) -> Cow<'_, str> {
    // Most paths have no escapes, and a byte search is cheaper than a `char` search.
    if !normal.as_bytes().contains(&b'%') {
        return Cow::Borrowed(normal);
    }
    let (mut folded, mut copied) = (String::new(), 0);
    for (at, _) in normal.match_indices('%') {
        if let Some(byte) = decode(&normal.as_bytes()[at..]).filter(|byte| is_pchar(*byte)) {
            folded.push_str(&normal[copied..at]);
            folded.push(char::from(byte));
            copied = at + 3;
        }
    }
    if copied == 0 {
        return Cow::Borrowed(normal);
    }
    folded.push_str(&normal[copied..]);
    Cow::Owned(folded)
}

/// Whether `byte` may appear unencoded in a segment (RFC 3986, `pchar`).
pub(super) const fn is_pchar(byte: u8) -> bool {
    is_unreserved(byte) || matches!(byte, b'!' | b'$' | b'&'..=b',' | b':' | b';' | b'=' | b'@')
}

/// Whether `byte` is equivalent to its percent-encoding (RFC 3986, `unreserved`).
pub(super) const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Percent-encodes `byte`, such as `%0D` for a carriage return.
pub(super) fn encode(byte: u8) -> [u8; 3] {
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value & 15)];
    [b'%', digit(byte >> 4), digit(byte)]
}

/// Decodes the percent-escape at the start of `text`.
pub(super) fn decode(text: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    let value = digit(1)? << 4 | digit(2)?;
    u8::try_from(value).ok().filter(|_| text[0] == b'%')
}

/// Fast check for a path that needs no normalization.
fn is_normal(path: &[u8]) -> bool {
    let mut before = 0;
    path.starts_with(b"/")
        && path.iter().enumerate().all(|(at, &byte)| {
            let first = std::mem::replace(&mut before, byte) == b'/';
            match byte {
                b'/' => !first,
                b'.' => !first || !may_be_dots(&path[at..]),
                b'%' => is_normal_encoding(&path[at..]),
                _ => is_pchar(byte),
            }
        })
}

/// Whether a segment that starts with a dot might be read as a dot segment.
fn may_be_dots(segment: &[u8]) -> bool {
    let behind = segment.iter().position(|&byte| byte != b'.').map(|at| segment[at]);
    matches!(behind, None | Some(b'/' | b';' | b'%'))
}

/// Whether the escape at the start of `text` is normalized and does not hide a separator.
fn is_normal_encoding(text: &[u8]) -> bool {
    decode(text).is_some_and(|byte| {
        encode(byte) == text[..3] && !is_unreserved(byte) && !matches!(byte, 0 | b'/' | b'\\')
    })
}

fn rewrite(path: &str) -> Result<String, PathFault> {
    let segments = path.strip_prefix('/').ok_or(PathFault::Relative)?;
    // Invariant: ends with a slash before each segment is appended.
    let mut normal = String::with_capacity(path.len() + 8);
    normal.push('/');
    // The offset of the last dropped empty segment. `..` cannot cross it, so one offset is enough.
    let mut empty = None;
    let mut segments = segments.split('/').peekable();
    while let Some(segment) = segments.next() {
        let start = normal.len();
        rewrite_segment(&mut normal, segment)?;
        match &normal[start..] {
            "" => empty = Some(start),
            "." => normal.truncate(start),
            ".." if empty == Some(start) => return Err(PathFault::DotsBehindEmpty),
            ".." => {
                let parent = normal[..start - 1].rfind('/').map_or(1, |slash| slash + 1);
                normal.truncate(parent);
            }
            segment if hides_dots(segment) => return Err(PathFault::HiddenDots),
            _ if segments.peek().is_some() => normal.push('/'),
            _ => {}
        }
    }
    Ok(normal)
}

fn rewrite_segment(normal: &mut String, segment: &str) -> Result<(), PathFault> {
    let bytes = segment.as_bytes();
    let mut at = 0;
    while let Some(&written) = bytes.get(at) {
        let encoded = written == b'%';
        let byte = if encoded { decode(&bytes[at..]).ok_or(PathFault::Percent)? } else { written };
        match byte {
            0 => return Err(PathFault::Nul),
            b'?' | b'#' if !encoded => return Err(PathFault::Delimiter),
            b'\\' if !encoded => return Err(PathFault::Backslash),
            _ if is_unreserved(byte) || !encoded && is_pchar(byte) => normal.push(char::from(byte)),
            _ => normal.extend(encode(byte).map(char::from)),
        }
        at += if encoded { 3 } else { 1 };
    }
    Ok(())
}

/// Whether a normalized segment contains a dot segment for backends that decode slashes, treat
/// backslashes as slashes, or strip `;` parameters.
fn hides_dots(segment: &str) -> bool {
    let mut parts = segment.split("%2F").flat_map(|part| part.split("%5C"));
    parts.any(|part| {
        let name = part.split(';').next().and_then(|part| part.split("%3B").next());
        matches!(name, Some("." | ".."))
    })
}

/// The rest of `written` after its first `depth` segments. It is empty or starts with one slash.
fn behind(written: &str, depth: usize) -> &str {
    let (mut cut, mut kept) = (0, None);
    let (mut level, mut start) = (0_usize, 0);
    for segment in written.split('/') {
        let end = start + segment.len();
        match dots(segment) {
            Some(0 | 1) => {}
            // Drop this `..` too, or it would escape the replacement prefix.
            Some(_) if level == 0 => kept = None,
            None if level + 1 == depth => {
                // The last match counts: `/api/../api/x` reaches the prefix twice.
                (cut, kept, level) = (end, None, depth);
            }
            other => {
                level = if other.is_some() { level - 1 } else { level + 1 };
                kept = kept.or(start.checked_sub(1));
            }
        }
        start = end + 1;
    }
    match kept {
        Some(slash) => &written[slash..],
        None if cut < written.len() => "/",
        None => "",
    }
}

/// The number of dots (0 to 2) that make up a raw segment, or `None` for an ordinary name.
fn dots(segment: &str) -> Option<usize> {
    let (mut rest, mut dots) = (segment, 0);
    while !rest.is_empty() {
        rest = ["%2e", "%2E", "."].iter().find_map(|dot| rest.strip_prefix(dot))?;
        dots += 1;
    }
    (dots <= 2).then_some(dots)
}

#[cfg(test)]
mod tests;
