//! Watches a file or a configuration directory. Unlike notifications, polling works on every file
//! system, through the symbolic links of a mounted ConfigMap, and across replacement by rename.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The polling interval.
pub(super) const PERIOD: Duration = Duration::from_millis(500);

/// Watches one file.
#[derive(Debug)]
pub struct FileWatcher {
    path: PathBuf,
    period: Duration,
    /// The last reported fingerprint, if any.
    reported: Option<Fingerprint>,
}

/// Device, inode, size, mtime and ctime. These change when a file is modified or replaced; ctime
/// also detects a change of owner or mode that makes the file readable.
pub(super) type Fingerprint = (u64, u64, u64, [(i64, i64); 2]);

impl FileWatcher {
    /// Starts watching `path`. Call this before loading the file, so that no change is missed.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let reported = fingerprint(&path);
        FileWatcher { path, period: PERIOD, reported }
    }

    /// Watches `path` and reports the existing file as a change.
    pub fn unseen(path: impl Into<PathBuf>) -> Self {
        FileWatcher { path: path.into(), period: PERIOD, reported: None }
    }

    /// Watches `path`, using `reported` as the baseline.
    pub(super) fn since(path: &Path, reported: Option<Fingerprint>) -> Self {
        FileWatcher { path: path.to_owned(), period: PERIOD, reported }
    }

    /// Makes the current file the baseline when it is reloaded for another reason, such as a
    /// signal. Call this before loading the file, so that no change is missed.
    pub fn mark_unchanged(&mut self) {
        self.reported = fingerprint(&self.path);
    }

    /// Waits until the file has changed and is stable across two polls 500 ms apart. If the file is
    /// missing, waits for it to reappear.
    ///
    /// Cancel safe. Requires a tokio runtime with the time driver.
    pub async fn changed(&mut self) {
        let mut last = None;
        loop {
            tokio::time::sleep(self.period).await;
            let now = fingerprint(&self.path);
            if now.is_some() && now != self.reported && now == last {
                self.reported = now;
                return;
            }
            last = now;
        }
    }
}

pub(super) fn fingerprint(path: &Path) -> Option<Fingerprint> {
    // Follow symbolic links, so that changes to the target are detected.
    let meta = std::fs::metadata(path).ok()?;
    let times = [(meta.mtime(), meta.mtime_nsec()), (meta.ctime(), meta.ctime_nsec())];
    match meta.file_type() {
        kind if kind.is_file() => Some((meta.dev(), meta.ino(), meta.size(), times)),
        kind if kind.is_dir() => {
            Some((meta.dev(), meta.ino(), fingerprint_of_files(path)?, [(0, 0); 2]))
        }
        _ => None,
    }
}

/// Hashes the names and fingerprints of the directory's configuration files.
fn fingerprint_of_files(dir: &Path) -> Option<u64> {
    let mut hash = DefaultHasher::new();
    for file in files_in(dir).ok()? {
        let fingerprint = fingerprint(&file);
        (file, fingerprint).hash(&mut hash);
    }
    Some(hash.finish())
}

/// The configuration files in `dir`, in load order. Dotfiles are skipped because editors and
/// ConfigMap mounts create them.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub(super) fn files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
        if !hidden && path.extension().is_some_and(|end| end == "yaml" || end == "yml") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    fn watcher(path: &Path) -> FileWatcher {
        let mut watcher = FileWatcher::new(path);
        watcher.period = Duration::from_millis(5);
        watcher
    }

    async fn reported(watcher: &mut FileWatcher) -> bool {
        tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await.is_ok()
    }

    #[tokio::test]
    async fn a_plain_write_a_rename_and_a_config_map_swap_are_seen_once_each() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("v1")).unwrap();
        fs::create_dir(at("v2")).unwrap();
        fs::write(at("v1/lb.yaml"), "one").unwrap();
        fs::write(at("v2/lb.yaml"), "two").unwrap();
        symlink("v1", at("..data")).unwrap();
        symlink("..data/lb.yaml", at("lb.yaml")).unwrap();
        let mut watcher = watcher(&at("lb.yaml"));

        symlink("v2", at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
        assert!(reported(&mut watcher).await, "the swap of a ConfigMap");

        fs::write(at("v2/lb.yaml"), "three, in place").unwrap();
        assert!(reported(&mut watcher).await, "a plain write");

        fs::write(at("new"), "four").unwrap();
        fs::rename(at("new"), at("lb.yaml")).unwrap();
        assert!(reported(&mut watcher).await, "a rename over the link");

        fs::set_permissions(at("lb.yaml"), fs::Permissions::from_mode(0o600)).unwrap();
        assert!(reported(&mut watcher).await, "who may read it");

        fs::write(at("lb.yaml"), "five, and a signal").unwrap();
        watcher.mark_unchanged();
        let quiet = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(quiet.is_err(), "told twice");
    }

    #[tokio::test]
    async fn a_directory_changes_with_its_configuration_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.yaml"), "one").unwrap();
        let mut watcher = watcher(dir.path());
        fs::write(dir.path().join("a.yaml"), "two, and longer").unwrap();
        assert!(reported(&mut watcher).await, "a change");
        fs::write(dir.path().join("b.yaml"), "").unwrap();
        assert!(reported(&mut watcher).await, "a new one");
        fs::remove_file(dir.path().join("a.yaml")).unwrap();
        assert!(reported(&mut watcher).await, "one less");
        fs::write(dir.path().join("notes.txt"), "").unwrap();
        fs::write(dir.path().join(".b.yaml.swp"), "").unwrap();
        let quiet = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(quiet.is_err(), "these are no configuration");
    }

    #[tokio::test]
    async fn a_file_that_is_gone_for_a_while_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lb.yaml");
        fs::write(&path, "one").unwrap();
        let mut watcher = watcher(&path);
        fs::remove_file(&path).unwrap();
        let gone = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(gone.is_err(), "a missing file is no change to load");
        fs::write(&path, "another").unwrap();
        assert!(reported(&mut watcher).await);
    }
}
