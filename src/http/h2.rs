//! Conversions between HTTP/2 heads and the version-independent message types, so that validation
//! and forwarding are the same for every version.
//!
//! ```text
//!   client   HEADERS ─ request::read ─▶ RequestHead ─ forward ─▶ encode::HeadBuilder ─▶ HEADERS   backend
//!            HEADERS ◀─ encode::HeadBuilder ◀─ forward ─ ResponseHead ◀─ response::read ─ HEADERS
//! ```

pub mod encode;
pub mod flood;
pub mod request;
pub mod response;

use ::http::HeaderMap;

use super::message::Field;

/// The connection preface that an HTTP/2 client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The entries of `headers`, without the whitespace around their values.
pub fn fields(headers: &HeaderMap) -> impl Iterator<Item = Field<'_>> {
    headers
        .iter()
        .map(|(name, value)| Field { name: name.as_str(), value: value.as_bytes().trim_ascii() })
}
