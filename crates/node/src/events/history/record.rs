//! One change as a line of text. Memory, the file, backups and peer calls all use this form.
//!
//! ```text
//! CHECKSUM TIME RING NUMBER NODE KIND CAUSE TOKEN ADDRESS SUBJECT TEXT
//! ```
//!
//! Tabs separate the fields. The checksum covers the rest of the line, including any fields that a
//! later version appends.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::stable_hash;
use tidegate_base::common::text::steers;

use crate::events::line::{sanitize_line, truncate_line};

/// Maximum length of a line, without its line feed.
pub(super) const MAX_LINE_BYTES: usize = 1023;
/// Every time is below `2^TIME_BITS` milliseconds, which is after the year 10000.
pub(super) const TIME_BITS: u32 = 48;
/// Maximum length of the name of a node or a token.
const MAX_NAME_BYTES: usize = 80;
const MAX_CAUSE_BYTES: usize = 20;

/// Identifies a record, and orders records by time. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) unix_ms: u64,
    pub(super) checksum: u64,
}

/// A valid line. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) key: Key,
    line: Arc<str>,
}

/// The contents of a record. An absent value is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields<'a> {
    pub(crate) unix_ms: u64,
    /// The ring in which the event was emitted.
    pub(crate) ring: u64,
    /// The event's sequence number in that ring.
    pub(crate) number: u64,
    pub(crate) node: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) cause: &'a str,
    pub(crate) token: &'a str,
    pub(crate) address: &'a str,
    pub(crate) subject: &'a str,
    pub(crate) text: &'a str,
}

impl Record {
    /// Encodes `fields`, and makes the free-form texts printable and short.
    pub(crate) fn new(fields: Fields<'_>) -> Record {
        let Fields { unix_ms, ring, number, kind, address, .. } = fields;
        let body = format!(
            "{unix_ms}\t{ring:x}\t{number:x}\t{}\t{kind}\t{}\t{}\t{address}\t{}\t{}",
            truncate_line(fields.node, MAX_NAME_BYTES),
            truncate_line(fields.cause, MAX_CAUSE_BYTES),
            truncate_line(fields.token, MAX_NAME_BYTES),
            sanitize_line(fields.subject),
            sanitize_line(fields.text),
        );
        let checksum = stable_hash(0, body.as_bytes());
        Record { key: Key { unix_ms, checksum }, line: format!("{checksum:016x}\t{body}").into() }
    }

    /// Returns `None` if the line is damaged, or is unsafe to display.
    pub(super) fn parse(line: &str) -> Option<Record> {
        let (checksum, body) = line.split_once('\t')?;
        let checksum = u64::from_str_radix(checksum, 16).ok()?;
        let unix_ms = parse_body(body)?.unix_ms;
        let is_valid = line.len() <= MAX_LINE_BYTES
            && unix_ms >> TIME_BITS == 0
            && checksum == stable_hash(0, body.as_bytes())
            && !body.contains(|character| character != '\t' && steers(character));
        is_valid.then(|| Record { key: Key { unix_ms, checksum }, line: line.into() })
    }

    pub(crate) fn fields(&self) -> Fields<'_> {
        self.line.split_once('\t').and_then(|(_, body)| parse_body(body)).unwrap_or_default()
    }

    pub(crate) fn line(&self) -> &str {
        &self.line
    }
}

/// The valid records among `lines`.
pub(crate) fn parse_lines(lines: &[String]) -> Vec<Record> {
    lines.iter().filter_map(|line| Record::parse(line)).collect()
}

fn parse_body(body: &str) -> Option<Fields<'_>> {
    let mut fields = body.split('\t');
    Some(Fields {
        unix_ms: fields.next()?.parse().ok()?,
        ring: u64::from_str_radix(fields.next()?, 16).ok()?,
        number: u64::from_str_radix(fields.next()?, 16).ok()?,
        node: fields.next()?,
        kind: fields.next()?,
        cause: fields.next()?,
        token: fields.next()?,
        address: fields.next()?,
        subject: fields.next()?,
        text: fields.next()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "3e34a90a4a5fdf2a\t1800000000000\tab\t11\tlb1\tclient_banned\t\
                        \tci\t10.0.0.9\t203.0.113.7\t203.0.113.7 is banned";

    #[test]
    fn line_format_is_stable() {
        let fields = Fields {
            unix_ms: 1_800_000_000_000,
            ring: 0xab,
            number: 17,
            node: "lb1",
            kind: "client_banned",
            cause: "",
            token: "ci",
            address: "10.0.0.9",
            subject: "203.0.113.7",
            text: "203.0.113.7 is banned",
        };
        assert_eq!(Record::new(fields).line(), LINE);
        assert_eq!(Record::parse(LINE).unwrap().fields(), fields);
    }

    #[test]
    fn damaged_or_unsafe_line_is_rejected() {
        assert_eq!(Record::parse(&LINE.replace("\tci\t", "\tcd\t")), None);
        let with_checksum = |body: &str| format!("{:x}\t{body}", stable_hash(0, body.as_bytes()));
        let body = LINE.split_once('\t').unwrap().1;
        assert!(Record::parse(&with_checksum(&format!("{body}\tlater field"))).is_some());
        for suffix in ["\u{1b}[2J", "\u{202e}", &"a".repeat(MAX_LINE_BYTES)] {
            assert_eq!(Record::parse(&with_checksum(&format!("{body}{suffix}"))), None);
        }
    }

    #[test]
    fn longest_hostile_fields_give_a_valid_line() {
        for padding in 0..12 {
            let text = "a".repeat(padding) + &"\t\n\u{e0001}".repeat(500);
            let record = Record::new(Fields {
                unix_ms: (1 << TIME_BITS) - 1,
                ring: u64::MAX,
                number: u64::MAX,
                node: &text,
                kind: "certificate_order_failed",
                cause: &text,
                token: &text,
                address: "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
                subject: &text,
                text: &text,
            });
            assert_eq!(Record::parse(record.line()), Some(record));
        }
    }
}
