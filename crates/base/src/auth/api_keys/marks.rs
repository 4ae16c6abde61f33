//! The comment lines with which a keys file revokes or reinstates a key.
//!
//! ```text
//! # revoked SHA256 2030-01-31T12:00:00.000Z user=acme plan=pro
//! # reinstated SHA256 2030-02-01T09:00:00.000Z
//! ```

use std::fmt;
use std::ops::Range;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::hash::KeyHash;
use crate::common::text::percent::percent_decode;
use crate::common::text::table::Rows;
use crate::common::time;

/// The revocation or reinstatement of one key. Of two marks for a key, the greater one applies: the
/// later one, or the revocation if their times are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    /// The key.
    pub hash: KeyHash,
    /// The time of the command, in Unix milliseconds.
    pub time_ms: u64,
    /// False for a reinstatement.
    pub is_revoked: bool,
}

/// A mark in a keys file.
pub(super) struct MarkLine<'a> {
    pub(super) mark: Mark,
    /// The position in the file, without the line end.
    pub(super) span: Range<usize>,
    text: &'a str,
}

impl Mark {
    /// Formats the comment line. `cells` are the column names and values of the removed row.
    pub(super) fn to_line<'a>(self, cells: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
        let mut line = format!("# {self}");
        for (name, value) in cells {
            line += &format!(" {}={}", escape(name), escape(value));
        }
        line
    }

    /// Parses a comment without its `#`. A mark without a time precedes all others.
    fn parse(text: &str) -> Option<Mark> {
        let mut words = words(text);
        let is_revoked = match words.next()? {
            "revoked" => true,
            "reinstated" => false,
            _ => return None,
        };
        let hash = KeyHash::parse(words.next()?)?;
        Some(Mark {
            hash,
            time_ms: words.next().and_then(time::of_rfc3339).unwrap_or(0),
            is_revoked,
        })
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = if self.is_revoked { "revoked" } else { "reinstated" };
        write!(f, "{action} {} {}", self.hash, time::rfc3339(self.time_ms))
    }
}

impl Serialize for Mark {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Mark {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Mark::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| serde::de::Error::custom("invalid revocation"))
    }
}

impl MarkLine<'_> {
    /// The column names and values of the removed row.
    pub(super) fn cells(&self) -> Vec<(String, String)> {
        let pairs = words(self.text).filter_map(|word| word.split_once('='));
        pairs.map(|(name, value)| (unescape(name), unescape(value))).collect()
    }
}

/// Finds the marks of a complete file. Text in a quoted cell is never a mark.
pub(super) fn in_file(text: &str) -> Vec<MarkLine<'_>> {
    let (mut found, mut start) = (Vec::new(), 0);
    for row in Rows::new(text) {
        found.extend(between_rows(text, start..row.span.start));
        start = row.span.end;
    }
    found.extend(between_rows(text, start..text.len()));
    found
}

/// Finds the marks in `gap`, a part of `text` that contains no row.
pub(super) fn between_rows(text: &str, gap: Range<usize>) -> impl Iterator<Item = MarkLine<'_>> {
    let mut start = gap.start;
    text[gap].split_terminator(['\r', '\n']).filter_map(move |line| {
        let span = start..start + line.len();
        start = span.end + 1;
        let (_, text) = line.split_once('#')?;
        Some(MarkLine { mark: Mark::parse(text)?, span, text })
    })
}

/// Splits a comment into words. A spreadsheet appends separators to it.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.trim_end_matches([',', ';', '\t']).split_ascii_whitespace()
}

/// Percent-encodes `text`, so that a spreadsheet neither splits nor quotes the comment.
fn escape(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b':')
        .remove(b'@')
        .remove(b'+')
        .remove(b'/');
    utf8_percent_encode(text, ENCODED).to_string()
}

fn unescape(text: &str) -> String {
    String::from_utf8_lossy(&percent_decode(text.as_bytes())).into_owned()
}
