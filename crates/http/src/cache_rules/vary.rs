//! Selects among the responses for one URL by the request headers that `Vary` names
//! (RFC 9111, section 4.1).

use super::restrictions::Restriction;
use super::values;
use crate::message::field_name::{is_alias, is_token};
use crate::message::head::elements;
use crate::message::header_list::Fields;

/// Maximum number of names in `Vary`. Each one takes a pass over the headers of every request.
const MAX_NAMES: usize = 32;
/// Lists in which case does not matter. Their order does: many backends pick the first language.
const CASELESS_LISTS: [&str; 3] = ["accept-encoding", "accept-language", "accept-charset"];
/// Headers that are not lists, so that the whitespace around a comma is significant.
const OPAQUE_HEADERS: [&str; 4] = ["cookie", "authorization", "user-agent", "referer"];

/// The names in all `Vary` lines of a response and in its route's `restriction`: lowercase, sorted
/// and joined by commas. Returns `None` if no other request can match, because of `*` or an invalid
/// name.
///
/// An encoded response always varies by `Accept-Encoding`, which many backends fail to state.
pub fn header_names(response: Fields<'_>, restriction: &Restriction) -> Option<String> {
    let mut names = Vec::new();
    if response.clone().value_of("content-encoding").is_some() {
        names.push("accept-encoding".to_owned());
    }
    let listed = values(response, "vary").flat_map(elements).filter(|name| !name.is_empty());
    let listed = listed.map(|name| std::str::from_utf8(name).ok());
    for name in listed.chain(restriction.vary.iter().map(|name| Some(name.as_str()))) {
        let name = name?;
        if !is_token(name) || name == "*" {
            return None;
        }
        names.push(name.to_ascii_lowercase());
    }
    names.sort_unstable();
    names.dedup();
    if names.len() > MAX_NAMES {
        return None;
    }
    Some(names.join(","))
}

/// The normalized values of the headers in `names`, which comes from [`header_names`]. Two requests
/// match the same responses if their selections are equal.
pub fn selection(names: &str, request: &Fields<'_>) -> Vec<u8> {
    // A header value contains neither CR nor LF, so they can separate the values.
    let mut out = Vec::new();
    for name in names.split_terminator(',') {
        let lines = values(request.clone(), name);
        if lines.clone().next().is_some() {
            out.push(b':');
            write_normalized(&mut out, name, lines);
        }
        // Some backends read `Accept_Language` as `Accept-Language`.
        let aliases = request.clone().filter(|field| is_alias(field.name, name));
        for alias in aliases.filter(|field| !field.name.eq_ignore_ascii_case(name)) {
            out.extend([b"\r", alias.name.as_bytes(), b":", alias.value].into_iter().flatten());
        }
        out.push(b'\n');
    }
    out
}

/// Appends the combined `lines` of the header `name`, without insignificant differences.
fn write_normalized<'a>(
    out: &mut Vec<u8>,
    name: &str,
    lines: impl Iterator<Item = &'a [u8]> + Clone,
) {
    if OPAQUE_HEADERS.contains(&name) || lines.clone().any(|line| line.contains(&b'"')) {
        // Commas and spaces may be significant here, so the lines stay as they are.
        for line in lines {
            out.extend(line.iter().chain(b"\r"));
        }
        return;
    }
    let start = out.len();
    for member in lines.flat_map(elements) {
        out.extend(member.iter().chain(b","));
    }
    if CASELESS_LISTS.contains(&name) {
        out[start..].make_ascii_lowercase();
    }
}
