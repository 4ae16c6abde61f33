//! Reads user files for basic authentication.

use std::io::ErrorKind;
use std::path::Path;

use tidegate_base::auth::Users;
use tidegate_base::common::file::FileExpiry;
use tidegate_base::common::file::{open, read_text};
use tidegate_proxy::plan::auth_plan::UserFile;

use crate::error::Problem;

/// Maximum file size, which bounds the load time.
const MAX_BYTES: u64 = 16 << 20;

/// Reads the file at `path`.
///
/// # Errors
///
/// Returns the read error, or errors for the first invalid lines.
pub(crate) fn read(path: &Path) -> Result<UserFile, Vec<Problem>> {
    let text = open(path).and_then(|file| read_text(file, MAX_BYTES)).map_err(|error| {
        let message = format!("{} cannot be read: {error}", path.display());
        let hint = match error.kind() {
            ErrorKind::InvalidData => "save it as UTF-8",
            _ => Problem::read_hint(&error),
        };
        vec![Problem::new(message, hint)]
    })?;
    let users = Users::parse(&text).map_err(|errors| {
        let problems = errors.iter().map(|error| {
            let message = format!("{}:{}: {}", path.display(), error.line, error.cause);
            Problem::new(message, error.hint.clone())
        });
        problems.collect::<Vec<_>>()
    })?;
    Ok(UserFile { path: path.to_owned(), users, expiry: FileExpiry::NEVER })
}

/// Whether the file at `path` has a line other than a comment, such as the line of a locked user.
pub(super) fn has_entries(path: &Path) -> bool {
    let text = open(path).and_then(|file| read_text(file, MAX_BYTES)).unwrap_or_default();
    text.lines().any(|line| line.contains(':') && !line.trim_start().starts_with('#'))
}

/// Applies revocations from a file that has become invalid, and returns the remaining users.
/// Returns `None` if the file is unreadable, or is not an htpasswd file.
pub(super) fn without_revoked(current: &Users, path: &Path) -> Option<UserFile> {
    let text = open(path).and_then(|file| read_text(file, MAX_BYTES)).ok()?;
    let users = current.without_revoked(&text)?;
    Some(UserFile { path: path.to_owned(), users, expiry: FileExpiry::NEVER })
}
