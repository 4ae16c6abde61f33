//! The header row of a keys file, and the validation of the rows below it.

use std::borrow::Cow;

use super::error::{InvalidLine, LineError};
use super::expiry;
use super::hash::KeyHash;
use super::status::parse_flag;
use crate::common::text::steers;
use crate::common::text::table::Row;

/// Such a column would become a claim, which commands print.
const PLAINTEXT_NAMES: [&str; 6] = ["key", "api_key", "api-key", "api key", "apikey", "secret"];

/// Parts of the column names with which a database gives keys an expiry time.
const EXPIRY_WORDS: [&str; 2] = ["expir", "valid_until"];
/// Parts of the column names with which a database marks keys that must no longer work.
const REVOCATION_WORDS: [&str; 3] = ["revoked", "disabled", "deleted"];

/// Whether the column with this lowercase `name` appears to disable keys, as only `expires` does.
pub fn is_misleading_claim(name: &str) -> bool {
    name != "expires"
        && EXPIRY_WORDS.iter().chain(&REVOCATION_WORDS).any(|word| name.contains(word))
}

/// Whether the column with this lowercase `name` cannot be a claim.
pub fn is_reserved_column(name: &str) -> bool {
    matches!(name, "user" | "sha256" | "expires") || PLAINTEXT_NAMES.contains(&name)
}

/// The names of the columns, and the index of each kind.
pub(super) struct Columns {
    /// In lowercase. Columns without a name are ignored.
    pub(super) names: Vec<String>,
    pub(super) user: usize,
    pub(super) hash: usize,
    pub(super) claims: Vec<usize>,
    expires: Option<usize>,
    /// The claims for which [`is_misleading_claim`] is true.
    misleading: Vec<usize>,
}

impl Columns {
    pub(super) fn parse(header: &Row<'_>) -> Result<Self, InvalidLine> {
        let columns = match &header.cells {
            Ok(cells) => Columns::new(cells.iter().map(|name| name.to_lowercase()).collect()),
            Err(error) => Err(LineError::Syntax(*error)),
        };
        columns.map_err(|cause| InvalidLine { line: header.line, cause })
    }

    /// Whether `cells` repeat the header, as in concatenated files.
    pub(super) fn is_header(&self, cells: &[Cow<'_, str>]) -> bool {
        cell(cells, self.hash).eq_ignore_ascii_case("sha256")
            && cells.iter().map(|name| name.to_lowercase()).eq(self.names.iter().cloned())
    }

    /// Validates a row, and returns its hash and its expiry time.
    pub(super) fn validate(&self, cells: &[Cow<'_, str>]) -> Result<(KeyHash, u64), LineError> {
        if cells.iter().skip(self.names.len()).any(|cell| !cell.is_empty()) {
            return Err(LineError::ExtraCells);
        }
        if self.claims.iter().any(|&index| cell(cells, index).contains('\0')) {
            return Err(LineError::Nul);
        }
        let user = cell(cells, self.user);
        if user.is_empty() || user.contains(steers) {
            return Err(LineError::User);
        }
        let hash = KeyHash::parse(cell(cells, self.hash)).ok_or(LineError::Hash)?;
        let expires = self.expires.map_or("", |index| cell(cells, index));
        let expires_ms = expiry::parse(expires).ok_or(LineError::Expiry)?;
        // Only a stored configuration can use a file with such columns.
        let marked = |&index: &usize| marked_expiry(&self.names[index], cell(cells, index));
        Ok((hash, self.misleading.iter().map(marked).fold(expires_ms, u64::min)))
    }

    /// Locates the columns by their lowercase `names`. `user` and `sha256` are required, `expires`
    /// is optional, and every other named column is a claim.
    fn new(names: Vec<String>) -> Result<Self, LineError> {
        if names.iter().any(|name| name.contains('\0')) {
            return Err(LineError::Nul);
        }
        let find = |wanted: &str| names.iter().position(|name| name == wanted);
        let user = find("user").ok_or(LineError::MissingColumn("user"))?;
        let hash = find("sha256").ok_or(LineError::MissingColumn("sha256"))?;
        let expires = find("expires");
        if let Some(name) = PLAINTEXT_NAMES.into_iter().find(|name| find(name).is_some()) {
            return Err(LineError::PlaintextColumn(name));
        }
        let mut claims = Vec::new();
        for (index, name) in names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            if find(name) != Some(index) {
                return Err(LineError::RepeatedColumn(index + 1));
            }
            if index != user && index != hash && Some(index) != expires {
                claims.push(index);
            }
        }
        let mut misleading = claims.clone();
        misleading.retain(|&index| is_misleading_claim(&names[index]));
        Ok(Columns { names, user, hash, claims, expires, misleading })
    }
}

/// When a key stops working that has `value` in the misleading column `name`. A key with a value
/// that is not understood never works.
fn marked_expiry(name: &str, value: &str) -> u64 {
    if value.is_empty() || parse_flag(value) == Some(false) {
        return expiry::NEVER;
    }
    if !EXPIRY_WORDS.iter().any(|word| name.contains(word)) {
        return 0;
    }
    // Unix times in seconds have 10 digits.
    let unix_ms =
        value.parse::<u64>().ok().map(|time| if value.len() > 10 { time } else { time * 1000 });
    unix_ms.or_else(|| expiry::parse(value)).unwrap_or(0)
}

/// The cell at `index`. A row may omit empty cells at its end.
pub(super) fn cell<'a>(cells: &'a [Cow<'_, str>], index: usize) -> &'a str {
    cells.get(index).map_or("", |cell| cell)
}
