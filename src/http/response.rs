//! Parses HTTP/1 response heads as strictly as requests. An ambiguous response could reach the
//! wrong client or poison a cache.

use httparse::{ParserConfig, Status};

use super::error::HeadError;
use super::framing::response_framing;
use super::head::{
    ConnectionOptions, FieldSpace, HeadLimits, elements, lines_end_with_crlf, lower_version,
};
use super::message::{Field, ResponseHead, Version};

/// Parses the head at the start of `bytes`, the backend's response to a request with `method`.
/// Returns `None` if it is incomplete; [`worth_reading`](super::head::worth_reading) says when to
/// retry.
///
/// A 1xx response precedes the final response, except for 101, which switches protocols. The caller
/// must check that an upgrade was requested. A status line with neither a reason phrase nor the
/// space before it is accepted, because many backends send it. Whitespace before a colon is
/// accepted and removed, as RFC 9112, section 5.1 requires of proxies.
///
/// # Errors
/// The response is invalid regardless of what follows.
pub fn parse_response<'b>(
    bytes: &'b [u8],
    space: &'b mut FieldSpace<'b>,
    limits: &HeadLimits,
    method: &str,
) -> Result<Option<ResponseHead<'b>>, HeadError> {
    let within = &bytes[..bytes.len().min(limits.most())];
    if within.first().is_some_and(|byte| *byte != b'H') {
        // httparse would skip empty lines, which are not valid before a response.
        return Err(HeadError::Status);
    }
    let mut response = httparse::Response::new(&mut []);
    let parsed = ParserConfig::default()
        .allow_spaces_after_header_name_in_responses(true)
        .parse_response_with_uninit_headers(&mut response, within, &mut space.0);
    let length = match parsed {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) if bytes.len() >= limits.most() => return Err(HeadError::HeadTooLarge),
        Ok(Status::Partial) => return Ok(None),
        Err(error) => return Err(explain(error)),
    };
    let (Some(status), Some(reason), Some(version)) =
        (response.code, response.reason, response.version)
    else {
        return Ok(None);
    };
    let fields: &[Field<'_>] = response.headers;
    if !lines_end_with_crlf(&within[..length], fields) {
        return Err(HeadError::LineEnd);
    }
    limits.check(length, fields)?;
    if status < 100 {
        return Err(HeadError::Status);
    }
    let version = if version == 0 { Version::Http10 } else { Version::Http11 };
    let (mut connection, mut rest) = (ConnectionOptions::default(), u8::MAX);
    for Field { name, value } in fields {
        // Comparing the length rules out most names cheaply.
        if name.len() == 10 && name.eq_ignore_ascii_case("connection") {
            connection.add(value);
        } else if name.len() == 10 && name.eq_ignore_ascii_case("keep-alive") {
            // A request sent in the last second could race with the backend's close.
            rest =
                elements(value).find_map(timeout).map_or(rest, |seconds| seconds.saturating_sub(1));
        }
    }
    let (body, reusable) = response_framing(version, fields, status, method)?;
    let keep_alive = reusable && connection.persists(version);
    let rest = if keep_alive { rest } else { 0 };
    Ok(Some(ResponseHead { status, reason, version, fields, body, keep_alive, rest, length }))
}

/// Parses a `Keep-Alive` parameter such as `timeout=5` into seconds.
fn timeout(parameter: &[u8]) -> Option<u8> {
    let (name, seconds) = std::str::from_utf8(parameter).ok()?.split_once('=')?;
    name.trim().eq_ignore_ascii_case("timeout").then(|| seconds.trim().parse().ok())?
}

fn explain(error: httparse::Error) -> HeadError {
    match error {
        httparse::Error::HeaderName => HeadError::FieldName,
        httparse::Error::HeaderValue => HeadError::FieldValue,
        httparse::Error::TooManyHeaders => HeadError::TooManyFields,
        httparse::Error::NewLine => HeadError::LineEnd,
        httparse::Error::Version => HeadError::Version,
        httparse::Error::Status | httparse::Error::Token => HeadError::Status,
    }
}

/// Repairs a head that was rejected with `error`, if its meaning is unambiguous. Returns `true` if
/// the head was changed and should be parsed again.
pub fn clarify(head: &mut [u8], error: HeadError) -> bool {
    match error {
        HeadError::Version => lower_version(head),
        HeadError::FieldName => unfold(head),
        _ => false,
    }
}

/// Replaces obsolete line folding with spaces (RFC 9112, section 5.2), and returns whether there
/// was any. nginx sends it if a value such as `Content-Security-Policy` spans several lines in its
/// configuration.
fn unfold(head: &mut [u8]) -> bool {
    let (mut start, mut folded) = (0, false);
    while let Some(length) = head[start..].iter().position(|byte| *byte == b'\n') {
        let end = start + length;
        if matches!(&head[start..end], b"" | b"\r") {
            break;
        }
        // The status line cannot be folded.
        if start > 0 && matches!(head.get(end + 1), Some(b' ' | b'\t')) {
            let line_end = if head[end - 1] == b'\r' { end - 1 } else { end };
            head[line_end..=end].fill(b' ');
            folded = true;
        }
        start = end + 1;
    }
    folded
}

#[cfg(test)]
mod tests;
