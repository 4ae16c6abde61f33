//! Watches a set of related files, such as a certificate and its key.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::file_watch::{FileWatcher, Fingerprint, PERIOD, fingerprint};
use crate::base::file::open;

/// Fingerprints of files, each taken just before the file was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileFingerprints(BTreeMap<PathBuf, Option<Fingerprint>>);

impl FileFingerprints {
    /// Records the fingerprint of `file`, which is about to be read.
    pub(super) fn record(&mut self, file: &Path) {
        self.0.entry(file.to_owned()).or_insert_with(|| fingerprint(file));
    }

    /// Watches `file` for changes since its fingerprint was recorded.
    pub(super) fn watch(&self, file: &Path) -> FileWatcher {
        FileWatcher::since(file, self.0.get(file).copied().flatten())
    }

    /// Whether one of `files` is in the set.
    pub fn contains_any(&self, files: &[PathBuf]) -> bool {
        files.iter().any(|file| self.0.contains_key(file))
    }

    /// Reads the files. Returns `None` if any has changed since the configuration was loaded.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn contents(&self) -> io::Result<Option<BTreeMap<PathBuf, Vec<u8>>>> {
        let mut contents = BTreeMap::new();
        for (file, seen) in &self.0 {
            let mut bytes = Vec::new();
            open(file)?.read_to_end(&mut bytes)?;
            if fingerprint(file) != *seen {
                return Ok(None);
            }
            contents.insert(file.clone(), bytes);
        }
        Ok(Some(contents))
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Maximum number of polls for which stable changes wait for files that are still changing.
const MAX_POLLS: u32 = 10;

/// Watches a changing set of files.
#[derive(Debug)]
pub struct FileSetWatcher {
    /// The last reported state of each file; `None` if it has not been reported yet.
    reported: HashMap<PathBuf, Option<FileState>>,
    period: Duration,
}

/// A file's fingerprint, or `None` if the file is missing.
type FileState = Option<Fingerprint>;

impl Default for FileSetWatcher {
    fn default() -> Self {
        FileSetWatcher { reported: HashMap::new(), period: PERIOD }
    }
}

impl FileSetWatcher {
    /// Replaces the watched set with `files`. A newly watched file is reported as changed, because
    /// it may have changed since it was read.
    pub fn watch(&mut self, files: impl IntoIterator<Item = PathBuf>) {
        let mut former = std::mem::take(&mut self.reported);
        self.reported = files
            .into_iter()
            .map(|file| {
                let reported = former.remove(&file).flatten();
                (file, reported)
            })
            .collect();
    }

    /// Adds the files in `read` to the watched set, using their fingerprints as the baseline.
    pub fn watch_since(&mut self, read: FileFingerprints) {
        self.reported.extend(read.0.into_iter().map(|(file, reported)| (file, Some(reported))));
    }

