//! Schedules further attempts to read files. A read can fail for a reason that ends without any change
//! that a watcher would notice, such as a lack of file descriptors.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The delay after the first failure. It doubles with each attempt.
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// An unread file may contain a revocation, so the delay stays short.
const MAX_DELAY: Duration = Duration::from_secs(10);

/// The files that are read together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileSet {
    /// The configuration, with the files that it names.
    Config,
    /// The files that the running configuration names.
    Referenced,
    GossipKeys,
}

/// The time of the next attempt, and the current delay.
type Schedule = (Instant, Duration);

/// The schedule of each set whose last read failed.
#[derive(Debug, Default)]
pub(crate) struct Rereads {
    pending: Mutex<BTreeMap<FileSet, Schedule>>,
    /// An attempt can fail after one of its reads has succeeded, and must then keep its delay.
    last_attempt: Mutex<Option<(FileSet, Schedule)>>,
}

impl Rereads {
    /// Records the result of a read.
    pub(crate) fn record(&self, files: FileSet, has_failed: bool, now: Instant) {
        let mut pending = self.pending.lock();
        if has_failed {
            let schedule = match *self.last_attempt.lock() {
                Some((attempted, (due, delay))) if attempted == files && now < due => (due, delay),
                _ => (now + FIRST_DELAY, FIRST_DELAY),
            };
            pending.entry(files).or_insert(schedule);
        } else {
            pending.remove(&files);
        }
    }

    pub(super) fn is_pending(&self, files: FileSet) -> bool {
        self.pending.lock().contains_key(&files)
    }

    pub(crate) fn next_attempt(&self) -> Option<Instant> {
        self.pending.lock().values().map(|(due, _)| *due).min()
    }

    /// Returns the set that is due first, and schedules the attempt that follows unless this one succeeds.
    pub(crate) fn start_attempt(&self, now: Instant) -> Option<FileSet> {
        let mut pending = self.pending.lock();
        let (files, (due, delay)) = pending.iter_mut().min_by_key(|(_, (due, _))| *due)?;
        *delay = (*delay * 2).min(MAX_DELAY);
        *due = now + *delay;
        *self.last_attempt.lock() = Some((*files, (*due, *delay)));
        Some(*files)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn attempts_back_off_until_a_read_succeeds() {
        let (rereads, mut now) = (Rereads::default(), time::now());
        for seconds in [1, 2, 4, 8, 10, 10] {
            // The files are read, but their activation fails.
            rereads.record(FileSet::Config, false, now);
            rereads.record(FileSet::Config, true, now);
            rereads.record(FileSet::Referenced, false, now);
            now += Duration::from_secs(seconds);
            assert_eq!(rereads.next_attempt(), Some(now));
            assert_eq!(rereads.start_attempt(now), Some(FileSet::Config));
        }
        rereads.record(FileSet::Config, false, now);
        assert_eq!(rereads.next_attempt(), None);
    }
}
