//! Passes the data of each server-sent event to a JSON scanner (HTML Standard, section 9.2.6).

use std::sync::Arc;

use super::{Cost, JsonScanner};

const DATA_PREFIX: &[u8] = b"data:";

/// The scanning state of an event stream. It buffers neither events nor lines.
#[derive(Debug)]
pub struct EventScanner {
    /// `None` if the events are only counted.
    json: Option<JsonScanner>,
    /// The number of complete events with data.
    count: u32,
    has_data: bool,
    line: Line,
    /// The last byte was a CR, so an LF belongs to the same line ending.
    follows_cr: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    /// The start of the stream, which may have a byte order mark.
    First,
    /// The line so far equals this many bytes of [`DATA_PREFIX`].
    Prefix(usize),
    Data,
    /// A comment or another field.
    Ignored,
}

impl EventScanner {
    /// Creates a scanner for the value at `path` in the data of each event.
    pub fn new(path: Arc<[String]>) -> Self {
        EventScanner { json: Some(JsonScanner::new(path)), ..EventScanner::counting() }
    }

    /// Creates a scanner that only counts the events.
    pub(super) fn counting() -> Self {
        EventScanner { json: None, count: 0, has_data: false, line: Line::First, follows_cr: false }
    }

    /// The number of complete events with data. Comments, which keep a connection alive, have none.
    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// Scans the next bytes, and returns the last cost so far.
    pub fn scan(&mut self, mut data: &[u8]) -> Cost {
        while let Some(&byte) = data.first() {
            let follows_cr = std::mem::replace(&mut self.follows_cr, byte == b'\r');
            let mut consumed = 1;
            match (byte, self.line) {
                // The CR of this CRLF has already ended the line.
                (b'\n', _) if follows_cr => {}
                (b'\r' | b'\n', _) => self.end_line(),
                // Skip a UTF-8 byte order mark at the start of the stream.
                (0xef | 0xbb | 0xbf, Line::First) => {}
                (_, Line::First) => self.line = match_prefix(0, byte),
                (_, Line::Prefix(length)) => self.line = match_prefix(length, byte),
                (_, Line::Data | Line::Ignored) => {
                    let end = data.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
                    consumed = end.unwrap_or(data.len());
                    if let (Line::Data, Some(json)) = (self.line, &mut self.json) {
                        json.scan(&data[..consumed]);
                    }
                }
            }
            data = &data[consumed..];
        }
        self.json.as_ref().map_or(Cost::Missing, JsonScanner::cost)
    }

    /// Handles a line ending. An empty line ends the event, and the data lines of one event are
    /// joined by newlines.
    fn end_line(&mut self) {
        match std::mem::replace(&mut self.line, Line::Prefix(0)) {
            Line::Prefix(0) => {
                self.count = self.count.saturating_add(std::mem::take(&mut self.has_data).into());
                if let Some(json) = &mut self.json {
                    json.end_document();
                }
            }
            Line::Data => {
                self.has_data = true;
                if let Some(json) = &mut self.json {
                    json.scan(b"\n");
                }
            }
            _ => {}
        }
    }
}

/// The state of a line in which `byte` follows `length` bytes of [`DATA_PREFIX`].
fn match_prefix(length: usize, byte: u8) -> Line {
    match DATA_PREFIX[length..] {
        [last] if last == byte => Line::Data,
        [next, ..] if next == byte => Line::Prefix(length + 1),
        _ => Line::Ignored,
    }
}
