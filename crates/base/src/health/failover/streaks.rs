//! Finds backends whose run of bad results cannot be chance, given the results of their peers.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

/// The number of recent results that are kept for the whole pool.
const HISTORY_LENGTH: usize = 128;
/// A streak is significant if the usual share of bad results makes it at most this probable.
const MAX_CHANCE: f64 = 1e-6;
/// The good results that the peers must have had during a streak.
const MIN_PEER_SUCCESSES: usize = 2;
/// A streak with this many different requests is not caused by one broken URL.
pub(super) const MIN_DISTINCT_REQUESTS: usize = 3;
/// Maximum number of tied clients that a streak remembers.
const MAX_TIED_CLIENTS: usize = 64;

/// The backend and the request that a sample is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The ID of the backend.
    pub backend: u64,
    /// A hash that is equal for requests that take the same work, such as the method and the path.
    pub request: u32,
    /// A hash of the client, if a sticky session or consistent hashing ties it to the backend.
    pub tied_client: Option<u32>,
}

/// The least evidence that makes a streak significant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thresholds {
    pub(super) length: u32,
    pub(super) duration: Duration,
}

/// A significant streak.
#[derive(Clone, Copy, Debug)]
pub(super) struct Significance {
    pub(super) length: u32,
    /// The peers do well meanwhile. Otherwise the streak is only unusual for the pool.
    pub(super) is_outlier: bool,
}

/// The recent results of a pool by one criterion, and each backend's current run of bad results.
#[derive(Debug, Default)]
pub(super) struct Streaks {
    history: VecDeque<Record>,
    next_number: u64,
    by_backend: HashMap<u64, Streak>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    number: u64,
    origin: Origin,
    is_bad: bool,
}

#[derive(Debug)]
struct Streak {
    length: u32,
    first_number: u64,
    started_at: Instant,
    extended_at: Instant,
    /// The pool's share of bad results before the streak.
    usual_share: f64,
    /// The first few different requests.
    requests: Vec<u32>,
    tied_clients: Vec<u32>,
    was_reported: bool,
}

impl Streaks {
    /// Records a good result, which ends the backend's streak.
    pub(super) fn record_good(&mut self, origin: Origin) {
        self.end(origin.backend);
        self.push(origin, false);
    }

    /// Records a bad result. An outlier is returned for each of its results, because the pool may be
    /// unable to act at first. Any other significant streak is returned once.
    pub(super) fn record_bad(
        &mut self,
        origin: Origin,
        thresholds: Thresholds,
        now: Instant,
    ) -> Option<Significance> {
        let mut streak = self.by_backend.remove(&origin.backend).unwrap_or_else(|| Streak {
            length: 0,
            first_number: self.next_number,
            started_at: now,
            extended_at: now,
            usual_share: bad_share(self.history.iter()),
            requests: Vec::new(),
            tied_clients: Vec::new(),
            was_reported: false,
        });
        streak.extend(origin, now);
        self.push(origin, true);
        let significance = self.evaluate(&mut streak, origin.backend, thresholds);
        self.by_backend.insert(origin.backend, streak);
        significance
    }

    /// Whether the same request had a bad result when it last went to another backend.
    pub(super) fn is_bad_at_peers(&self, origin: Origin) -> bool {
        let mut peers = self.peer_records(origin.backend);
        let latest = peers.rfind(|record| record.origin.request == origin.request);
        latest.is_some_and(|record| record.is_bad)
    }

    pub(super) fn end(&mut self, backend: u64) {
        if !self.is_empty() {
            self.by_backend.remove(&backend);
        }
    }

    /// Ends the streaks that have had no result for `max_idle`, such as those of removed backends.
    pub(super) fn end_idle(&mut self, max_idle: Duration, now: Instant) {
        self.by_backend.retain(|_, streak| now < streak.extended_at + max_idle);
    }

    /// Drops all results of `backend`, so that they do not make its peers look better.
    pub(super) fn forget(&mut self, backend: u64) {
        self.end(backend);
        self.history.retain(|record| record.origin.backend != backend);
    }

    /// Whether no backend has a streak.
    pub(super) fn is_empty(&self) -> bool {
        self.by_backend.is_empty()
    }

    fn push(&mut self, origin: Origin, is_bad: bool) {
        if self.history.len() == HISTORY_LENGTH {
            self.history.pop_front();
        }
        self.history.push_back(Record { number: self.next_number, origin, is_bad });
        self.next_number += 1;
    }

    /// Decides whether `streak` is long and improbable enough to report. An outlier is reported on
    /// every call. Any other significant streak is marked, so that it is reported only once.
    fn evaluate(
        &self,
        streak: &mut Streak,
        backend: u64,
        thresholds: Thresholds,
    ) -> Option<Significance> {
        let length = streak.length;
        if length < thresholds.length
            || streak.extended_at < streak.started_at + thresholds.duration
        {
            return None;
        }
        if self.is_outlier(streak, backend) {
            return Some(Significance { length, is_outlier: true });
        }
        if streak.was_reported || !streak.is_improbable(streak.usual_share) {
            return None;
        }
        streak.was_reported = true;
        Some(Significance { length, is_outlier: false })
    }

    /// Whether `backend` itself causes its streak of bad results. The other backends must have
    /// succeeded meanwhile, and neither chance nor a single broken URL may explain the streak.
    fn is_outlier(&self, streak: &Streak, backend: u64) -> bool {
        let peers = || self.peer_records(backend);
        let concurrent = || peers().filter(|record| record.number >= streak.first_number);
        if concurrent().filter(|record| !record.is_bad).count() < MIN_PEER_SUCCESSES {
            return false;
        }
        // The concurrent share reveals a failure that has just begun at all backends.
        if !streak.is_improbable(bad_share(peers()).max(bad_share(concurrent()))) {
            return false;
        }
        // A hash, or a client in step with round robin, can send a broken URL to only one backend.
        streak.requests.len() >= MIN_DISTINCT_REQUESTS
            || peers().any(|peer| !peer.is_bad && streak.requests.contains(&peer.origin.request))
    }

    fn peer_records(&self, backend: u64) -> impl DoubleEndedIterator<Item = &Record> {
        self.history.iter().filter(move |record| record.origin.backend != backend)
    }
}

impl Streak {
    fn extend(&mut self, Origin { request, tied_client, .. }: Origin, now: Instant) {
        self.extended_at = now;
        // A tied client counts once, because its requests would fail at any backend if its own data
        // causes the failure.
        if let Some(client) = tied_client {
            if self.tied_clients.contains(&client) {
                return;
            }
            if self.tied_clients.len() < MAX_TIED_CLIENTS {
                self.tied_clients.push(client);
            }
        }
        self.length = self.length.saturating_add(1);
        if self.requests.len() < MIN_DISTINCT_REQUESTS && !self.requests.contains(&request) {
            self.requests.push(request);
        }
    }

    /// Whether a backend with `bad_share` would hardly ever have a streak of this length.
    fn is_improbable(&self, bad_share: f64) -> bool {
        bad_share.powf(self.length.into()) <= MAX_CHANCE
    }
}

fn bad_share<'a>(records: impl Iterator<Item = &'a Record>) -> f64 {
    let (mut bad, mut total) = (0_u32, 0_u32);
    for record in records {
        bad += u32::from(record.is_bad);
        total += 1;
    }
    f64::from(bad) / f64::from(total.max(1))
}
