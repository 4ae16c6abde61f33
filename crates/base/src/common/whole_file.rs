//! Atomic file writes. A reader sees either the old content or the new content, even after a power
//! failure.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use super::file::may_be_replaced;

/// Read and write permission for the owner only.
const OWNER_ONLY: u32 = 0o600;

/// The permissions and ownership of a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// The permission bits. The umask does not apply.
    pub mode: u32,
    /// The user and group IDs. `None` keeps the IDs of the process.
    pub owner: Option<(u32, u32)>,
}

impl Access {
    /// Accessible only to the user that writes the file.
    pub const PRIVATE: Access = Access { mode: OWNER_ONLY, owner: None };
}

/// Creates a new file, and removes it again if the write fails.
///
/// # Errors
/// The path already exists, or the file cannot be written.
pub fn create(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    create_with(path, access, |file| file.write_all(bytes))
}

fn create_with(
    path: &Path,
    access: Access,
    write_content: impl Fn(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // The file may contain a key. Exclusive creation ensures that no other process has it open or
    // has placed a symlink there.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(OWNER_ONLY).open(path)?;
    let mut write = || {
        let current = file.metadata().map(|current| (current.uid(), current.gid()))?;
        if let Some((user, group)) = access.owner.filter(|owner| *owner != current) {
            fchown(&file, Some(user), Some(group))?;
        }
        write_content(&mut file)?;
        if access.mode != OWNER_ONLY {
            file.set_permissions(Permissions::from_mode(access.mode))?;
        }
        file.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(path)))
}

/// Atomically and durably creates or replaces the file at `path`.
///
/// # Errors
/// The file cannot be written. The old file is left unchanged, unless only the final sync of the
/// directory failed.
pub fn replace(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(format!(".{}.new", std::process::id()));
    replace_by(Path::new(&temp_path), path, bytes, access)
}

/// Like [`replace`], but uses `temp_path` as the temporary file. The caller must be its only writer. A
/// temporary file left by a crash is removed on the next call.
///
/// # Errors
/// The same as for [`replace`].
pub fn replace_by(temp_path: &Path, path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    replace_with(temp_path, path, access, |file| file.write_all(bytes))
}

/// Like [`replace_by`], for content that is too large to assemble in memory.
///
/// # Errors
/// The same as for [`replace`].
pub fn replace_with(
    temp_path: &Path,
    path: &Path,
    access: Access,
    write_content: impl Fn(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    may_be_replaced(path)?;
    match fs::remove_file(temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    create_with(temp_path, access, write_content)?;
    fs::rename(temp_path, path).inspect_err(|_| drop(fs::remove_file(temp_path)))?;
    // The rename survives a power failure only once the directory has been written.
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn replace_sets_permissions_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temp_path] = ["file", "file.new"].map(|name| dir.path().join(name));
        let file_state = || {
            let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
            (fs::read_to_string(&path).unwrap(), mode, fs::read_dir(dir.path()).unwrap().count())
        };
        replace(&path, b"one", Access { mode: 0o666, owner: None }).unwrap();
        assert_eq!(file_state(), ("one".to_owned(), 0o666, 1));
        // A leftover from a crash, with different permissions.
        fs::write(&temp_path, "half").unwrap();
        replace_by(&temp_path, &path, b"two", Access::PRIVATE).unwrap();
        assert_eq!(file_state(), ("two".to_owned(), 0o600, 1));
        let fail = |_: &mut File| Err(io::Error::other("the disk is full"));
        replace_with(&temp_path, &path, Access::PRIVATE, fail).unwrap_err();
        let error = create(&path, b"three", Access::PRIVATE).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(file_state(), ("two".to_owned(), 0o600, 1));
    }

    #[test]
    fn special_files_are_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [folder, socket] = ["folder", "socket"].map(|name| dir.path().join(name));
        fs::create_dir(&folder).unwrap();
        let _listener = UnixListener::bind(&socket).unwrap();
        for path in [folder, socket] {
            replace(&path, b"secret", Access::PRIVATE).unwrap_err();
            assert!(!path.is_file(), "{path:?}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
