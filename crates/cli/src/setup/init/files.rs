//! Writes the files of `tidegate init` with their owners, permissions and backups.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_base::common::whole_file::{Access, create, replace};
use tidegate_cluster::transport::keyring::file as keys_file;

use super::key_source::KeySource;
use super::{InitError, KEYS_FILE_NAME, Location, token};

/// Maximum number of backups per file.
const MAX_BACKUPS: u32 = 1000;

/// Puts the key file into `dir`, readable only by the node's user. Returns the line to print, or
/// `None` if the file was already there.
pub(super) fn install_keys(
    keys: &KeySource,
    dir: &Path,
    location: &Location,
) -> Result<Option<String>, InitError> {
    let destination = dir.join(KEYS_FILE_NAME);
    let write_error = |error| InitError::Write(destination.clone(), error);
    let owner = location.owner_ids();
    let access = Access { owner, ..Access::PRIVATE };
    let Some(source) = &keys.file else {
        create(&destination, keys.keyring.to_text().as_bytes(), access).map_err(write_error)?;
        let path = destination.display();
        return Ok(Some(if keys.is_from_secret {
            format!("wrote the key of {CLUSTER_SECRET_VARIABLE} to {path}")
        } else {
            format!("created the gossip key {path}")
        }));
    };
    let is_same_file = fs::canonicalize(source).ok() == fs::canonicalize(&destination).ok();
    if is_same_file {
        // The service user may not be able to read a file that root created.
        if let Some((user, group)) = owner {
            chown(&destination, Some(user), Some(group)).map_err(write_error)?;
        }
        return Ok(None);
    }
    let contents = fs::read(source).map_err(write_error)?;
    let backup = if destination.exists() { Some(back_up(&destination)?) } else { None };
    replace(&destination, &contents, access).map_err(write_error)?;
    let backup = backup.map(|backup| format!("; saved the previous keys as {}", backup.display()));
    Ok(Some(format!("copied the keys to {}{}", destination.display(), backup.unwrap_or_default())))
}

/// Creates the tokens that do not exist in `dir`, which has the key file. Returns the lines to print.
pub(super) fn prepare_tokens(dir: &Path, location: &Location) -> Result<Vec<String>, InitError> {
    let keyring = keys_file::read(&dir.join(KEYS_FILE_NAME))?;
    let mut lines = Vec::new();
    for (name, file, secret) in [
        ("admin token", token::FILE_NAME, token::random()),
        ("read-only token", token::READ_FILE_NAME, token::derive(keyring.primary())),
    ] {
        let path = dir.join(file);
        match secret.and_then(|secret| token::ensure(&path, &secret, location.owner_ids())) {
            Ok(true) => lines.push(format!("created the {name} {}", path.display())),
            Ok(false) => lines.push(format!("kept the {name} {}", path.display())),
            Err(error) => return Err(InitError::Write(path, error)),
        }
    }
    Ok(lines)
}

/// Hard-links `path` to an unused backup name and returns that name.
pub(in crate::setup) fn back_up(path: &Path) -> Result<PathBuf, InitError> {
    for number in 1..=MAX_BACKUPS {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { ".old".to_owned() } else { format!(".old{number}") });
        let backup = PathBuf::from(name);
        match fs::hard_link(path, &backup) {
            Ok(()) => return Ok(backup),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(InitError::Write(path.to_owned(), error)),
        }
    }
    let error = io::Error::other("too many backups already exist; delete some");
    Err(InitError::Write(path.to_owned(), error))
}

/// Writes `file` with its previous permissions and, if this user may set it, its previous owner.
pub(super) fn replace_keeping_access(file: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;

    let previous = fs::metadata(file).ok();
    let mode = previous.as_ref().map_or(0o644, |previous| previous.mode() & 0o777);
    let owner = previous.map(|previous| (previous.uid(), previous.gid()));
    replace(file, bytes, Access { mode, owner })
        .or_else(|_| replace(file, bytes, Access { mode, owner: None }))
}
