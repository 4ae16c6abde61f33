//! Watches a set of related files, such as a certificate and its key.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidegate_base::common::file::open;

use super::file_watch::{FileWatcher, Fingerprint, POLL_INTERVAL, fingerprint};

/// Fingerprints of files, each taken just before the file was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileFingerprints(BTreeMap<PathBuf, Option<Fingerprint>>);

impl FileFingerprints {
    /// Records the fingerprint of `file`, which is about to be read.
    pub(crate) fn record(&mut self, file: &Path) {
        self.0.entry(file.to_owned()).or_insert_with(|| fingerprint(file));
    }

    /// Watches `file` for changes since its fingerprint was recorded.
    pub(crate) fn watch(&self, file: &Path) -> FileWatcher {
        FileWatcher::with_baseline(file, self.0.get(file).copied().flatten())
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
        self.read_each(|mut file| {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(bytes)
        })
    }

    /// Like [`Self::contents`], but keeps only the result of `read` for each file.
    pub(crate) fn read_each<T>(
        &self,
        read: impl Fn(File) -> io::Result<T>,
    ) -> io::Result<Option<BTreeMap<PathBuf, T>>> {
        let mut contents = BTreeMap::new();
        for (file, recorded) in &self.0 {
            let value = read(open(file)?)?;
            if fingerprint(file) != *recorded {
                return Ok(None);
            }
            contents.insert(file.clone(), value);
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

/// Maximum number of files with [`Polling::InTurns`] in one poll, while no file is changing.
const FILES_PER_TURN: usize = 250;

/// How often a file is polled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Polling {
    /// In every poll.
    Always,
    /// In turns with other files, so that the number of system calls is bounded.
    #[default]
    InTurns,
}

/// Watches a changing set of files.
#[derive(Debug)]
pub struct FileSetWatcher {
    files: BTreeMap<PathBuf, WatchedFile>,
    /// The position of the next turn among the files that are polled in turns.
    turn_start: usize,
    /// Whether the last poll left a change unreported.
    is_changing: bool,
    /// The number of consecutive polls that have found a stable change.
    polls_waited: u32,
    poll_interval: Duration,
}

#[derive(Debug, Default)]
struct WatchedFile {
    polling: Polling,
    /// The state that was last loaded or reported, or `None` if that is unknown.
    baseline: Option<FileState>,
    /// The state in the file's last poll.
    polled: Option<FileState>,
}

/// A file's fingerprint, or `None` if the file is missing.
type FileState = Option<Fingerprint>;

impl Default for FileSetWatcher {
    fn default() -> Self {
        FileSetWatcher {
            files: BTreeMap::new(),
            turn_start: 0,
            is_changing: false,
            polls_waited: 0,
            poll_interval: POLL_INTERVAL,
        }
    }
}

impl FileSetWatcher {
    /// Replaces the watched set with `files`. A newly watched file without a fingerprint in
    /// `loaded` is reported as changed, because it may have changed since it was read.
    pub(crate) fn watch(
        &mut self,
        files: impl IntoIterator<Item = (PathBuf, Polling)>,
        loaded: &FileFingerprints,
    ) {
        let previous = std::mem::take(&mut self.files);
        for (path, polling) in files {
            let reported = previous.get(&path).map(|file| file.baseline);
            let baseline = match (reported, loaded.0.get(&path).copied()) {
                (None, loaded) => loaded,
                // Either version can be in use, so the file must be read again.
                (Some(reported), Some(loaded)) if reported != Some(loaded) => None,
                (Some(reported), _) => reported,
            };
            self.files.insert(path, WatchedFile { polling, baseline, polled: None });
        }
    }

    /// Adds files to the watched set, using `fingerprints` as the baseline.
    pub fn watch_since(&mut self, fingerprints: FileFingerprints) {
        for (path, state) in fingerprints.0 {
            self.files.entry(path).or_default().baseline = Some(state);
        }
    }

    /// Waits for changes, including creation and deletion, and returns the changed files once they
    /// are all stable across two polls 500 ms apart. A file that keeps changing delays the others
    /// by at most `MAX_POLLS` polls.
    ///
    /// Cancel safe. Requires a tokio runtime with the time driver.
    pub async fn changed(&mut self) -> Vec<PathBuf> {
        if self.files.is_empty() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(self.poll_interval).await;
            let changed = self.poll(fingerprint);
            if !changed.is_empty() {
                return changed;
            }
        }
    }

    /// Polls the files that are due, and returns the changes that are ready to be reported.
    fn poll(&mut self, mut state_of: impl FnMut(&Path) -> FileState) -> Vec<PathBuf> {
        let turn = self.turn_start..self.turn_start + FILES_PER_TURN;
        let (mut position, mut stable, mut has_unstable) = (0_usize, Vec::new(), false);
        for (path, file) in &mut self.files {
            if file.polling == Polling::InTurns {
                // After a change every file is due, so that related changes are reported together.
                let is_due = self.is_changing || turn.contains(&position);
                position += 1;
                if !is_due {
                    continue;
                }
            }
            let previous = file.polled.replace(state_of(path));
            if file.polled == file.baseline {
                continue;
            }
            if file.polled == previous {
                stable.push((path, file));
            } else {
                has_unstable = true;
            }
        }
        self.turn_start = if turn.end < position { turn.end } else { 0 };
        self.is_changing = has_unstable;
        self.polls_waited = if stable.is_empty() { 0 } else { self.polls_waited + 1 };
        if has_unstable && self.polls_waited <= MAX_POLLS {
            return Vec::new();
        }
        self.polls_waited = 0;
        let mut changed = Vec::new();
        for (path, file) in stable {
            file.baseline = file.polled;
            changed.push(path.clone());
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const EXISTING: FileState = Some((1, 1, 1, [(0, 0); 2]));

    fn watch(watcher: &mut FileSetWatcher, files: impl IntoIterator<Item = PathBuf>) {
        let files = files.into_iter().map(|file| (file, Polling::InTurns));
        watcher.watch(files, &FileFingerprints::default());
    }

    async fn reports_change(watcher: &mut FileSetWatcher) -> bool {
        let result = tokio::time::timeout(Duration::from_secs(10), watcher.changed()).await;
        result.is_ok_and(|changed| !changed.is_empty())
    }

    async fn reports_no_change(watcher: &mut FileSetWatcher) -> bool {
        tokio::time::timeout(Duration::from_millis(100), watcher.changed()).await.is_err()
    }

    #[tokio::test]
    async fn reports_each_change_and_deletion_once() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        let write = |name: &str, text: &str| fs::write(path_of(name), text).unwrap();
        ["cert", "key", "late"].iter().for_each(|name| write(name, "one"));
        let mut watcher =
            FileSetWatcher { poll_interval: Duration::from_millis(5), ..FileSetWatcher::default() };
        assert!(reports_no_change(&mut watcher).await, "there is nothing to watch");

        watch(&mut watcher, [path_of("cert"), path_of("key")]);
        assert!(reports_change(&mut watcher).await, "it may have changed since it was read");
        assert!(reports_no_change(&mut watcher).await, "the change was reported twice");
        watch(&mut watcher, [path_of("cert"), path_of("key")]);
        assert!(reports_no_change(&mut watcher).await, "these files were already watched");
        watch(&mut watcher, [path_of("cert"), path_of("key"), path_of("late")]);
        assert!(reports_change(&mut watcher).await, "a newly watched file");

        write("cert", "two, and longer");
        assert!(reports_change(&mut watcher).await, "the certificate");
        write("key", "two, and longer");
        assert!(reports_change(&mut watcher).await, "and then its key");
        fs::remove_file(path_of("late")).unwrap();
        assert!(reports_change(&mut watcher).await, "a deleted file");
        write("key", "three");
        assert!(reports_change(&mut watcher).await, "a change while another file is missing");
        write("late", "there again");
        assert!(reports_change(&mut watcher).await);

        watch(&mut watcher, [path_of("key")]);
        write("cert", "nobody's affair");
        assert!(reports_no_change(&mut watcher).await);

        let mut fingerprints = FileFingerprints::default();
        ["cert", "none"].iter().for_each(|name| fingerprints.record(&path_of(name)));
        watcher.watch_since(fingerprints.clone());
        assert!(reports_no_change(&mut watcher).await, "the files match their fingerprints");
        write("none", "there now");
        watch(&mut watcher, [path_of("key")]);
        watcher.watch_since(fingerprints.clone());
        let changed = watcher.changed().await;
        assert_eq!(changed, [path_of("none")], "created after its fingerprint was recorded");
        assert!(
            fingerprints.contains_any(&changed) && !fingerprints.contains_any(&[path_of("key")])
        );
    }

    #[test]
    fn large_set_is_polled_in_turns_and_reported_together() {
        let path_of = |index: usize| PathBuf::from(format!("{index:04}"));
        let crl = PathBuf::from("crl");
        let mut files = vec![(crl.clone(), Polling::Always)];
        files.extend((0..4 * FILES_PER_TURN).map(|index| (path_of(index), Polling::InTurns)));
        let loaded = FileFingerprints(files.iter().map(|(path, _)| (path.clone(), None)).collect());
        let mut watcher = FileSetWatcher::default();
        watcher.watch(files, &loaded);

        for turn in [0_usize, 1, 2, 3, 0] {
            let mut polled = Vec::new();
            let changed = watcher.poll(|path| {
                polled.push(path.to_owned());
                None
            });
            let due = (turn * FILES_PER_TURN..).take(FILES_PER_TURN).map(path_of);
            assert_eq!(polled, Vec::from_iter(due.chain([crl.clone()])));
            assert!(changed.is_empty());
        }

        // The next poll finds the key, while the certificate has just had its turn.
        let (cert, key) = (path_of(0), path_of(FILES_PER_TURN));
        let state_of = |path: &Path| if path == cert || path == key { EXISTING } else { None };
        assert_eq!([(); 4].map(|()| watcher.poll(state_of).len()), [0, 0, 2, 0]);
    }

    #[test]
    fn rollback_of_a_loaded_change_that_no_poll_saw_is_reported() {
        let (mut watcher, path) = (FileSetWatcher::default(), PathBuf::from("cert"));
        for state in [None, EXISTING] {
            let loaded = FileFingerprints(BTreeMap::from([(path.clone(), state)]));
            watcher.watch([(path.clone(), Polling::InTurns)], &loaded);
        }
        assert_eq!([(); 3].map(|()| watcher.poll(|_| None).len()), [0, 1, 0]);
    }

    #[test]
    fn contents_returns_none_after_a_file_changes() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        fs::write(&file, "one").unwrap();
        let mut fingerprints = FileFingerprints::default();
        fingerprints.record(&file);
        assert_eq!(fingerprints.contents().unwrap().unwrap()[&file], b"one");
        fs::write(&file, "another").unwrap();
        assert_eq!(fingerprints.contents().unwrap(), None);
        fs::remove_file(&file).unwrap();
        assert!(fingerprints.contents().is_err());
    }

    #[tokio::test]
    async fn constantly_changing_file_does_not_block_other_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        let mut watcher = FileSetWatcher {
            poll_interval: Duration::from_millis(20),
            ..FileSetWatcher::default()
        };
        ["cert", "log"].iter().for_each(|name| fs::write(path_of(name), "one").unwrap());
        watch(&mut watcher, [path_of("cert"), path_of("log")]);
        assert!(reports_change(&mut watcher).await);
        fs::write(path_of("cert"), "two, and longer").unwrap();
        let mut text = String::new();
        let writing = async {
            loop {
                text.push('x');
                fs::write(path_of("log"), &text).unwrap();
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let changed = tokio::select! {
            changed = watcher.changed() => changed,
            () = writing => unreachable!(),
            () = tokio::time::sleep(Duration::from_secs(10)) => panic!("the changing log file blocked the report"),
        };
        assert!(changed.contains(&path_of("cert")));
    }
}
