//! Keeps automatic reloads from using a file that is still being written.
//!
//! A reload reads its files, and passes their fingerprints to [`WriteMonitor::incomplete`] before it
//! uses their content. [`WriteMonitor::poll`] reports when to repeat it.

mod events;
mod evidence;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::file::open;
use tidegate_net::system::file_lease::{has_writer, is_local};

use self::events::Source;
pub use self::events::WriteEvents;
use self::evidence::{Change, Delay, Evidence};
use super::fingerprints::{FileFingerprints, Fingerprint, fingerprint};
use super::watcher::FileWatcher;

const LOG_TARGET: &str = "tidegate::config::watch";

/// Maximum number of files whose opens are counted. A reload opens every file, and the events of
/// thousands would overflow the kernel's queue.
const MAX_COUNTED_FILES: usize = 500;
/// Maximum time for which a complete file is awaited because it keeps changing.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(5);
/// A shorter wait is not a problem.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// Tracks which of a node's files are being written.
#[derive(Debug, Default)]
pub struct WriteMonitor {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    events: WriteEvents,
    files: BTreeMap<PathBuf, TrackedFile>,
    awaited: BTreeMap<PathBuf, Wait>,
    /// Set when a file has moved to other watches.
    has_unused_watches: bool,
    /// Lets tests act like a node that does not own its files.
    #[cfg(test)]
    lacks_leases: bool,
}

#[derive(Debug, Default)]
struct TrackedFile {
    sources: Vec<Source>,
    counts_opens: bool,
    /// The last version that was complete, or was loaded on request.
    accepted: Option<Version>,
    /// Whether that version was written under the file's own name, and no reload has been requested since.
    is_written_in_place: bool,
    /// The most recent version, and when it was first seen.
    latest: Option<(Version, Instant)>,
}

/// A file that a reload has skipped.
#[derive(Debug)]
struct Wait {
    since: Instant,
    /// `None` if the file is complete, but has just changed.
    delay: Option<Delay>,
    polled: Option<Version>,
}

/// Identifies a file's content. Unlike a fingerprint, it ignores the owner and the mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    inode: (u64, u64),
    size: u64,
    modified: (i64, i64),
}

impl WriteMonitor {
    /// Sets the source of events. Call this before [`WriteMonitor::watch`].
    pub fn start(&self, events: WriteEvents) {
        let state = &mut *self.state.lock();
        state.events = events;
        for path in Vec::from_iter(state.files.keys().cloned()) {
            state.track(&path);
        }
    }

    /// Records that the current version of `path` was written in place before this process started.
    pub(crate) fn assume_written_in_place(&self, path: &Path) {
        let state = &mut *self.state.lock();
        let file = state.track(path);
        (file.accepted, file.is_written_in_place) = (Version::read(path), true);
    }

