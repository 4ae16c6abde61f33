//! Tracks the clients that a limit has rejected most often, by name.
//!
//! Limiters store only key hashes. Operators need names, but only for rejected clients, so names
//! are recorded here on rejection, and admitted requests cost nothing. The record is bounded, and
//! its totals include rejections that have no name. A rejection that finds the lock held does not
//! wait, and is counted only in the totals.

mod heavy_hitters;
mod name;
mod recent;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use heavy_hitters::HeavyHitters;
pub use name::ClientName;
use parking_lot::Mutex;
use recent::SlidingCounter;

/// The short window, in one-second slots.
const SHORT_WINDOW: usize = 10;
/// The long window as a slot count and seconds per slot, five minutes in total.
const LONG_WINDOW: (usize, u32) = (10, 30);
/// A client's request rate is averaged over one to two times this many seconds.
const RATE_WINDOW: f64 = 10.0;

/// The recent rejections of one limit. It allocates on the first rejection and uses at most 30 kB.
#[derive(Debug, Default)]
pub struct Refusals {
    log: Mutex<Option<Box<RejectionLog>>>,
    /// Rejections that found the lock held.
    missed: AtomicU32,
}

/// One rejection, as reported by the limiter.
pub(super) struct Rejection<'a> {
    /// The client's key hash.
    pub(super) key: u64,
    /// Builds the client's name. Called only if the client is not tracked yet.
    pub(super) name: &'a dyn Fn() -> ClientName,
    /// Returns how many of the client's requests this node has admitted, if known.
    pub(super) admitted: &'a dyn Fn() -> Option<u64>,
}

#[derive(Debug)]
struct RejectionLog {
    /// The reference point for all times in the log.
    origin: Instant,
    clients: HeavyHitters<TrackedClient>,
    totals: WindowCounts,
}

#[derive(Clone, Copy, Debug)]
struct WindowCounts {
    short: SlidingCounter<SHORT_WINDOW>,
    long: SlidingCounter<{ LONG_WINDOW.0 }>,
}

#[derive(Debug)]
struct TrackedClient {
    name: ClientName,
    counts: WindowCounts,
    last_rejected_at: Duration,
    rejections: u64,
    /// Checkpoints for the request rate. It is measured from the older one, 10 to 20 seconds ago.
    checkpoints: [Checkpoint; 2],
}

#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    since_origin: Duration,
    rejections: u64,
    admitted: Option<u64>,
}

/// A snapshot of a limit's recent rejections.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RefusedClients {
    /// The most frequently rejected clients, in no particular order.
    pub clients: Vec<RefusedClient>,
    /// All rejections, including those of untracked clients.
    pub all: RefusedCounts,
}

/// Rejection counts for two windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RefusedCounts {
    /// In the last ten seconds.
    pub short: u64,
    /// In the last five minutes.
    pub long: u64,
}

/// A client that was rejected within the last five minutes.
#[derive(Clone, Debug, PartialEq)]
pub struct RefusedClient {
    /// The client's name.
    pub name: ClientName,
    /// The client's rejections since tracking started.
    pub refused: RefusedCounts,
    /// The time since the client's last rejection.
    pub last: Duration,
    /// The client's request rate at this node, per second. `None` if it has not been rejected
    /// recently or its admissions are unknown.
    pub asked: Option<f64>,
}

impl Refusals {
    /// Records a rejection by a limit that does not count admissions. `key` identifies the client.
    pub fn record(&self, key: u64, name: &dyn Fn() -> ClientName, now: Instant) {
        self.add(&Rejection { key, name, admitted: &|| None }, now);
    }

    /// Returns the clients that were recently passed to [`Refusals::record`].
    pub fn recorded(&self, now: Instant) -> RefusedClients {
        self.clients(now, |_| None)
    }

