//! Finds the cost that a response reports in a header, a trailer, a JSON body or an event stream.

mod events;
mod json;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use events::EventScanner;
pub use json::{JsonScanner, MAX_NAME_LEN};

use crate::message::Field;

/// The cost found in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// There is no value, or it is `null`.
    Missing,
    /// The value is not a number from 0 to `u32::MAX`.
    Invalid,
    /// The value, rounded up.
    Tokens(u32),
}

impl Cost {
    /// Parses a decimal number, which may have a fraction and an exponent.
    pub fn parse(text: &[u8]) -> Cost {
        match str::from_utf8(text.trim_ascii()).map(str::parse::<f64>) {
            Ok(Ok(number)) if (0.0..=f64::from(u32::MAX)).contains(&number) => {
                Cost::Tokens(number.ceil() as u32)
            }
            _ => Cost::Invalid,
        }
    }

    /// Reads the header or trailer called `name`. Repeated fields must have the same value.
    pub fn from_fields<'f>(fields: impl Iterator<Item = Field<'f>>, name: &str) -> Cost {
        fields
            .filter(|field| field.name.eq_ignore_ascii_case(name))
            .map(|field| Cost::parse(field.value))
            .reduce(|first, next| if first == next { first } else { Cost::Invalid })
            .unwrap_or(Cost::Missing)
    }

    /// Adds two parts of a cost. A missing part counts as zero, and an invalid part invalidates the sum.
    pub fn plus(self, other: Cost) -> Cost {
        match (self, other) {
            (Cost::Tokens(left), Cost::Tokens(right)) => Cost::Tokens(left.saturating_add(right)),
            (Cost::Missing, cost) | (cost, Cost::Missing) => cost,
            (Cost::Invalid, _) | (_, Cost::Invalid) => Cost::Invalid,
        }
    }

    /// Returns this cost, or `earlier` if it is missing.
    pub fn or(self, earlier: Cost) -> Cost {
        if self == Cost::Missing { earlier } else { self }
    }
}

/// Returns the name inside `[name]`, the optional start of a path. An array index cannot be optional.
pub fn optional_name(text: &str) -> Option<&str> {
    let name = text.strip_prefix('[')?.strip_suffix(']')?;
    name.starts_with(char::is_alphabetic).then_some(name)
}

/// Scans a response body in constant memory.
#[derive(Debug)]
pub enum BodyScanner {
    /// One or more JSON documents.
    Json(JsonScanner),
    /// Server-sent events.
    Events(EventScanner),
}

impl BodyScanner {
    /// Creates the scanner for a response with these headers, or `None` if the body is compressed.
    pub fn new(headers: &[Field<'_>], path: Arc<[String]>) -> Option<Self> {
        let is_compressed = list_items(headers, "content-encoding")
            .any(|encoding| !encoding.eq_ignore_ascii_case(b"identity"));
        if is_compressed {
            return None;
        }
        let is_event_stream = list_items(headers, "content-type")
            .any(|media_type| media_type.eq_ignore_ascii_case(b"text/event-stream"));
        if is_event_stream {
            Some(BodyScanner::Events(EventScanner::new(path)))
        } else {
            Some(BodyScanner::Json(JsonScanner::new(path)))
        }
    }

    /// Scans the next part of the body, and returns the last cost so far.
    pub fn scan(&mut self, data: &[u8]) -> Cost {
        match self {
            BodyScanner::Json(scanner) => scanner.scan(data),
            BodyScanner::Events(scanner) => scanner.scan(data),
        }
    }
}

/// Whether the `Trailer` header announces a trailer called `name`.
pub fn announces_trailer(headers: &[Field<'_>], name: &str) -> bool {
    list_items(headers, "trailer").any(|item| item.eq_ignore_ascii_case(name.as_bytes()))
}

/// The items and parameters of the headers called `name`.
fn list_items<'f>(headers: &'f [Field<'f>], name: &'f str) -> impl Iterator<Item = &'f [u8]> {
    headers
        .iter()
        .filter(move |field| field.name.eq_ignore_ascii_case(name))
        .flat_map(|field| field.value.split(|byte| matches!(byte, b',' | b';')))
        .map(<[u8]>::trim_ascii)
        .filter(|item| !item.is_empty())
}
