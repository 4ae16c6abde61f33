//! The key file. It is read in full, replaced atomically, and readable only by its owner.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use tidegate_base::common::file::{open, open_typed, read_text};
use tidegate_base::common::whole_file::{self, Access};

use super::{Keyring, KeyringError};

/// Read limit in bytes, larger than any valid keyring.
pub(super) const MAX_FILE_SIZE: u64 = 64 << 10;

/// An error in reading or writing a key file.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("key file {path} cannot be read: {error}", path = .0.display(), error = .1)]
    Read(PathBuf, io::Error),
    /// The file cannot be written.
    #[error("key file {path} cannot be written: {error}", path = .0.display(), error = .1)]
    Write(PathBuf, io::Error),
    /// The file already exists.
    #[error(
        "{path} already exists and was not overwritten; use `tidegate keys install` to \
         add a key to it",
        path = .0.display()
    )]
    Exists(PathBuf),
    /// The file is not a valid keyring.
    #[error("key file {path}: {error}", path = .0.display(), error = .1)]
    Invalid(PathBuf, KeyringError),
}

impl KeyFileError {
    /// Returns a hint for fixing a read error.
    pub fn hint(&self) -> String {
        match self {
            KeyFileError::Read(path, error) if error.kind() == io::ErrorKind::PermissionDenied => {
                format!(
                    "make the user that runs tidegate its owner: chown USER {} \
                     (65532 in the container image)",
                    path.display()
                )
            }
            _ => "specify a file created by `tidegate keys generate`, identical on every node"
                .to_owned(),
        }
    }
}

/// Reads the keyring at `path`.
///
/// # Errors
/// The file cannot be read, or is not a valid keyring.
pub fn read(path: &Path) -> Result<Keyring, KeyFileError> {
    read_with(path, open)
}

/// Reads the keyring at a path given on the command line, which may be a pipe.
///
/// # Errors
/// The same as for [`read`].
pub fn read_cli_path(path: &Path) -> Result<Keyring, KeyFileError> {
    read_with(path, open_typed)
}

fn read_with(path: &Path, open: fn(&Path) -> io::Result<File>) -> Result<Keyring, KeyFileError> {
    let read_error = |error| KeyFileError::Read(path.to_owned(), error);
    let text = open(path).and_then(|file| read_text(file, MAX_FILE_SIZE)).map_err(read_error)?;
    Keyring::parse(&text).map_err(|error| KeyFileError::Invalid(path.to_owned(), error))
}

/// Whether users other than the owner can access the file. A file owned by root may be
/// group-readable, because that is how Kubernetes mounts secrets for a service.
pub fn is_accessible_to_others(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| is_exposed(meta.permissions().mode(), meta.uid()))
}

/// Whether file permissions `mode` give access to the group or to others. Group read access is
/// allowed if the `owner` is root.
fn is_exposed(mode: u32, owner: u32) -> bool {
    let allowed_bits = if owner == 0 { 0o040 } else { 0 };
    mode & 0o077 & !allowed_bits != 0
}

/// Creates a new key file.
///
/// # Errors
/// The file already exists or cannot be written.
pub fn create(path: &Path, keyring: &Keyring) -> Result<(), KeyFileError> {
    let written = whole_file::create(path, keyring.to_text().as_bytes(), Access::PRIVATE);
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => KeyFileError::Exists(path.to_owned()),
        _ => KeyFileError::Write(path.to_owned(), error),
    })
}

/// Replaces the file at `path` atomically. A reader sees either the old or the new keyring, even
/// after a power failure.
///
/// # Errors
/// The file cannot be written. The old file is then unchanged.
pub fn replace(path: &Path, keyring: &Keyring) -> Result<(), KeyFileError> {
    let write_error = |error| KeyFileError::Write(path.to_owned(), error);
    // Replace the target of a symbolic link, and keep the link.
    let path = fs::canonicalize(path).map_err(write_error)?;
    // Preserve the owner, because the node often runs as a different user than this command.
    let old = fs::metadata(&path).map_err(write_error)?;
    let mut access = Access { owner: Some((old.uid(), old.gid())), ..Access::PRIVATE };
    // The node reads a file that root owns through its group.
    if !is_exposed(old.mode(), old.uid()) {
        access.mode |= old.mode() & 0o040;
    }
    whole_file::replace(&path, keyring.to_text().as_bytes(), access).map_err(write_error)
}

#[cfg(test)]
mod tests {
    use super::super::{Key, KeyId};
    use super::*;

    fn ring(secret: u8) -> Keyring {
        Keyring::new([1; 16], Key::new(KeyId::MIN, [secret; 32]))
    }

    #[test]
    fn root_owned_key_file_may_be_group_readable() {
        let exposed = [(0o600, 1000), (0o640, 1000), (0o440, 0), (0o460, 0), (0o444, 0)];
        let exposed = exposed.map(|(mode, owner)| is_exposed(mode, owner));
        assert_eq!(exposed, [false, true, false, true, true]);
    }

    #[test]
    fn create_never_overwrites_and_replace_resets_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.keys");
        create(&path, &ring(1)).unwrap();
        assert!(matches!(create(&path, &ring(2)), Err(KeyFileError::Exists(_))));
        assert_eq!(read(&path).unwrap(), ring(1));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(is_accessible_to_others(&path));
        replace(&path, &ring(3)).unwrap();
        assert_eq!(read(&path).unwrap(), ring(3));
        assert!(!is_accessible_to_others(&path), "a replaced file is private again");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn replace_keeps_group_access_only_if_root_owns_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        replace(file.path(), &ring(1)).unwrap();
        let replaced = fs::metadata(&file).unwrap();
        assert_eq!(replaced.mode() & 0o777, if replaced.uid() == 0 { 0o640 } else { 0o600 });
    }

    #[test]
    fn replace_preserves_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("real"), dir.path().join("link"));
        create(&path, &ring(1)).unwrap();
        std::os::unix::fs::symlink("real", &link).unwrap();
        replace(&link, &ring(2)).unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(read(&path).unwrap(), ring(2));
    }

    #[test]
    fn errors_include_file_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("none");
        assert!(read(&path).unwrap_err().to_string().contains("none cannot be read"));
        assert!(replace(&path, &ring(1)).is_err());
        fs::write(&path, "key 1 00").unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("none: line 1"));
        fs::write(&path, [0xff; 9]).unwrap();
        assert!(read(&path).is_err());
    }
}
