//! The rules of a shared HTTP cache (RFC 9111), without storage or I/O.
//!
//! ```text
//!   request ── request, credentials ─┐
//!   route ──── restrictions ─────────┤
//!   response ─ directives, date ─────┴─ storable ─▶ Freshness, or why it is Uncacheable
//!   stored response + request ─ vary, freshness, conditional, range ─▶ the response to send
//! ```
//!
//! A malformed header never fails a request. It is ignored, or it makes the response stale.

pub mod conditional;
pub mod credentials;
pub mod date;
pub mod directives;
pub mod freshness;
pub mod ignored;
pub mod range;
pub mod request;
pub mod restrictions;
pub mod status;
pub mod storable;
pub mod stored_head;
pub mod tags;
#[cfg(test)]
pub(crate) mod tests;
pub mod vary;

use crate::message::header_list::Fields;

/// The values of all lines of the header `name`.
fn values<'a>(fields: Fields<'a>, name: &'a str) -> impl Iterator<Item = &'a [u8]> + Clone {
    fields.filter(move |field| field.name.eq_ignore_ascii_case(name)).map(|field| field.value)
}

/// Parses decimal digits. A number that is too large becomes `u64::MAX`.
fn parse_digits(text: &[u8]) -> Option<u64> {
    if text.is_empty() {
        return None;
    }
    let mut number: u64 = 0;
    for byte in text {
        if !byte.is_ascii_digit() {
            return None;
        }
        number = number.saturating_mul(10).saturating_add(u64::from(byte - b'0'));
    }
    Some(number)
}
