//! Watches a file or a configuration directory. Unlike notifications, polling works on every file
//! system, through the symbolic links of a mounted ConfigMap, and across replacement by rename.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The polling interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Watches one file.
#[derive(Debug)]
pub struct FileWatcher {
    path: PathBuf,
    poll_interval: Duration,
    /// The last reported fingerprint, if any.
    reported: Option<Fingerprint>,
    reports_removal: bool,
}

/// Device, inode, size, mtime and ctime. These change when a file is modified or replaced; ctime
/// also detects a change of owner or mode that makes the file readable.
pub(crate) type Fingerprint = (u64, u64, u64, [(i64, i64); 2]);

impl FileWatcher {
    /// Starts watching `path`. Call this before loading the file, so that no change is missed.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path: PathBuf = path.into();
        let reported = fingerprint(&path);
        Self::with_baseline(&path, reported)
    }

    /// Watches `path` and reports the existing file as a change.
    pub fn without_baseline(path: impl Into<PathBuf>) -> Self {
        let path: PathBuf = path.into();
        Self::with_baseline(&path, None)
    }

    /// Watches `path`, using `reported` as the baseline.
    pub(super) fn with_baseline(path: &Path, reported: Option<Fingerprint>) -> Self {
        FileWatcher {
            path: path.to_owned(),
            poll_interval: POLL_INTERVAL,
            reported,
            reports_removal: false,
        }
    }

    /// Also reports the removal of the file as a change.
    #[doc(hidden)]
    #[must_use]
    pub fn reporting_removal(self) -> Self {
        FileWatcher { reports_removal: true, ..self }
    }

    /// Makes the current file the baseline when it is reloaded for another reason, such as a
    /// signal. Call this before loading the file, so that no change is missed.
    pub fn mark_unchanged(&mut self) {
        self.reported = fingerprint(&self.path);
    }

    /// Waits until the file has changed and is stable across two polls 500 ms apart. If the file is
    /// missing, waits for it to reappear by default.
    ///
    /// Cancel safe. Requires a tokio runtime with the time driver.
    pub async fn changed(&mut self) {
        let mut previous = self.reported;
        loop {
            tokio::time::sleep(self.poll_interval).await;
            let current = fingerprint(&self.path);
            let is_reportable = current.is_some() || self.reports_removal;
            if is_reportable && current != self.reported && current == previous {
                self.reported = current;
                return;
            }
            previous = current;
        }
    }
}

/// Returns metadata that changes whenever the file or configuration directory at `path` does.
/// Returns `None` if `path` is inaccessible or is another kind of file.
pub(crate) fn fingerprint(path: &Path) -> Option<Fingerprint> {
    // Follow symbolic links, so that changes to the target are detected.
    let meta = std::fs::metadata(path).ok()?;
    let times = [(meta.mtime(), meta.mtime_nsec()), (meta.ctime(), meta.ctime_nsec())];
    match meta.file_type() {
        kind if kind.is_file() => Some((meta.dev(), meta.ino(), meta.size(), times)),
        kind if kind.is_dir() => {
            Some((meta.dev(), meta.ino(), directory_fingerprint(path)?, [(0, 0); 2]))
        }
        _ => None,
    }
}

/// Hashes the names and fingerprints of the directory's configuration files.
fn directory_fingerprint(dir: &Path) -> Option<u64> {
    let mut hash = DefaultHasher::new();
    for file in config_files_in(dir).ok()? {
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
pub(crate) fn config_files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
        if !hidden
            && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
        {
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
        watcher.poll_interval = Duration::from_millis(5);
        watcher
    }

    async fn reports_change(watcher: &mut FileWatcher) -> bool {
        tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await.is_ok()
    }

    #[tokio::test]
    async fn reports_write_rename_and_config_map_swap_once() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        fs::create_dir(path_of("v1")).unwrap();
        fs::create_dir(path_of("v2")).unwrap();
        fs::write(path_of("v1/lb.yaml"), "one").unwrap();
        fs::write(path_of("v2/lb.yaml"), "two").unwrap();
        symlink("v1", path_of("..data")).unwrap();
        symlink("..data/lb.yaml", path_of("lb.yaml")).unwrap();
        let mut watcher = watcher(&path_of("lb.yaml"));

        symlink("v2", path_of("..data_tmp")).unwrap();
        fs::rename(path_of("..data_tmp"), path_of("..data")).unwrap();
        assert!(reports_change(&mut watcher).await, "the swap of a ConfigMap");

        fs::write(path_of("v2/lb.yaml"), "three, in place").unwrap();
        assert!(reports_change(&mut watcher).await, "a plain write");

        fs::write(path_of("new"), "four").unwrap();
        fs::rename(path_of("new"), path_of("lb.yaml")).unwrap();
        assert!(reports_change(&mut watcher).await, "a rename over the link");

        fs::set_permissions(path_of("lb.yaml"), fs::Permissions::from_mode(0o600)).unwrap();
        assert!(reports_change(&mut watcher).await, "a permission change");

        fs::write(path_of("lb.yaml"), "five, and a signal").unwrap();
        watcher.mark_unchanged();
        let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(result.is_err(), "the change was reported twice");
    }

    #[tokio::test]
    async fn directory_watch_reports_only_configuration_files() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.yaml"), "one").unwrap();
        let mut watcher = watcher(dir.path());
        fs::write(dir.path().join("a.yaml"), "two, and longer").unwrap();
        assert!(reports_change(&mut watcher).await, "a change");
        fs::write(dir.path().join("b.yaml"), "").unwrap();
        assert!(reports_change(&mut watcher).await, "a new file");
        fs::remove_file(dir.path().join("a.yaml")).unwrap();
        assert!(reports_change(&mut watcher).await, "a deleted file");
        fs::write(dir.path().join("notes.txt"), "").unwrap();
        fs::write(dir.path().join(".b.yaml.swp"), "").unwrap();
        let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(result.is_err(), "these are not configuration files");
    }

    #[tokio::test]
    async fn waits_for_missing_file_to_reappear() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lb.yaml");
        fs::write(&path, "one").unwrap();
        let mut watcher = watcher(&path);
        fs::remove_file(&path).unwrap();
        let result = tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await;
        assert!(result.is_err(), "a missing file must not trigger a reload");
        fs::write(&path, "another").unwrap();
        assert!(reports_change(&mut watcher).await);
    }
}
