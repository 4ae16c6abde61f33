//! Finds the cost that a response reports in a header, a trailer, a JSON body or an event stream.

mod events;
mod json;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use events::EventScanner;
pub use json::{JsonScanner, MAX_NAME_LEN};

use crate::message::Field;

const EVENT_STREAM: &str = "text/event-stream";
/// The media types of streams with one JSON document per line.
const JSON_LINES: [&str; 3] = ["application/x-ndjson", "application/ndjson", "application/jsonl"];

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
        if is_compressed(headers) {
            return None;
        }
        if has_media_type(headers, EVENT_STREAM) {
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

/// Counts the events of a streamed response, which stand in for a cost that it does not report.
#[derive(Debug)]
pub enum EventCounter {
    /// Server-sent events.
    Events(Box<EventScanner>),
    /// The complete lines of NDJSON so far.
    Lines(u32),
}

impl EventCounter {
    /// Creates the counter for a response with these headers, if it is an uncompressed stream.
    pub fn new(headers: &[Field<'_>]) -> Option<Self> {
        if is_compressed(headers) {
            return None;
        }
        if has_media_type(headers, EVENT_STREAM) {
            return Some(EventCounter::Events(Box::new(EventScanner::counting())));
        }
        let has_lines = JSON_LINES.iter().any(|name| has_media_type(headers, name));
        has_lines.then_some(EventCounter::Lines(0))
    }

    /// Scans the next part of the body.
    pub fn scan(&mut self, data: &[u8]) {
        match self {
            EventCounter::Events(scanner) => _ = scanner.scan(data),
            EventCounter::Lines(count) => {
                let lines = data.split(|byte| *byte == b'\n').skip(1).count();
                *count = count.saturating_add(lines.try_into().unwrap_or(u32::MAX));
            }
        }
    }

    /// The number of complete events so far.
    pub fn count(&self) -> u32 {
        match self {
            EventCounter::Events(scanner) => scanner.count(),
            EventCounter::Lines(count) => *count,
        }
    }
}

/// Whether the `Trailer` header announces a trailer called `name`.
pub fn announces_trailer(headers: &[Field<'_>], name: &str) -> bool {
    list_items(headers, "trailer").any(|item| item.eq_ignore_ascii_case(name.as_bytes()))
}

fn is_compressed(headers: &[Field<'_>]) -> bool {
    list_items(headers, "content-encoding")
        .any(|encoding| !encoding.eq_ignore_ascii_case(b"identity"))
}

fn has_media_type(headers: &[Field<'_>], name: &str) -> bool {
    list_items(headers, "content-type").any(|item| item.eq_ignore_ascii_case(name.as_bytes()))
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
