//! The path of a request: the one form in which routes, limits and authorization read it.
//!
//! It is the normal form of RFC 3986, section 6.2.2: what need not be encoded is decoded, what must
//! be is encoded in upper case, dot segments are resolved. `//` is one slash, as nginx and most
//! backends read it. So the form is ASCII, whatever a client sends.
//!
//! The backend gets the path as the client wrote it. What two careful readers would understand
//! differently is therefore refused: the backend might serve another path than the one that was
//! permitted here. Differences that matter only for some routes are listed by `readings`.

mod readings;

use std::borrow::Cow;

pub use readings::{Reading, readings};

/// Why a path is refused: 400 for a client, a fault in a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathFault {
    /// It is not absolute.
    #[error("a path must start with `/`")]
    Relative,
    /// `100%`, `%zz`. Browsers send such a `%` as it is, but nginx, Go, Node and Java answer 400 as
    /// well, and whoever repairs it does so in his own way (`%u002e` is a dot to some).
    #[error("`%` must be followed by two hexadecimal digits; write a literal `%` as `%25`")]
    Percent,
    /// It ends the path for whoever keeps it in a string of C.
    #[error("a path must not contain a NUL byte, encoded or not")]
    Nul,
    /// A raw `?` or `#`. Clients send no fragment, and some backends cut it off.
    #[error("a path must not contain `?` or `#`; write them as `%3F` and `%23`")]
    Delimiter,
    /// A raw one. Browsers make a slash of it, and so do some backends; for others it is part of a
    /// name.
    #[error("a path must not contain a backslash; write it as `%5C`")]
    Backslash,
    /// `..;`, `..%2F`, `%5C..`: for some backends this is `..`, for others a name.
    #[error("`.` or `..` next to a `;`, a backslash or an encoded slash is ambiguous")]
    HiddenDots,
    /// `/a//../b` is `/a/b` to the letter of the RFC, and `/b` once slashes are merged.
    #[error("`..` after `//` is ambiguous")]
    DotsBehindEmpty,
}

/// The normal form of `path`; borrowed, if it has it already. `*` stays `*`.
///
/// An encoded slash stays `%2F` and separates nothing: names of packages and keys of objects have
/// it. `..` at the root stays there, as RFC 3986 (section 5.2.4) and browsers have it: nothing is
/// above it, so there are no two readings.
///
/// # Errors
/// The path is malformed, or is read in more than one way.
pub fn normalize(path: &str) -> Result<Cow<'_, str>, PathFault> {
    if path == "*" || is_normal(path.as_bytes()) {
        return Ok(Cow::Borrowed(path));
    }
    rewrite(path).map(Cow::Owned)
}

/// Replaces the first segments of a path, for `strip_prefix` (`with` is empty) and
/// `rewrite_prefix`. `written` is as the client wrote it: what goes is all that normalizes to
/// `prefix`, however it is spelled, and the dots and slashes behind it. The rest begins with one
/// `/`, and is kept byte for byte. A slash at the end of `prefix` or `with` means nothing: `/api`
/// becomes `/v2`, and `/api/` becomes `/v2/`, as the Gateway API has it.
///
/// `None`: the path is refused by [`normalize`], or not below `prefix`.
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

/// The normal form as routes compare it: there, `%40` is `@`. The RFC lets a reserved character
/// mean something else than its encoding, but in a path none but the slash has a meaning of its own
/// to most backends, and a route for `/@admin` must not be passed by as `/%40admin`.
pub(super) fn comparable(normal: &str) -> Cow<'_, str> {
    // Most paths have none, and a search for a character of text costs more than one for a byte.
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

/// What may stand in a segment without being encoded (RFC 3986, `pchar`).
pub(super) const fn is_pchar(byte: u8) -> bool {
    is_unreserved(byte) || matches!(byte, b'!' | b'$' | b'&'..=b',' | b':' | b';' | b'=' | b'@')
}

/// What means the same encoded or not.
pub(super) const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// `%0D` for a carriage return.
pub(super) fn encode(byte: u8) -> [u8; 3] {
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value & 15)];
    [b'%', digit(byte >> 4), digit(byte)]
}

/// The byte that `text` begins with in encoded form.
pub(super) fn decode(text: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    let value = digit(1)? << 4 | digit(2)?;
    u8::try_from(value).ok().filter(|_| text[0] == b'%')
}

/// The quick pass over the usual path.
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

/// Whether a segment that begins with a dot might be more than a name.
fn may_be_dots(segment: &[u8]) -> bool {
    let behind = segment.iter().position(|&byte| byte != b'.').map(|at| segment[at]);
    matches!(behind, None | Some(b'/' | b';' | b'%'))
}

/// Whether an encoding is as it stays, and hides no separator.
fn is_normal_encoding(text: &[u8]) -> bool {
    decode(text).is_some_and(|byte| {
        encode(byte) == text[..3] && !is_unreserved(byte) && !matches!(byte, 0 | b'/' | b'\\')
    })
}

fn rewrite(path: &str) -> Result<String, PathFault> {
    let segments = path.strip_prefix('/').ok_or(PathFault::Relative)?;
    // Ends with a slash before each segment.
    let mut normal = String::with_capacity(path.len() + 8);
    normal.push('/');
    // Where the last empty segment was left out. No `..` gets behind it, so one place is enough.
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

/// Whether a segment in normal form is, or has in it, a dot segment to those who decode slashes,
/// take a backslash for one, or cut off what follows a `;`.
fn hides_dots(segment: &str) -> bool {
    let mut parts = segment.split("%2F").flat_map(|part| part.split("%5C"));
    parts.any(|part| {
        let name = part.split(';').next().and_then(|part| part.split("%3B").next());
        matches!(name, Some("." | ".."))
    })
}

/// What stands in `written` behind its first `depth` segments: empty, or with one slash before it.
fn behind(written: &str, depth: usize) -> &str {
    let (mut cut, mut kept) = (0, None);
    let (mut level, mut start) = (0_usize, 0);
    for segment in written.split('/') {
        let end = start + segment.len();
        match dots(segment) {
            Some(0 | 1) => {}
            // Goes as well: behind `/v2` it would lead out of there.
            Some(_) if level == 0 => kept = None,
            None if level + 1 == depth => {
                // The last time counts: `/api/../api/x` is there twice.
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

/// How many dots a segment as written consists of; `None`: it is a name.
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
