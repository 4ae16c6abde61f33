//! The keys of one file, in a compact form: 52 bytes per key, plus its user and claims.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::{fmt, iter};

use super::blocks::{self, Version};
use super::error::InvalidLine;
use super::expiry;
use super::hash::KeyHash;
use super::index::{Entry, KeyIndex};
use super::listed::ListedCredential;
use super::marks;
use super::parser::{InvalidFile, Parser, ValidFile};
use super::revocations::{MarkSet, Revocations};
use crate::auth::jwt::{Claims, KeyRow};
use crate::common::file::ensure_size;
use crate::common::text::table::{Rows, format_stored_row};

/// The keys of one file.
pub struct ApiKeys {
    index: KeyIndex,
    /// The user and the claims of each key. A NUL ends each value.
    values: Arc<str>,
    /// In lowercase. A NUL ends each name.
    claim_names: String,
    claim_count: usize,
    header_line: usize,
    marks: MarkSet,
    /// Identifies the content, so that a comparison of two plans need not read every key.
    version: Version,
}

impl ApiKeys {
    /// Parses a keys file of at most [`MAX_BYTES`](super::MAX_BYTES). An empty file has no keys.
    ///
    /// # Errors
    /// The first invalid lines.
    pub fn parse(text: &str) -> Result<Self, Vec<InvalidLine>> {
        let mut parser = Parser::new(text.len() as u64);
        for row in Rows::new(text) {
            parser.add_row(&row, text);
        }
        let marks = marks::in_file(text).iter().map(|line| line.mark).collect();
        parser
            .finish(Version::of(text.as_bytes()), marks)
            .map(Self::new)
            .map_err(|file| file.errors)
    }

    /// Reads a UTF-8 or UTF-16 keys file of about `len` bytes, in one pass.
    ///
    /// # Errors
    /// The file is unreadable or too large. The inner error reports invalid lines.
    pub fn read(source: impl BufRead, len: u64) -> io::Result<Result<Self, InvalidFile>> {
        ensure_size(len, blocks::MAX_BYTES)?;
        let mut parser = Parser::new(len);
        let summary = blocks::read_rows(source, |row, text| parser.add_row(row, text))?;
        if let Some(error) = summary.encoding_error {
            parser.report(error);
        }
        Ok(parser.finish(summary.version, MarkSet::from_iter(summary.marks)).map(Self::new))
    }

    /// Whether these keys are the result of reading `source`, which has `len` bytes.
    ///
    /// # Errors
    /// The file is unreadable or too large.
    pub fn is_read_from(&self, source: impl BufRead, len: u64) -> io::Result<bool> {
        self.version.matches(source, len)
    }

    /// Looks up `key`. The caller must check whether it has expired. The timing of the search
    /// reveals at most a part of a hash, from which no key can be derived.
    pub fn verify(&self, key: &[u8]) -> Option<Claims> {
        self.claims_of(KeyHash::of(key))
    }

    /// Like [`Self::verify`], but also rejects a key that another version of the file has revoked.
    pub fn verify_unless_revoked(&self, key: &[u8], revocations: &Revocations) -> Option<Claims> {
        let hash = KeyHash::of(key);
        if revocations.is_revoked(hash) { None } else { self.claims_of(hash) }
    }

    /// The revocations and reinstatements in the file's comments.
    pub fn marks(&self) -> &MarkSet {
        &self.marks
    }

    /// The user of each key that the file lists although `marks` revoke it.
    pub fn revoked_by(&self, marks: &MarkSet) -> Vec<&str> {
        let revoked = marks.as_slice().iter().filter(|mark| mark.is_revoked);
        revoked.filter_map(|mark| Some(self.user_of(self.index.get(mark.hash)?))).collect()
    }