    /// Waits for changes, including creation and deletion, and returns the changed files once they
    /// are all stable across two polls 500 ms apart. A file that keeps changing delays the others
    /// by at most `MAX_POLLS` polls.
    ///
    /// Cancel safe. Requires a tokio runtime with the time driver.
    pub async fn changed(&mut self) -> Vec<PathBuf> {
        if self.reported.is_empty() {
            return std::future::pending().await;
        }
        let mut last: HashMap<PathBuf, Option<FileState>> = HashMap::new();
        let mut waited = 0;
        loop {
            tokio::time::sleep(self.period).await;
            let now: HashMap<_, _> =
                self.reported.keys().map(|file| (file.clone(), Some(fingerprint(file)))).collect();
            let changed = now.iter().filter(|(file, now)| self.reported[*file] != **now);
            let (stable, unstable): (Vec<_>, Vec<_>) =
                changed.partition(|(file, now)| last.get(*file) == Some(*now));
            waited = if stable.is_empty() { 0 } else { waited + 1 };
            if !stable.is_empty() && (unstable.is_empty() || waited > MAX_POLLS) {
                let stable: Vec<_> =
                    stable.into_iter().map(|(file, now)| (file.clone(), *now)).collect();
                let changed = stable.iter().map(|(file, _)| file.clone()).collect();
                self.reported.extend(stable);
                return changed;
            }
            last = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    async fn reported(watcher: &mut FileSetWatcher) -> bool {
        let reported = tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await;
        reported.is_ok_and(|changed| !changed.is_empty())
    }

    async fn quiet(watcher: &mut FileSetWatcher) -> bool {
        tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await.is_err()
    }

    #[tokio::test]
    async fn each_change_of_each_file_is_reported_and_a_missing_one_once() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let write = |name: &str, text: &str| fs::write(at(name), text).unwrap();
        ["cert", "key", "late"].iter().for_each(|name| write(name, "one"));
        let mut watcher =
            FileSetWatcher { period: Duration::from_millis(5), ..FileSetWatcher::default() };
        assert!(quiet(&mut watcher).await, "there is nothing to watch");

        watcher.watch([at("cert"), at("key")]);
        assert!(reported(&mut watcher).await, "it may have changed since it was read");
        assert!(quiet(&mut watcher).await, "told twice");
        watcher.watch([at("cert"), at("key")]);
        assert!(quiet(&mut watcher).await, "these were known");
        watcher.watch([at("cert"), at("key"), at("late")]);
        assert!(reported(&mut watcher).await, "one that was not");

        write("cert", "two, and longer");
        assert!(reported(&mut watcher).await, "the certificate");
        write("key", "two, and longer");
        assert!(reported(&mut watcher).await, "and then its key");
        fs::remove_file(at("late")).unwrap();
        assert!(reported(&mut watcher).await, "one that is gone");
        write("key", "three");
        assert!(reported(&mut watcher).await, "though another is missing");
        write("late", "there again");
        assert!(reported(&mut watcher).await);

        watcher.watch([at("key")]);
        write("cert", "nobody's affair");
        assert!(quiet(&mut watcher).await);

        let mut read = FileFingerprints::default();
        ["cert", "none"].iter().for_each(|name| read.record(&at(name)));
        watcher.watch_since(read.clone());
        assert!(quiet(&mut watcher).await, "this is how they were read");
        write("none", "there now");
        watcher.watch([at("key")]);
        watcher.watch_since(read.clone());
        let changed = watcher.changed().await;
        assert_eq!(changed, [at("none")], "there since it was read");
        assert!(read.contains_any(&changed) && !read.contains_any(&[at("key")]));
    }

    #[test]
    fn contents_are_those_that_were_read_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        fs::write(&file, "one").unwrap();
        let mut read = FileFingerprints::default();
        read.record(&file);
        assert_eq!(read.contents().unwrap().unwrap()[&file], b"one");
        fs::write(&file, "another").unwrap();
        assert_eq!(read.contents().unwrap(), None);
        fs::remove_file(&file).unwrap();
        assert!(read.contents().is_err());
    }

    #[tokio::test]
    async fn a_file_that_keeps_changing_does_not_delay_the_others_for_ever() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let mut watcher =
            FileSetWatcher { period: Duration::from_millis(20), ..FileSetWatcher::default() };
        ["cert", "log"].iter().for_each(|name| fs::write(at(name), "one").unwrap());
        watcher.watch([at("cert"), at("log")]);
        assert!(reported(&mut watcher).await);
        fs::write(at("cert"), "two, and longer").unwrap();
        let mut text = String::new();
        let writing = async {
            loop {
                text.push('x');
                fs::write(at("log"), &text).unwrap();
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let changed = tokio::select! {
            changed = watcher.changed() => changed,
            () = writing => unreachable!(),
            () = tokio::time::sleep(Duration::from_secs(10)) => panic!("it waits for the log"),
        };
        assert!(changed.contains(&at("cert")));
    }
}
