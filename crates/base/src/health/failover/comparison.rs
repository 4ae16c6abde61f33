//! Compares the backends of a pool by samples of their requests, to find one that returns only errors,
//! is frozen, or is many times slower than its peers.
//!
//! A sample is *late* once it has waited for several times the pool's typical latency. It need not
//! have a response yet, so a frozen backend is found long before any timeout. Long polls are late too,
//! but they are equally common at all backends, and each timely response ends a streak.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::streaks::{Origin, Significance, Streaks, Thresholds};
use crate::health::OutlierPlan;

/// Minimum time between two samples of one backend, which bounds the cost under load.
const MIN_SAMPLE_SPACING: Duration = Duration::from_millis(50);
/// In a large pool, the spacing grows so that the whole pool takes at most one sample in this time.
const POOL_SAMPLE_SPACING: Duration = Duration::from_millis(1);
/// Maximum number of samples that await a response and are not late yet.
const MAX_PENDING: usize = 1024;

/// The number of recent latencies from which the typical latency is taken.
const LATENCY_HISTORY: usize = 32;
/// A sample is late after this multiple of the typical latency.
const LATE_FACTOR: u32 = 5;
/// No sample is late sooner, because clients hardly notice shorter delays.
const MIN_LATE_AFTER: Duration = Duration::from_millis(100);
/// A trial must be faster than this share of the limit, so that a borderline backend does not flap.
const TRIAL_MARGIN: f64 = 0.6;

/// The shortest significant streak, unless `outlier.failures` is above its default.
const MIN_STREAK: u32 = 3;
const MIN_ERROR_DURATION: Duration = Duration::from_millis(250);
/// This is longer than a common garbage collection pause.
const MIN_DELAY_DURATION: Duration = Duration::from_millis(500);
/// A streak ends if it has no result for this long.
const MAX_STREAK_IDLE: Duration = Duration::from_secs(120);

/// The minimum time between two samples of one backend, in a pool with `backend_count` backends.
pub fn sample_spacing(backend_count: usize) -> Duration {
    let count = u32::try_from(backend_count).unwrap_or(u32::MAX);
    MIN_SAMPLE_SPACING.max(POOL_SAMPLE_SPACING * count)
}

/// Identifies a sample whose request was sent completely.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    number: u64,
    sent_at: Instant,
}

/// How a backend does badly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its requests fail.
    Errors,
    /// Its responses are late or missing.
    Delays,
    /// The backend refuses or drops connections. The comparison never reports this cause.
    Restart,
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestResult {
    /// The backend served the request.
    Served,
    /// The backend returned a 4xx status. It is alive, but rejecting a request is no evidence that
    /// it works, and takes less time than serving one.
    Rejected,
    /// The backend returned a 5xx status, or no valid response.
    Failed,
}

/// The quality of a sample's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grade {
    /// The request failed.
    Failed,
    /// The request succeeded, but not clearly in time.
    Slow,
    /// The request succeeded in time.
    Prompt,
}

/// A backend whose recent samples were all bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The ID of the backend.
    pub backend: u64,
    /// How the samples were bad.
    pub cause: Cause,
    /// The number of consecutive bad samples.
    pub samples: u32,
    /// The peers do well meanwhile, so the backend is at fault.
    pub is_outlier: bool,
}

/// The samples of one pool.
#[derive(Debug)]
pub struct Comparison {
    min_streak: u32,
    /// Sorted by ticket.
    pending: VecDeque<(Ticket, Origin)>,
    next_ticket: u64,
    latencies: VecDeque<Duration>,
    /// `None` until a request has succeeded.
    typical_latency: Option<Duration>,
    late_after: Option<Duration>,
    errors: Streaks,
    delays: Streaks,
    next_cleanup: Option<Instant>,
    anomalies: Vec<Anomaly>,
}

impl Comparison {
    /// Creates a comparison without samples.
    pub fn new(plan: &OutlierPlan) -> Self {
        let is_tolerant = plan.failures > OutlierPlan::default().failures;
        Comparison {
            min_streak: if is_tolerant { plan.failures } else { MIN_STREAK },
            pending: VecDeque::new(),
            next_ticket: 0,
            latencies: VecDeque::new(),
            typical_latency: None,
            late_after: None,
            errors: Streaks::default(),
            delays: Streaks::default(),
            next_cleanup: None,
            anomalies: Vec::new(),
        }
    }