    /// Lists the keys for a comparison with another file.
    pub fn listed(&self) -> impl Iterator<Item = ListedCredential<'_>> {
        self.index.entries().iter().map(|entry| {
            let expires = expiry::format(entry.expires_ms);
            let values = self.values_of(entry).split_terminator('\0').chain([expires.as_str()]);
            ListedCredential::new(entry.hash, self.user_of(entry), self.value_names().zip(values))
        })
    }

    /// The line number of each key with its value of `claim`, or `None` if no column has that name.
    pub fn claim_values<'a>(
        &'a self,
        claim: &str,
    ) -> Option<impl Iterator<Item = (u32, &'a str)> + use<'a>> {
        let claim = claim.to_lowercase();
        let index = self.claim_names().position(|name| name == claim)?;
        Some(self.index.entries().iter().filter_map(move |entry| {
            Some((entry.line, self.values_of(entry).split('\0').nth(1 + index)?))
        }))
    }

    /// Applies the revocations in an `invalid` new version of the file. Returns `None` if there are none.
    ///
    /// A key stays only if a valid row lists it, and can only expire earlier. No keys are added, and
    /// no claims change. Text without a header and without any hash revokes nothing, because it is
    /// probably not a keys file.
    pub fn without_revoked(&self, invalid: InvalidFile) -> Option<Self> {
        let mut entries = invalid.listed?;
        entries.sort_unstable_by_key(|entry| (entry.hash, entry.expires_ms));
        entries.dedup_by_key(|entry| entry.hash);
        entries.retain_mut(|entry| {
            let Some(current) = self.index.get(entry.hash) else { return false };
            *entry = Entry { expires_ms: entry.expires_ms.min(current.expires_ms), ..*current };
            true
        });
        let mut revoked = invalid.marks.as_slice().to_vec();
        revoked.retain(|mark| mark.is_revoked);
        let marks = self.marks.with(&revoked);
        if entries == self.index.entries() && marks == self.marks {
            return None;
        }
        // The result differs from both files, so it needs a version of its own.
        let history = format!("{:?} {:?}", self.version, invalid.version);
        Some(ApiKeys {
            index: KeyIndex::new(entries),
            values: Arc::clone(&self.values),
            claim_names: self.claim_names.clone(),
            claim_count: self.claim_count,
            header_line: self.header_line,
            marks,
            version: Version::of(history.as_bytes()),
        })
    }

    /// Whether the `invalid` new version of the file has the same user and claims for each key that
    /// [`Self::without_revoked`] keeps. If so, those keys grant nothing that the file has withdrawn.
    pub fn is_confirmed_by(&self, invalid: &InvalidFile) -> bool {
        let is_unchanged = |entry: &Entry| {
            let values = &invalid.values[entry.values_start as usize..];
            self.index.get(entry.hash).is_none_or(|own| values.starts_with(self.values_of(own)))
        };
        invalid.claim_names.as_ref() == Some(&self.claim_names)
            && invalid.listed.iter().flatten().all(is_unchanged)
    }

    /// Treats this version of a file as invalid, so that it can only revoke keys.
    pub fn to_invalid(&self) -> InvalidFile {
        InvalidFile {
            errors: Vec::new(),
            listed: Some(self.index.entries().to_vec()),
            values: Arc::clone(&self.values),
            claim_names: Some(self.claim_names.clone()),
            marks: self.marks.clone(),
            version: self.version,
        }
    }

    /// The line number of the header row.
    pub fn header_line(&self) -> usize {
        self.header_line
    }

    /// The number of keys, including expired keys.
    pub fn count(&self) -> usize {
        self.index.entries().len()
    }

    /// The names of the columns that are claims.
    pub fn claim_names(&self) -> impl Iterator<Item = &str> {
        self.claim_names.split_terminator('\0')
    }

    /// The hash of each key with its user, claims and expiry time, in the order of the file.
    pub fn rows(&self) -> impl Iterator<Item = (KeyHash, Vec<String>)> {
        let mut entries = Vec::from_iter(self.index.entries());
        entries.sort_unstable_by_key(|entry| entry.line);
        entries.into_iter().map(|entry| {
            let values = self.values_of(entry).split_terminator('\0').map(str::to_owned);
            (entry.hash, values.chain([expiry::format(entry.expires_ms)]).collect())
        })
    }

    /// The user and the claims of each key, with its expiry time in Unix milliseconds.
    pub fn key_rows(&self) -> impl Iterator<Item = (KeyRow, u64)> {
        let entries = self.index.entries().iter();
        entries
            .map(|entry| (KeyRow::new(self.values_of(entry), &self.claim_names), entry.expires_ms))
    }

    /// The names of the values in [`Self::rows`].
    pub fn value_names(&self) -> impl Iterator<Item = &str> {
        iter::once("user").chain(self.claim_names()).chain(["expires"])
    }

    /// Formats a keys file with exactly these keys and marks.
    pub fn to_text(&self) -> String {
        let mut text = format!("sha256,{}\n", format_stored_row(self.value_names()));
        for (hash, values) in self.rows() {
            text += &format!("{hash},{}\n", format_stored_row(values.iter().map(String::as_str)));
        }
        for mark in self.marks.as_slice() {
            text += &format!("# {mark}\n");
        }
        text
    }

    fn new(file: ValidFile) -> Self {
        ApiKeys {
            values: file.values.into(),
            index: KeyIndex::new(file.entries),
            claim_count: file.claim_names.matches('\0').count(),
            claim_names: file.claim_names,
            header_line: file.header_line,
            marks: file.marks,
            version: file.version,
        }
    }

    fn claims_of(&self, hash: KeyHash) -> Option<Claims> {
        let entry = self.index.get(hash)?;
        let row = KeyRow::new(self.values_of(entry), &self.claim_names);
        Some(Claims::of_api_key(entry.hash, row, entry.expires_ms))
    }

    fn user_of(&self, entry: &Entry) -> &str {
        self.values_of(entry).split('\0').next().unwrap_or_default()
    }

    /// The user of `entry`, followed by its claims. A NUL ends each value.
    fn values_of(&self, entry: &Entry) -> &str {
        let rest = &self.values[entry.values_start as usize..];
        let mut ends = rest.bytes().enumerate().filter(|&(_, byte)| byte == 0);
        ends.nth(self.claim_count).map_or(rest, |(end, _)| &rest[..=end])
    }
}

impl PartialEq for ApiKeys {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for ApiKeys {}

impl fmt::Debug for ApiKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiKeys").field("count", &self.count()).finish_non_exhaustive()
    }
}