    /// Records one rejection without blocking.
    pub(super) fn add(&self, rejection: &Rejection<'_>, now: Instant) {
        let Some(mut log) = self.log.try_lock() else {
            self.missed.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let log = log.get_or_insert_with(|| Box::new(RejectionLog::new(now)));
        let since_origin = now.saturating_duration_since(log.origin);
        log.totals.add(since_origin, 1 + self.take_missed());
        let create_client =
            || TrackedClient::new((rejection.name)(), since_origin, (rejection.admitted)());
        log.clients
            .add(rejection.key, whole_seconds(since_origin), create_client)
            .record_rejection(since_origin, rejection.admitted);
    }

    /// Returns the recently rejected clients. `admitted` returns this node's admission count for a
    /// key.
    pub(super) fn clients(
        &self,
        now: Instant,
        admitted: impl Fn(u64) -> Option<u64>,
    ) -> RefusedClients {
        let mut log = self.log.lock();
        let Some(log) = &mut *log else { return RefusedClients::default() };
        let since_origin = now.saturating_duration_since(log.origin);
        log.totals.add(since_origin, self.take_missed());
        let clients = log.clients.iter().filter_map(|(key, client)| {
            let refused = client.counts.sum(since_origin);
            let (last, is_recent) =
                (since_origin.saturating_sub(client.last_rejected_at), refused.long > 0);
            let request_rate = || client.request_rate(since_origin, admitted(key));
            is_recent.then(|| RefusedClient {
                name: client.name.clone(),
                refused,
                last,
                asked: request_rate(),
            })
        });
        RefusedClients { clients: clients.collect(), all: log.totals.sum(since_origin) }
    }

    /// Returns and resets the number of rejections that found the lock held.
    fn take_missed(&self) -> u32 {
        // The count is usually zero, and a load avoids taking the cache line from other cores.
        match self.missed.load(Ordering::Relaxed) {
            0 => 0,
            _ => self.missed.swap(0, Ordering::Relaxed),
        }
    }
}

impl RejectionLog {
    fn new(now: Instant) -> Self {
        RejectionLog { origin: now, clients: HeavyHitters::new(), totals: WindowCounts::new() }
    }
}

impl WindowCounts {
    fn new() -> Self {
        WindowCounts { short: SlidingCounter::new(), long: SlidingCounter::new() }
    }

    /// Counts `rejections` in the 10-second and 5-minute windows. `since_origin` is the time since
    /// the log was created, and `LONG_WINDOW.1` is the seconds per slot of the long window.
    fn add(&mut self, since_origin: Duration, rejections: u32) {
        self.short.add(whole_seconds(since_origin), rejections);
        self.long.add(whole_seconds(since_origin) / LONG_WINDOW.1, rejections);
    }

    /// The rejections in the last 10 seconds and 5 minutes. `since_origin` is the time since the
    /// log was created, and `LONG_WINDOW.1` is the seconds per slot of the long window.
    fn sum(&self, since_origin: Duration) -> RefusedCounts {
        RefusedCounts {
            short: self.short.sum(whole_seconds(since_origin)),
            long: self.long.sum(whole_seconds(since_origin) / LONG_WINDOW.1),
        }
    }
}

impl TrackedClient {
    fn new(name: ClientName, since_origin: Duration, admitted: Option<u64>) -> Self {
        let checkpoint = Checkpoint { since_origin, rejections: 0, admitted };
        TrackedClient {
            name,
            counts: WindowCounts::new(),
            last_rejected_at: since_origin,
            rejections: 0,
            checkpoints: [checkpoint; 2],
        }
    }

    /// Counts a rejection of this client. Every `RATE_WINDOW` seconds, it also takes a checkpoint
    /// of the rejection and `admitted` counts, from which the request rate is measured.
    fn record_rejection(&mut self, since_origin: Duration, admitted: &dyn Fn() -> Option<u64>) {
        let newest = self.checkpoints[1];
        if since_origin.saturating_sub(newest.since_origin).as_secs_f64() >= RATE_WINDOW {
            self.checkpoints = [
                newest,
                Checkpoint { since_origin, rejections: self.rejections, admitted: admitted() },
            ];
        }
        self.counts.add(since_origin, 1);
        (self.last_rejected_at, self.rejections) = (since_origin, self.rejections + 1);
    }

    /// Returns the client's admitted plus rejected requests per second, given its current
    /// `admitted` count. Returns `None` if it was not rejected recently or a count is unknown.
    fn request_rate(&self, since_origin: Duration, admitted: Option<u64>) -> Option<f64> {
        if since_origin.saturating_sub(self.last_rejected_at).as_secs_f64() >= RATE_WINDOW {
            return None;
        }
        let [older, newer] = self.checkpoints;
        // After a pause, an average that includes the pause would be misleading.
        let paused = newer.since_origin.saturating_sub(older.since_origin).as_secs_f64()
            >= 2.0 * RATE_WINDOW;
        let baseline = if paused { newer } else { older };
        let admitted = admitted?.checked_sub(baseline.admitted?)?;
        let seconds = since_origin.saturating_sub(baseline.since_origin).as_secs_f64().max(1.0);
        Some((admitted + self.rejections - baseline.rejections) as f64 / seconds)
    }
}

fn whole_seconds(since_origin: Duration) -> u32 {
    u32::try_from(since_origin.as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
