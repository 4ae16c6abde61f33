//! Collects the keys and the errors in the rows of a keys file.

use std::iter;
use std::sync::Arc;

use super::blocks::{MAX_BYTES, Version};
use super::columns::{Columns, cell};
use super::error::{InvalidLine, LineError};
use super::expiry;
use super::hash::{HASH_DIGITS, KeyHash};
use super::index::Entry;
use super::revocations::MarkSet;
use crate::common::text::table::Row;

/// Maximum number of invalid lines reported.
const MAX_REPORTED: usize = 20;

/// A keys file that has invalid lines. It can still revoke keys.
#[derive(Debug)]
pub struct InvalidFile {
    /// The first invalid lines.
    pub errors: Vec<InvalidLine>,
    /// The keys that it lists, or `None` if it has neither a header nor a hash.
    pub(super) listed: Option<Vec<Entry>>,
    /// The users and claims of the listed keys, as in [`ValidFile`].
    pub(super) values: Arc<str>,
    /// `None` if the header is invalid.
    pub(super) claim_names: Option<String>,
    pub(super) marks: MarkSet,
    pub(super) version: Version,
}

impl InvalidFile {
    /// Whether the text is recognizable as a keys file, and so revokes the keys that it omits.
    pub fn can_revoke(&self) -> bool {
        self.listed.is_some()
    }
}

/// The content of a keys file without errors. A NUL ends each value and each name.
pub(super) struct ValidFile {
    /// Sorted by hash.
    pub(super) entries: Vec<Entry>,
    pub(super) values: String,
    pub(super) claim_names: String,
    pub(super) header_line: usize,
    pub(super) marks: MarkSet,
    pub(super) version: Version,
}

pub(super) struct Parser {
    /// `None` before the first row.
    header: Option<Result<Columns, InvalidLine>>,
    header_line: usize,
    entries: Vec<Entry>,
    values: String,
    errors: Vec<InvalidLine>,
}

impl Parser {
    /// Prepares for a file of about `len` bytes.
    pub(super) fn new(len: u64) -> Self {
        // A buffer that grows needs its memory twice, while unused capacity is not resident.
        let len = len.min(MAX_BYTES) as usize;
        Parser {
            header: None,
            header_line: 0,
            entries: Vec::with_capacity(len / HASH_DIGITS),
            values: String::with_capacity(len),
            errors: Vec::new(),
        }
    }

    /// Adds the next row, whose span refers to `text`.
    pub(super) fn add_row(&mut self, row: &Row<'_>, text: &str) {
        if self.header.is_none() {
            self.header_line = row.line;
        }
        let Ok(columns) = self.header.get_or_insert_with(|| Columns::parse(row)) else {
            self.add_hashes(&text[row.span.clone()]);
            return;
        };
        let key = match &row.cells {
            // Concatenated files repeat the header.
            Ok(cells) if columns.is_header(cells) => return,
            Ok(cells) => columns.validate(cells).map(|key| (key, cells)),
            Err(error) => Err(LineError::Syntax(*error)),
        };
        match key {
            Ok(((hash, expires_ms), cells)) => {
                let values_start = self.values.len() as u32;
                for &index in iter::once(&columns.user).chain(&columns.claims) {
                    self.values.push_str(cell(cells, index));
                    self.values.push('\0');
                }
                self.entries.push(Entry { hash, expires_ms, values_start, line: row.line as u32 });
            }
            Err(cause) => self.report(InvalidLine { line: row.line, cause }),
        }
    }

    pub(super) fn report(&mut self, error: InvalidLine) {
        if self.errors.len() < MAX_REPORTED {
            self.errors.push(error);
        }
    }

    #[expect(clippy::result_large_err, reason = "the valid result is as large")]
    pub(super) fn finish(self, version: Version, marks: MarkSet) -> Result<ValidFile, InvalidFile> {
        let Parser { header, header_line, mut entries, values, mut errors } = self;
        let claim_names: String = match header {
            Some(Ok(Columns { claims, names, .. })) => {
                claims.iter().flat_map(|&index| [names[index].as_str(), "\0"]).collect()
            }
            Some(Err(error)) => {
                errors.push(error);
                let listed = (!entries.is_empty()).then_some(entries);
                let (values, claim_names) = (Arc::from(""), None);
                return Err(InvalidFile { errors, listed, values, claim_names, marks, version });
            }
            None => String::new(),
        };
        // Merging two versions of a file can leave both a row and its revocation.
        entries.retain(|entry| !marks.is_revoked(entry.hash));
        entries.sort_unstable_by_key(|entry| (entry.hash, entry.line));
        let repeated = entries.windows(2).filter(|pair| pair[0].hash == pair[1].hash);
        for pair in repeated.take(MAX_REPORTED - errors.len()) {
            let cause = LineError::RepeatedKey(pair[0].line);
            errors.push(InvalidLine { line: pair[1].line as usize, cause });
        }
        if errors.is_empty() {
            return Ok(ValidFile { entries, values, claim_names, header_line, marks, version });
        }
        errors.sort_by_key(|error| error.line);
        let (values, claim_names) = (Arc::from(values), Some(claim_names));
        Err(InvalidFile { errors, listed: Some(entries), values, claim_names, marks, version })
    }

    /// Adds every hash in a row whose columns are unknown, so that these keys are not revoked.
    fn add_hashes(&mut self, row: &str) {
        let words = row.split(|character: char| !character.is_ascii_hexdigit());
        for hash in words.filter_map(KeyHash::parse) {
            self.entries.push(Entry { hash, expires_ms: expiry::NEVER, values_start: 0, line: 0 });
        }
    }
}