    /// Replaces the set of files with the files of `watchers`. The first watcher takes precedence if
    /// the kernel's limit of watches is reached.
    pub fn watch<'a>(&self, watchers: impl IntoIterator<Item = &'a FileWatcher>) {
        let state = &mut *self.state.lock();
        let mut previous = std::mem::take(&mut state.files);
        for (path, loaded) in watchers.into_iter().flat_map(FileWatcher::loaded_versions) {
            if let Some(file) = previous.remove(&path) {
                state.files.insert(path, file);
            } else if !state.files.contains_key(&path) {
                state.track(&path).accepted = loaded.map(Version::of);
            }
        }
        state.has_unused_watches |= !previous.is_empty();
    }

    /// Accepts the current content of all files, because the operator has requested a reload.
    pub fn accept_all(&self) {
        let state = &mut *self.state.lock();
        state.awaited.clear();
        state.files.values_mut().for_each(|file| file.is_written_in_place = false);
        let versions = state.files.iter().map(|(path, file)| (path, file, Version::read(path)));
        let changed = versions.filter(|(_, file, version)| file.accepted != *version);
        let changed: Vec<_> = changed.map(|(path, _, version)| (path.clone(), version)).collect();
        for (path, version) in changed {
            state.track(&path).accepted = version;
        }
    }

    /// Returns those of `files` that are being written, or have been written in place since their
    /// fingerprints were taken. The monitor then awaits them.
    pub fn incomplete(&self, now: Instant, files: &FileFingerprints) -> BTreeSet<PathBuf> {
        let (state, mut incomplete) = (&mut *self.state.lock(), BTreeSet::new());
        for (path, recorded) in &files.0 {
            let (recorded, current) = (recorded.map(Version::of), Version::read(path));
            let delay = state.evaluate(now, path, current);
            // A reader of a replaced file has still seen one complete version.
            let is_torn = current.is_some_and(|current| {
                recorded.is_none_or(|read| read.inode == current.inode && read != current)
            });
            if delay.is_none() && !is_torn {
                continue;
            }
            let wait = Wait { since: now, delay, polled: None };
            state.awaited.entry(path.clone()).or_insert_with(|| {
                tracing::info!(target: LOG_TARGET, file = %path.display(), "waiting until the file is completely written");
                wait
            });
            incomplete.insert(path.clone());
        }
        incomplete
    }

    /// The complete files that were written in place, rather than replaced by a rename or through a
    /// link. Their writer may have failed.
    pub fn written_in_place(&self) -> BTreeSet<PathBuf> {
        let state = self.state.lock();
        let files = state.files.iter().filter(|(_, file)| file.is_written_in_place);
        files.map(|(path, _)| path.clone()).collect()
    }

    /// Reads the queued events. Returns whether an awaited file is now complete, and has not changed
    /// since the previous poll.
    pub fn poll(&self, now: Instant) -> bool {
        let state = &mut *self.state.lock();
        state.events.read();
        let mut awaited = std::mem::take(&mut state.awaited);
        let count = awaited.len();
        awaited.retain(|path, wait| {
            let (current, was_complete) = (Version::read(path), wait.delay.is_none());
            wait.delay = state.evaluate(now, path, current);
            let is_stable = std::mem::replace(&mut wait.polled, current) == current;
            let is_overdue = was_complete && now >= wait.since + MAX_SETTLING_TIME;
            wait.delay.is_some() || !(is_stable || is_overdue)
        });
        state.awaited = awaited;
        if std::mem::take(&mut state.has_unused_watches) {
            let sources = state.files.values().flat_map(|file| &file.sources);
            state.events.retain(&sources.map(|(watch, _)| *watch).collect());
        }
        state.awaited.len() < count
    }

    /// Whether a reload has skipped a file that is not complete yet.
    pub fn is_waiting(&self) -> bool {
        !self.state.lock().awaited.is_empty()
    }

    /// Explains which file has delayed a reload for more than a few seconds, if any has.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let state = self.state.lock();
        let overdue = state.awaited.iter().filter(|(_, wait)| now >= wait.since + REPORT_DELAY);
        let mut delays = overdue.filter_map(|(path, wait)| Some((path, wait.delay?)));
        let (path, delay) = delays.next()?;
        let others = match delays.count() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        Some(format!(
            "{} {delay}{others}; let the writer finish, or run `tidegate reload` to load the \
             current content",
            path.display()
        ))
    }
}

impl State {
    /// Watches the inode and directories that `path` leads to now.
    fn track(&mut self, path: &Path) -> &mut TrackedFile {
        let counts_opens = self.files.len() < MAX_COUNTED_FILES;
        let file = self.files.entry(path.to_owned());
        let file = file.or_insert_with(|| TrackedFile { counts_opens, ..TrackedFile::default() });
        let sources = self.events.watch(path, file.counts_opens);
        self.has_unused_watches |= file.sources.iter().any(|source| !sources.contains(source));
        file.sources = sources;
        file
    }

    /// Returns why the `current` version of a file may be incomplete, or else accepts that version.
    fn evaluate(&mut self, now: Instant, path: &Path, current: Option<Version>) -> Option<Delay> {
        let current = current?;
        let accepted = self.files.get(path).and_then(|file| file.accepted);
        if accepted == Some(current) || path.is_dir() {
            return None;
        }
        self.track(path);
        // The kernel would merge the next open with a writer's open that is still queued.
        self.events.read();
        // The file is closed again before the events are read, so that it does not count as open.
        let (has_writer, is_local) =
            open(path).map_or((None, true), |file| (self.query_writer(&file), is_local(&file)));
        // The events are read last, so that they cover every write up to `current`.
        self.events.read();
        let file = self.files.get_mut(path)?;
        file.latest.take_if(|(version, _)| *version != current);
        let (_, seen_at) = *file.latest.get_or_insert((current, now));
        let evidence = Evidence {
            change: match accepted {
                None => Change::New,
                Some(accepted) if accepted.inode == current.inode => Change::InPlace,
                Some(_) => Change::Replaced,
            },
            is_empty: current.size == 0,
            unchanged_for: now.saturating_duration_since(seen_at),
            has_writer,
            is_local,
            last_step: self.events.last_step(&file.sources),
            is_open: self.events.is_open(&file.sources),
        };
        let delay = evidence.delay();
        if delay.is_none() {
            file.accepted = Some(current);
            // The events come first, because a new file can reuse the number of the previous inode.
            file.is_written_in_place = match self.events.is_renamed(&file.sources) {
                Some(is_renamed) => !is_renamed,
                None => evidence.change == Change::InPlace,
            };
            self.events.forget(&file.sources);
        }
        delay
    }

    fn query_writer(&self, file: &File) -> Option<bool> {
        #[cfg(test)]
        if self.lacks_leases {
            return None;
        }
        has_writer(file)
    }
}

impl Version {
    fn read(path: &Path) -> Option<Version> {
        fingerprint(path).map(Version::of)
    }

    fn of((device, inode, size, [modified, _]): Fingerprint) -> Version {
        Version { inode: (device, inode), size, modified }
    }
}