    /// Starts timing a sample whose request was sent completely.
    pub fn request_sent(&mut self, origin: Origin, now: Instant) -> Ticket {
        self.advance(now);
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
        }
        let ticket = Ticket { number: self.next_ticket, sent_at: now };
        self.next_ticket += 1;
        self.pending.push_back((ticket, origin));
        ticket
    }

    /// Records the result of a sample. It has no `ticket` if the result came before the end of the
    /// request.
    pub fn record_result(
        &mut self,
        origin: Origin,
        ticket: Option<Ticket>,
        result: RequestResult,
        now: Instant,
    ) -> Grade {
        if result == RequestResult::Served {
            self.errors.record_good(origin);
            return ticket.map_or(Grade::Prompt, |ticket| self.record_timing(origin, ticket, now));
        }
        self.advance(now);
        let is_timely = ticket.is_some_and(|ticket| self.remove_pending(ticket));
        if result == RequestResult::Failed {
            let thresholds = Thresholds { length: self.min_streak, duration: MIN_ERROR_DURATION };
            let significance = self.errors.record_bad(origin, thresholds, now);
            self.report(origin, Cause::Errors, significance);
            return Grade::Failed;
        }
        // A 4xx response ends this backend's streaks, but does not prove that it can serve
        // requests. It is therefore not recorded as a good result or as a latency.
        self.errors.end(origin.backend);
        if is_timely {
            self.delays.end(origin.backend);
        }
        if is_timely || ticket.is_none() { Grade::Prompt } else { Grade::Slow }
    }

    /// Records that the response to a sample has started. If its result is still unknown, it follows
    /// in [`Comparison::record_result`] without a ticket.
    pub fn record_timing(&mut self, origin: Origin, ticket: Ticket, now: Instant) -> Grade {
        self.advance(now);
        // `advance` has removed the late samples, so a sample that is still pending is on time.
        if self.remove_pending(ticket) {
            self.delays.record_good(origin);
        }
        let latency = now.saturating_duration_since(ticket.sent_at);
        let is_slow = self.late_after.is_some_and(|limit| latency > limit.mul_f64(TRIAL_MARGIN));
        self.record_latency(latency);
        if is_slow { Grade::Slow } else { Grade::Prompt }
    }

    /// Drops a sample that ended without a result. It still counts if it was already late.
    pub fn abandon(&mut self, ticket: Ticket, now: Instant) {
        self.advance(now);
        self.remove_pending(ticket);
    }

    /// Records a successful request that was not sampled. It ends the backend's error streak, and
    /// also its delay streak if the response was on time.
    pub fn record_other_success(&mut self, backend: u64, latency: Duration) {
        self.errors.end(backend);
        if self.late_after.is_none_or(|limit| latency <= limit) {
            self.delays.end(backend);
        }
    }

    /// Whether [`Comparison::record_other_success`] can have an effect.
    pub fn has_streaks(&self) -> bool {
        !self.errors.is_empty() || !self.delays.is_empty()
    }

    /// Whether the request also failed when it last went to another backend.
    pub fn fails_at_peers(&self, origin: Origin) -> bool {
        self.errors.is_bad_at_peers(origin)
    }

    /// The time after which a sample is late.
    pub fn late_after(&self) -> Duration {
        self.late_after.unwrap_or(MIN_LATE_AFTER)
    }

    /// Drops the samples of a backend that has left the rotation.
    pub fn forget(&mut self, backend: u64) {
        self.pending.retain(|(_, origin)| origin.backend != backend);
        self.errors.forget(backend);
        self.delays.forget(backend);
    }

    /// Returns the anomalies that were found since the last call.
    pub fn take_anomalies(&mut self) -> Vec<Anomaly> {
        std::mem::take(&mut self.anomalies)
    }

    /// Counts the samples that have become late. No timer is needed, because a result matters only
    /// while further requests arrive.
    fn advance(&mut self, now: Instant) {
        if self.next_cleanup.is_none_or(|at| now >= at) {
            self.next_cleanup = Some(now + MAX_STREAK_IDLE);
            self.errors.end_idle(MAX_STREAK_IDLE, now);
            self.delays.end_idle(MAX_STREAK_IDLE, now);
        }
        let Some(late_after) = self.late_after else { return };
        let thresholds = Thresholds { length: self.min_streak, duration: MIN_DELAY_DURATION };
        while let Some(&(ticket, origin)) = self.pending.front()
            && now.saturating_duration_since(ticket.sent_at) > late_after
        {
            self.pending.pop_front();
            let significance = self.delays.record_bad(origin, thresholds, now);
            self.report(origin, Cause::Delays, significance);
        }
    }

    /// Returns whether the sample was pending.
    fn remove_pending(&mut self, ticket: Ticket) -> bool {
        let index = self.pending.binary_search_by_key(&ticket.number, |(other, _)| other.number);
        index.is_ok_and(|index| self.pending.remove(index).is_some())
    }

    /// The typical latency starts as the lower quartile, and then changes only as far as three quarters
    /// of the samples agree. One backend therefore cannot raise it by being slow, or lower it by
    /// returning an error page immediately.
    fn record_latency(&mut self, latency: Duration) {
        let is_established = self.latencies.len() == LATENCY_HISTORY;
        if is_established {
            self.latencies.pop_front();
        }
        self.latencies.push_back(latency);
        let mut latencies = Vec::from(self.latencies.clone());
        latencies.sort_unstable();
        let (lower, upper) = (latencies[latencies.len() / 4], latencies[latencies.len() * 3 / 4]);
        let typical = match self.typical_latency {
            Some(previous) if is_established => previous.clamp(lower, upper),
            _ => lower,
        };
        self.typical_latency = Some(typical);
        self.late_after = Some(typical.saturating_mul(LATE_FACTOR).max(MIN_LATE_AFTER));
    }

    /// Queues an anomaly for `take_anomalies` if the backend's streak of bad samples is
    /// significant.
    fn report(&mut self, origin: Origin, cause: Cause, significance: Option<Significance>) {
        if let Some(Significance { length, is_outlier }) = significance {
            let backend = origin.backend;
            self.anomalies.push(Anomaly { backend, cause, samples: length, is_outlier });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RequestResult::{Failed, Rejected, Served};
    use super::*;
    use crate::common::time;

    /// The outliers after 20 rounds in which two backends respond in turn. The closure returns the
    /// origin, the result and the latency in milliseconds for a round and a backend.
    fn outliers(respond: impl Fn(u32, u64) -> (Origin, RequestResult, u64)) -> Vec<u64> {
        let (mut comparison, mut now) = (Comparison::new(&OutlierPlan::default()), time::now());
        for round in 0..20 {
            for backend in 0..2 {
                let (origin, result, latency) = respond(round, backend);
                let ticket = comparison.request_sent(origin, now);
                now += Duration::from_millis(latency);
                comparison.record_result(origin, Some(ticket), result, now);
            }
        }
        let anomalies = comparison.take_anomalies().into_iter();
        let mut outliers: Vec<_> =
            anomalies.filter(|anomaly| anomaly.is_outlier).map(|anomaly| anomaly.backend).collect();
        outliers.dedup();
        outliers
    }

    fn origin(backend: u64) -> Origin {
        Origin { backend, request: 0, tied_client: None }
    }

    #[test]
    fn errors_of_one_tied_client_do_not_blame_its_backend() {
        for (client_count, expected) in [(1, &[][..]), (2, &[]), (3, &[0])] {
            let respond = |round, backend| match backend {
                0 => (Origin { tied_client: Some(round % client_count), ..origin(0) }, Failed, 50),
                _ => (origin(1), Served, 50),
            };
            assert_eq!(outliers(respond), expected, "{client_count} clients");
        }
    }

    #[test]
    fn fast_rejections_do_not_make_a_peer_look_slow() {
        for (result, expected) in [(Served, &[1][..]), (Rejected, &[])] {
            let respond = |_, backend| match backend {
                0 => (origin(0), result, 1),
                _ => (origin(1), Served, 150),
            };
            assert_eq!(outliers(respond), expected, "{result:?}");
        }
    }
}
