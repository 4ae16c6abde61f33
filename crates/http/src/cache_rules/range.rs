//! Selects the part of a complete response that `Range` requests (RFC 9110, section 14).

use std::ops::Range;

use super::{parse_digits, values};
use crate::message::header_list::Fields;

const CHECKSUM_HEADERS: [&str; 6] =
    ["content-md5", "content-digest", "repr-digest", "digest", "x-goog-hash", "x-ms-content-crc64"];
/// The name of an algorithm follows these prefixes.
const CHECKSUM_PREFIXES: [&str; 2] = ["x-amz-checksum-", "x-checksum-"];

/// The response to a range request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selected {
    /// A 200 with all content. This is the response to an invalid header, and to several ranges.
    Whole,
    /// A 206 with these bytes. The range is not empty.
    Part(Range<u64>),
    /// A 416.
    Unsatisfiable,
}

/// Applies the `Range` header in `request` to content of `length` bytes.
pub fn select(request: Fields<'_>, length: u64) -> Selected {
    if length == 0 {
        return Selected::Whole;
    }
    let mut lines = values(request, "range");
    // A repeated header is ignored, like an invalid one.
    let (Some(range), None) = (lines.next(), lines.next()) else { return Selected::Whole };
    match parse(range, length) {
        None => Selected::Whole,
        Some(range) if range.is_empty() => Selected::Unsatisfiable,
        Some(range) => Selected::Part(range),
    }
}

/// The length of the whole representation, from the `Content-Range` header of a 206.
pub fn complete_length(content_range: &[u8]) -> Option<u64> {
    parse_digits(content_range.rsplit(|byte| *byte == b'/').next()?)
}

/// Whether the header `name` has a checksum of the whole response. A 206 omits it, because clients
/// such as the AWS SDKs would compare it with the part that they have received.
pub fn is_checksum(name: &str) -> bool {
    let has_prefix = |prefix: &&str| {
        name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    };
    CHECKSUM_HEADERS.iter().any(|known| name.eq_ignore_ascii_case(known))
        || CHECKSUM_PREFIXES.iter().any(has_prefix)
}

/// Parses a single byte range, and limits it to `length`. Returns `None` if the value is invalid.
/// An unsatisfiable range is returned as an empty range.
fn parse(value: &[u8], length: u64) -> Option<Range<u64>> {
    let (unit, range) = value.split_at_checked("bytes=".len())?;
    let (first, last) = range.split_at(range.iter().position(|byte| *byte == b'-')?);
    if !unit.eq_ignore_ascii_case(b"bytes=") {
        return None;
    }
    match (first.trim_ascii_start(), &last[1..]) {
        // `-N` requests the last N bytes.
        ([], suffix) => Some(length.saturating_sub(parse_digits(suffix)?)..length),
        (first, []) => Some(parse_digits(first)?..length),
        (first, last) => {
            let (first, last) = (parse_digits(first)?, parse_digits(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(length))
        }
    }
}
