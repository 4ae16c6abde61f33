//! The key file. It is read in full, replaced atomically, and readable only by its owner.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::{Keyring, RingError};
use crate::base::file::{open, open_typed, read_text};
use crate::base::whole_file::{self, Access};

/// Read limit in bytes, larger than any valid keyring.
const LONGEST: u64 = 64 << 10;

/// An error in reading or writing a key file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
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
    Ring(PathBuf, RingError),
}

impl FileError {
    /// Returns a hint for fixing a read error.
    pub fn remedy(&self) -> String {
        match self {
            FileError::Read(path, error) if error.kind() == io::ErrorKind::PermissionDenied => {
                format!("make the user that runs tidegate its owner: chown USER {}", path.display())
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
pub fn read(path: &Path) -> Result<Keyring, FileError> {
    read_by(path, open)
}

/// Reads the keyring at a path given on the command line, which may be a pipe.
///
/// # Errors
/// The same as for [`read`].
pub fn read_typed(path: &Path) -> Result<Keyring, FileError> {
    read_by(path, open_typed)
}

fn read_by(path: &Path, open: fn(&Path) -> io::Result<File>) -> Result<Keyring, FileError> {
    let unreadable = |error| FileError::Read(path.to_owned(), error);
    let text = open(path).and_then(|file| read_text(file, LONGEST)).map_err(unreadable)?;
    Keyring::parse(&text).map_err(|error| FileError::Ring(path.to_owned(), error))
}

/// Whether users other than the owner can access the file. A file owned by root may be
/// group-readable, because that is how Kubernetes mounts secrets for a service.
pub fn open_to_others(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| is_exposed(meta.permissions().mode(), meta.uid()))
}

fn is_exposed(mode: u32, owner: u32) -> bool {
    let shared = if owner == 0 { 0o040 } else { 0 };
    mode & 0o077 & !shared != 0
}

/// Creates a new key file.
///
/// # Errors
/// The file already exists or cannot be written.
pub fn create(path: &Path, ring: &Keyring) -> Result<(), FileError> {
    let written = whole_file::create(path, ring.text().as_bytes(), Access::PRIVATE);
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => FileError::Exists(path.to_owned()),
        _ => FileError::Write(path.to_owned(), error),
    })
}

/// Replaces the file at `path` atomically. A reader sees either the old or the new keyring, even
/// after a power failure.
///
/// # Errors
/// The file cannot be written. The old file is then unchanged.
pub fn replace(path: &Path, ring: &Keyring) -> Result<(), FileError> {
    let failed = |error| FileError::Write(path.to_owned(), error);
    // Replace the target of a symbolic link, and keep the link.
    let path = fs::canonicalize(path).map_err(failed)?;
    // Preserve the owner, because the node often runs as a different user than this command.
    let owner = fs::metadata(&path).map(|old| (old.uid(), old.gid())).map_err(failed)?;
    let access = Access { owner: Some(owner), ..Access::PRIVATE };
    let replaced = whole_file::replace(&path, ring.text().as_bytes(), access)
        .and_then(|()| File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all());
    replaced.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::super::{Key, KeyId};
    use super::*;

    fn ring(secret: u8) -> Keyring {
        Keyring::new([1; 16], Key::new(KeyId::MIN, [secret; 32]))
    }

    #[test]
    fn a_key_of_roots_may_be_for_the_group_of_the_service() {
        let exposed = [(0o600, 1000), (0o640, 1000), (0o440, 0), (0o460, 0), (0o444, 0)];
        let exposed = exposed.map(|(mode, owner)| is_exposed(mode, owner));
        assert_eq!(exposed, [false, true, false, true, true]);
    }

    #[test]
    fn a_ring_is_created_once_and_replaced_whole_for_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.keys");
        create(&path, &ring(1)).unwrap();
        assert!(matches!(create(&path, &ring(2)), Err(FileError::Exists(_))));
        assert_eq!(read(&path).unwrap(), ring(1));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(open_to_others(&path));
        replace(&path, &ring(3)).unwrap();
        assert_eq!(read(&path).unwrap(), ring(3));
        assert!(!open_to_others(&path), "a replaced file is for its owner alone again");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left behind");
    }

    #[test]
    fn a_link_stays_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("real"), dir.path().join("link"));
        create(&path, &ring(1)).unwrap();
        std::os::unix::fs::symlink("real", &link).unwrap();
        replace(&link, &ring(2)).unwrap();
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(read(&path).unwrap(), ring(2));
    }

    #[test]
    fn what_cannot_be_read_or_written_is_said_with_its_path() {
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
