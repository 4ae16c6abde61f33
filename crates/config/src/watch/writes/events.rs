//! Follows with inotify which files have been modified and not closed since.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// Maximum number of events read in one call, so that a busy directory cannot block the caller. It
/// exceeds the default length of the kernel's queue.
const MAX_BATCH_SIZE: usize = 20_000;

/// A watch descriptor, and the name of an entry if the watch is on a directory.
pub(super) type Source = (i32, Option<OsString>);

/// A step in the replacement of a file's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Created,
    Modified,
    Closed,
    Renamed,
}

/// An inotify instance, and the events that it has reported.
///
/// Open it before the listeners. Closing it takes about 10 ms, and an exiting process releases its
/// highest descriptors first, so the standby of a floating IP would notice the exit later.
#[derive(Debug, Default)]
pub struct WriteEvents {
    inotify: Option<OwnedFd>,
    watches: HashSet<i32>,
    activity: HashMap<Source, Activity>,
    /// The number of events so far, which orders the steps of different sources.
    count: u64,
}

#[derive(Debug, Default)]
struct Activity {
    last_step: Option<(u64, Step)>,
    /// The last step other than a close.
    last_change: Option<(u64, Step)>,
    /// The number of opens without a close. The kernel merges equal events, so this is an estimate.
    opens: u32,
}

impl WriteEvents {
    /// Opens the instance. If the user's limit of instances is reached, no events are reported.
    pub fn open() -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        WriteEvents { inotify, ..WriteEvents::default() }
    }

    /// Watches the file at `path`, and returns the sources of its events.
    ///
    /// The watch on the inode sees writes through another path, such as the host's side of a bind
    /// mount. The watches on the directories see the writes to a new inode.
    pub(super) fn watch(&mut self, path: &Path, counts_opens: bool) -> Vec<Source> {
        let writes = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE | WatchFlags::MASK_ADD;
        let opens = WatchFlags::OPEN | WatchFlags::CLOSE_NOWRITE;
        let entries =
            WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::EXCL_UNLINK;
        let inode = self.add_watch(path, if counts_opens { writes | opens } else { writes });
        let mut sources = Vec::from_iter(inode.map(|watch| (watch, None)));
        let target = if path.is_symlink() { path.canonicalize().ok() } else { None };
        for file in [Some(path), target.as_deref()].into_iter().flatten() {
            let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
            if let Some(name) = file.file_name()
                && let Some(watch) = self.add_watch(dir.unwrap_or(Path::new(".")), writes | entries)
            {
                sources.push((watch, Some(name.to_owned())));
            }
        }
        sources
    }

    /// Removes all watches other than those in `used`.
    pub(super) fn retain(&mut self, used: &HashSet<i32>) {
        let Some(inotify) = &self.inotify else { return };
        for watch in self.watches.extract_if(|watch| !used.contains(watch)) {
            // The kernel has already removed the watch of a deleted file.
            let _ = inotify::remove_watch(inotify, watch);
        }
        self.activity.retain(|(watch, _), _| used.contains(watch));
    }

    /// Reads the queued events, without blocking.
    pub(super) fn read(&mut self) {
        let Some(inotify) = &self.inotify else { return };
        let mut buffer = [MaybeUninit::<u8>::uninit(); 4096];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        let mut remaining = MAX_BATCH_SIZE;
        while remaining > 0 || !reader.is_buffer_empty() {
            let Ok(event) = reader.next() else { return };
            remaining = remaining.saturating_sub(1);
            self.count += 1;
            let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()).to_owned());
            let (source, flags) = ((event.wd(), name), event.events());
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                // Any close may have been lost.
                self.activity.clear();
            } else if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
                self.activity.remove(&source);
            } else {
                self.activity.entry(source).or_default().record(self.count, flags);
            }
        }
    }

    /// The most recent step that any of `sources` has reported.
    pub(super) fn last_step(&self, sources: &[Source]) -> Option<Step> {
        let steps = sources.iter().filter_map(|source| self.activity.get(source)?.last_step);
        steps.max_by_key(|(number, _)| *number).map(|(_, step)| step)
    }

    /// Whether the content of the file has arrived by a rename, or `None` if no event shows how it has
    /// arrived. A writer may close its file after the rename.
    pub(super) fn is_renamed(&self, sources: &[Source]) -> Option<bool> {
        let steps = sources.iter().filter_map(|source| self.activity.get(source)?.last_change);
        steps.max_by_key(|(number, _)| *number).map(|(_, step)| step == Step::Renamed)
    }

    /// Whether a process seems to have the file open. The events do not show whether it may write.
    pub(super) fn is_open(&self, sources: &[Source]) -> bool {
        sources.iter().filter_map(|source| self.activity.get(source)).any(|file| file.opens > 0)
    }

    /// Discards the events of a version that has been accepted, so that they do not vouch for the next.
    pub(super) fn forget(&mut self, sources: &[Source]) {
        for source in sources {
            self.activity.remove(source);
        }
    }

    fn add_watch(&mut self, path: &Path, flags: WatchFlags) -> Option<i32> {
        let watch = inotify::add_watch(self.inotify.as_ref()?, path, flags).ok()?;
        self.watches.insert(watch);
        Some(watch)
    }
}

impl Activity {
    fn record(&mut self, number: u64, flags: ReadFlags) {
        if flags.contains(ReadFlags::OPEN) {
            self.opens = self.opens.saturating_add(1);
        } else if flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::CLOSE_NOWRITE) {
            self.opens = self.opens.saturating_sub(1);
        }
        for (flag, step) in [
            (ReadFlags::CREATE, Step::Created),
            (ReadFlags::MODIFY, Step::Modified),
            (ReadFlags::CLOSE_WRITE, Step::Closed),
            (ReadFlags::MOVED_TO, Step::Renamed),
        ] {
            if flags.contains(flag) {
                self.last_step = Some((number, step));
                if step != Step::Closed {
                    self.last_change = self.last_step;
                }
            }
        }
    }
}
