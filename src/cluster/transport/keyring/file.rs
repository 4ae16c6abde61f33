//! The file of a ring: read whole, replaced whole, for its owner alone.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::{Keyring, RingError};
use crate::base::file::{open, open_typed, read_text};
use crate::base::whole_file::{self, Access};

/// Longer than any ring can be.
const LONGEST: u64 = 64 << 10;

/// Why a ring cannot be read from a file or written to it.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Cannot be read.
    #[error("key file {path} cannot be read: {error}", path = .0.display(), error = .1)]
    Read(PathBuf, io::Error),
    /// Cannot be written.
    #[error("key file {path} cannot be written: {error}", path = .0.display(), error = .1)]
    Write(PathBuf, io::Error),
    /// It is there already.
    #[error(
        "{path} already exists and was not overwritten; use `tidegate keys install` to \
         add a key to it",
        path = .0.display()
    )]
    Exists(PathBuf),
    /// Is no ring.
    #[error("key file {path}: {error}", path = .0.display(), error = .1)]
    Ring(PathBuf, RingError),
}

impl FileError {
    /// How to mend it, when it cannot be read.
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

/// Reads the ring at `path`.
///
/// # Errors
/// The file cannot be read, or is no ring.
pub fn read(path: &Path) -> Result<Keyring, FileError> {
    read_by(path, open)
}

/// Reads the ring at a path that was typed: a pipe as well, as the shell hands it over.
///
/// # Errors
/// As [`read`].
pub fn read_typed(path: &Path) -> Result<Keyring, FileError> {
    read_by(path, open_typed)
}

fn read_by(path: &Path, open: fn(&Path) -> io::Result<File>) -> Result<Keyring, FileError> {
    let unreadable = |error| FileError::Read(path.to_owned(), error);
    let text = open(path).and_then(|file| read_text(file, LONGEST)).map_err(unreadable)?;
    Keyring::parse(&text).map_err(|error| FileError::Ring(path.to_owned(), error))
}

/// Whether others than the file's owner may read it. A file of root's may be for its group as well: so a service is
/// handed its keys, as Kubernetes mounts them.
pub fn open_to_others(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| is_exposed(meta.permissions().mode(), meta.uid()))
}

fn is_exposed(mode: u32, owner: u32) -> bool {
    let shared = if owner == 0 { 0o040 } else { 0 };
    mode & 0o077 & !shared != 0
}

/// Writes a file that must not be there yet.
///
/// # Errors
/// It is there, or cannot be written.
pub fn create(path: &Path, ring: &Keyring) -> Result<(), FileError> {
    let written = whole_file::create(path, ring.text().as_bytes(), Access::PRIVATE);
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => FileError::Exists(path.to_owned()),
        _ => FileError::Write(path.to_owned(), error),
    })
}

/// Replaces the file at `path`: a reader sees the old ring or the new one, also after a power cut.
///
/// # Errors
/// Cannot be written; then the old file is as it was.
pub fn replace(path: &Path, ring: &Keyring) -> Result<(), FileError> {
    let failed = |error| FileError::Write(path.to_owned(), error);
    // Behind a symbolic link the file itself is replaced, and the link stays.
    let path = fs::canonicalize(path).map_err(failed)?;
    // Nodes often run as another user than the one that changes the keys.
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
