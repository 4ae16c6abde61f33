//! Evaluates a client's conditions against a stored response (RFC 9111, section 4.3.2).

use super::stored_head::{StoredHead, weak_match};
use super::{date, values};
use crate::message::header_list::Fields;

/// Whether the client with these `request` headers already has the response, and gets a 304.
pub fn is_not_modified(request: Fields<'_>, head: &StoredHead) -> bool {
    if head.status != 200 {
        return false;
    }
    // `If-None-Match` takes precedence over `If-Modified-Since` (RFC 9110, section 13.1.3).
    let mut lists = values(request.clone(), "if-none-match").peekable();
    if lists.peek().is_some() {
        let etag = head.fields.get("etag");
        let matches = |tag: &[u8]| tag == b"*" || etag.is_some_and(|etag| weak_match(etag, tag));
        return lists.flat_map(entity_tags).any(matches);
    }
    let mut dates = values(request, "if-modified-since");
    // A repeated or invalid date is ignored.
    let (Some(since), None) = (dates.next(), dates.next()) else { return false };
    let Some(since) = date::parse(since) else { return false };
    let modified = head.fields.get("last-modified").or_else(|| head.fields.get("date"));
    modified.and_then(date::parse).is_some_and(|modified| modified <= since)
}

/// Whether the request has no `If-Range` header, or one that identifies the response by a strong
/// validator (RFC 9110, section 13.1.5).
pub fn satisfies_if_range(request: Fields<'_>, head: &StoredHead) -> bool {
    let Some(condition) = request.value_of("if-range") else { return true };
    if condition.starts_with(b"\"") {
        return head.fields.get("etag") == Some(condition);
    }
    has_strong_date(head) && head.fields.get("last-modified") == Some(condition)
}

/// Whether the response has a validator that changes with any byte of its body (RFC 9110, section 8.8.1).
pub fn has_strong_validator(head: &StoredHead) -> bool {
    head.fields.get("etag").map_or_else(|| has_strong_date(head), |etag| etag.starts_with(b"\""))
}

/// Whether `Last-Modified` is a strong validator (RFC 9110, section 8.8.2.2).
fn has_strong_date(head: &StoredHead) -> bool {
    let Some(modified_at) = head.fields.get("last-modified").and_then(date::parse) else {
        return false;
    };
    let Some(sent_at) = head.fields.get("date").and_then(date::parse) else { return false };
    // The content can change again within the second in which it was sent.
    modified_at < sent_at
}

/// Whether a 304 omits the header `name`, because it describes the content.
pub fn is_omitted_from_not_modified(name: &str) -> bool {
    ["content-type", "content-encoding", "content-language", "content-range", "content-digest"]
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known))
}

/// The members of a list of entity tags. A tag may contain commas, and has no escapes.
fn entity_tags(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let is_separator = move |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    };
    list.split(is_separator).map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty())
}
