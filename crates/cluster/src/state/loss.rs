//! Detects that a state file has been deleted or overwritten, and keeps damaged files.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use tidegate_base::common::time;

/// Compares a file's metadata with that of its last write, which is much cheaper than reading it.
#[derive(Debug)]
pub struct WatchedFile {
    path: PathBuf,
    /// `None` if the file need not exist.
    expected: Mutex<Option<Stamp>>,
}

/// Omits the inode number, which is not stable on some network file systems.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    length: u64,
    modified: (i64, i64),
}

impl WatchedFile {
    /// Expects the file at `path` to stay as it is now.
    pub fn new(path: PathBuf) -> Self {
        WatchedFile { expected: Mutex::new(Stamp::of(&path)), path }
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether another program has deleted or modified the file.
    pub fn is_lost(&self) -> bool {
        let expected = *self.expected.lock();
        expected.is_some() && expected != Stamp::of(&self.path)
    }

    /// Records a successful write. A file that is already gone again counts as lost.
    pub fn record_write(&self) {
        *self.expected.lock() = Some(Stamp::of(&self.path).unwrap_or_default());
    }

    /// Accepts the current file or its absence, because there is nothing to write.
    pub fn accept_current(&self) {
        *self.expected.lock() = Stamp::of(&self.path);
    }
}

/// Renames an unreadable file to `NAME.damaged-TIME`, so that the next write does not destroy it.
/// Returns a description of the outcome for the log.
pub fn set_aside(path: &Path) -> String {
    let mut target = path.as_os_str().to_owned();
    target.push(format!(".damaged-{}", time::unix_ms()));
    match fs::rename(path, &target) {
        Ok(()) => format!("the file was moved to {}", Path::new(&target).display()),
        Err(error) => format!("the file cannot be moved aside: {error}"),
    }
}

impl Stamp {
    fn of(path: &Path) -> Option<Stamp> {
        let metadata = path.metadata().ok()?;
        Some(Stamp { length: metadata.len(), modified: (metadata.mtime(), metadata.mtime_nsec()) })
    }
}
