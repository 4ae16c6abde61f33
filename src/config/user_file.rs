//! Reading of files of users.

use std::io::ErrorKind;
use std::path::Path;

use super::fault::Problem;
use crate::auth::Users;
use crate::base::file::{open, read_text};
use crate::proxy::auth_plan::UserFile;

/// More users than one file should have, and far more than it would be quick to read.
const LARGEST: u64 = 16 << 20;
/// Lines that are told; more than anybody reads.
const MOST_TOLD: usize = 20;

/// Reads the file at `path`.
///
/// # Errors
/// Why it cannot be read, or each line that is wrong.
pub(super) fn read(path: &Path) -> Result<UserFile, Vec<Problem>> {
    let text = open(path).and_then(|file| read_text(file, LARGEST)).map_err(|error| {
        let what = format!("{} cannot be read: {error}", path.display());
        let remedy = match error.kind() {
            ErrorKind::InvalidData => "save it as UTF-8",
            _ => "write the path of a readable file, relative to this file",
        };
        vec![Problem::new(what, remedy)]
    })?;
    let users = Users::parse(&text).map_err(|faults| {
        let told = faults.iter().take(MOST_TOLD).map(|fault| {
            let what = format!("{}:{}: {}", path.display(), fault.line, fault.what);
            Problem::new(what, fault.remedy.clone())
        });
        let mut told: Vec<_> = told.collect();
        if faults.len() > MOST_TOLD {
            let what = format!("{}: {} lines are invalid", path.display(), faults.len());
            told.push(Problem::new(what, "generate the file with `htpasswd -B`"));
        }
        told
    })?;
    Ok(UserFile { path: path.to_owned(), users })
}

/// The users of `current` that its file, which is invalid now, has not revoked.
pub(super) fn without_revoked(current: &UserFile) -> Option<UserFile> {
    let text = open(&current.path).and_then(|file| read_text(file, LARGEST)).ok()?;
    Some(UserFile { path: current.path.clone(), users: current.users.without_revoked(&text) })
}
