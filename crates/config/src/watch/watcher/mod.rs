//! Watches a set of related files, such as a certificate and its key. Unlike notifications, polling
//! works on every file system, through the symbolic links of a mounted ConfigMap, and across
//! replacement by rename.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Sleep;

use super::fingerprints::{FileFingerprints, Fingerprint, fingerprint};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of polls for which stable changes wait for files that are still changing.
const MAX_POLLS: u32 = 10;

/// Maximum number of files with [`Polling::InTurns`] in one poll, while no file is changing.
const FILES_PER_TURN: usize = 250;

/// How often a file is polled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Polling {
    /// In every poll.
    Always,
    /// In every poll, but a missing file does not count as a change.
    WhilePresent,
    /// In turns with other files, so that the number of system calls is bounded.
    #[default]
    InTurns,
}

/// Watches a changing set of files.
#[derive(Debug)]
pub struct FileWatcher {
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

impl Default for FileWatcher {
    fn default() -> Self {
        FileWatcher {
            files: BTreeMap::new(),
            turn_start: 0,
            is_changing: false,
            polls_waited: 0,
            poll_interval: POLL_INTERVAL,
        }
    }
}

impl FileWatcher {
    /// Watches the configuration file or directory at `path`, and ignores its removal. Call this
    /// before loading the configuration, so that no change is missed.
    pub fn for_config(path: &Path) -> Self {
        let baseline = Some(fingerprint(path));
        let file = WatchedFile { polling: Polling::WhilePresent, baseline, polled: None };
        FileWatcher { files: BTreeMap::from([(path.to_owned(), file)]), ..FileWatcher::default() }
    }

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

    /// The watched files, each with the fingerprint of the version that was loaded, if that is known.
    /// A directory stands for its configuration files. Files that are polled in turns come last.
    pub(super) fn loaded_versions(&self) -> Vec<(PathBuf, FileState)> {
        let mut files = Vec::from_iter(&self.files);
        files.sort_by_key(|(_, file)| file.polling == Polling::InTurns);
        let mut versions = Vec::new();
        for (path, file) in files {
            let mut members = FileFingerprints::of_config(path).0;
            let is_loaded = file.baseline.is_none_or(|state| members.get(path) == Some(&state));
            if path.is_dir() {
                members.remove(path);
            }
            for (member, state) in members {
                let earlier = if member == *path { file.baseline.flatten() } else { None };
                versions.push((member, if is_loaded { state } else { earlier }));
            }
        }
        versions
    }

    /// Waits for changes, including creation and deletion, and returns the changed files once they
    /// are all stable across two polls 500 ms apart. A file that keeps changing delays the others
    /// by at most `MAX_POLLS` polls.
    ///
    /// Cancel safe. Requires a tokio runtime with the time driver.
    pub async fn changed(&mut self) -> Vec<PathBuf> {
        self.changed_with(tokio::time::sleep).await
    }

    /// Like [`FileWatcher::changed`], but waits between polls with `sleep`. This lets the caller
    /// combine the wakeups with those of other tasks.
    pub async fn changed_with(&mut self, sleep: impl Fn(Duration) -> Sleep) -> Vec<PathBuf> {
        if self.files.is_empty() {
            return std::future::pending().await;
        }
        loop {
            sleep(self.poll_interval).await;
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
            let is_awaited = file.polling == Polling::WhilePresent && file.polled == Some(None);
            if is_awaited || file.polled == file.baseline {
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
