//! The counters that compare a route's mirror with its primary backends.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use crate::base::metrics::Sink;
use crate::http::RequestStats;

/// The status of a request whose client disconnected before the response.
pub(super) const CLIENT_CLOSED: u16 = 499;
/// The status by which a truncated response is compared.
pub(super) const TRUNCATED: u16 = 502;

/// The counters of one mirrored route. They persist across reloads.
#[derive(Debug, Default)]
pub struct MirrorStats {
    /// The client's responses to the requests that were copied.
    pub primary: RequestStats,
    /// The mirror's responses to the same requests.
    pub mirror: RequestStats,
    pub(super) in_flight: AtomicUsize,
    mismatches: AtomicU64,
    dropped: [AtomicU64; DropReason::LABELS.len()],
}

/// Why a sampled request was not mirrored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropReason {
    InFlight,
    Memory,
    BodyTooLarge,
    /// The request ended, or the timeout expired, before the body was read completely.
    BodyIncomplete,
    /// The request is itself a copy.
    Loop,
}

impl DropReason {
    /// In the order of the variants.
    const LABELS: [&str; 5] = ["in_flight", "memory", "body_too_large", "body_incomplete", "loop"];
}

/// The result of a request or of its copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct ComparedResponse {
    /// The HTTP status, or the equivalent of a gRPC status.
    pub(super) status: u16,
    /// When the headers or the error arrived.
    pub(super) received_at: Instant,
}

/// The results of one request and its copy. Both are counted on drop, so that neither side waits for
/// the other, and both sides count the same requests.
#[derive(Debug)]
pub(super) struct Comparison {
    stats: Arc<MirrorStats>,
    worker: usize,
    primary: OnceLock<ComparedResponse>,
    mirror: OnceLock<Result<(Instant, ComparedResponse), DropReason>>,
    is_primary_truncated: AtomicBool,
    is_mirror_abandoned: AtomicBool,
}

impl MirrorStats {
    /// The number of copies whose status class differed from the primary's.
    pub fn mismatches(&self) -> u64 {
        self.mismatches.load(Relaxed)
    }

    /// The number of dropped copies for each reason.
    pub fn dropped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        DropReason::LABELS.into_iter().zip(self.dropped.iter().map(|count| count.load(Relaxed)))
    }

    pub(super) fn count_drop(&self, reason: DropReason) {
        self.dropped[reason as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn collect(&self, rule: &str, route: &str, out: &mut dyn Sink) {
        let (rule, route) = (("rule", rule), ("route", route));
        for (target, stats) in [("primary", &self.primary), ("mirror", &self.mirror)] {
            let (target, counts) = (("target", target), stats.counts());
            let help = "Mirrored requests by the status class from the primary or the mirror.";
            for (code, count) in counts.status_series() {
                let labels = &[rule, route, target, ("code", code)];
                out.counter("tidegate_mirror_requests_total", help, labels, count);
            }
            let help = "Time from the end of a mirrored request to the response headers.";
            let labels = &[rule, route, target];
            out.histogram("tidegate_mirror_seconds", help, labels, &counts.histogram());
        }
        let help = "Copies whose status class differed from the primary's.";
        out.counter("tidegate_mirror_mismatches_total", help, &[rule, route], self.mismatches());
        let help = "Sampled requests that were not mirrored, by reason.";
        for (reason, count) in self.dropped() {
            let labels = &[rule, route, ("reason", reason)];
            out.counter("tidegate_mirror_dropped_total", help, labels, count);
        }
        let in_flight = self.in_flight.load(Relaxed) as f64;
        out.gauge("tidegate_mirror_in_flight", "Copies in flight.", &[rule, route], in_flight);
    }
}

impl Comparison {
    pub(super) fn new(stats: Arc<MirrorStats>, worker: usize) -> Self {
        let (primary, mirror, is_primary_truncated, is_mirror_abandoned) = Default::default();
        Comparison { stats, worker, primary, mirror, is_primary_truncated, is_mirror_abandoned }
    }

    pub(super) fn set_primary(&self, response: ComparedResponse) {
        let _ = self.primary.set(response);
    }

    /// Both latencies count from `request_end`, which excludes the time of the client's upload.
    pub(super) fn set_mirror(&self, request_end: Instant, response: ComparedResponse) {
        let _ = self.mirror.set(Ok((request_end, response)));
    }

    pub(super) fn set_primary_truncated(&self) {
        self.is_primary_truncated.store(true, Relaxed);
    }

    /// The mirror's response was not read to its end. It might have been truncated too, so a
    /// truncation of the primary's response is ignored.
    pub(super) fn set_mirror_abandoned(&self) {
        self.is_mirror_abandoned.store(true, Relaxed);
    }

    pub(super) fn set_dropped(&self, reason: DropReason) {
        if self.mirror.set(Err(reason)).is_ok() {
            self.stats.count_drop(reason);
        }
    }
}

impl Drop for Comparison {
    fn drop(&mut self) {
        let (Some(mut primary), Some(Ok((request_end, mirror)))) =
            (self.primary.take(), self.mirror.take())
        else {
            return;
        };
        if self.is_primary_truncated.load(Relaxed) && !self.is_mirror_abandoned.load(Relaxed) {
            primary.status = TRUNCATED;
        }
        for (stats, response) in [(&self.stats.primary, primary), (&self.stats.mirror, mirror)] {
            let latency = response.received_at.saturating_duration_since(request_end);
            stats.observe(self.worker, response.status, latency);
        }
        if primary.status != CLIENT_CLOSED && primary.status / 100 != mirror.status / 100 {
            self.stats.mismatches.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn truncation_is_ignored_if_the_mirror_was_not_read_to_its_end() {
        let (stats, received_at) = (Arc::<MirrorStats>::default(), Instant::now());
        let comparison = Comparison::new(Arc::clone(&stats), 0);
        comparison.set_primary(ComparedResponse { status: 200, received_at });
        comparison.set_mirror(received_at, ComparedResponse { status: 200, received_at });
        comparison.set_primary_truncated();
        comparison.set_mirror_abandoned();
        drop(comparison);
        assert_eq!((stats.primary.counts().by_class, stats.mismatches()), ([0, 1, 0, 0, 0], 0));
    }

    #[test]
    fn compares_status_classes_and_latencies_of_the_same_requests() {
        let (stats, start) = (Arc::<MirrorStats>::default(), Instant::now());
        let response = |status, seconds| ComparedResponse {
            status,
            received_at: start + Duration::from_secs(seconds),
        };
        for (primary, mirror) in
            [(200, Some(204)), (200, Some(500)), (CLIENT_CLOSED, Some(200)), (200, None)]
        {
            let comparison = Comparison::new(Arc::clone(&stats), 0);
            comparison.set_primary(response(primary, 1));
            match mirror {
                Some(status) => comparison.set_mirror(start, response(status, 2)),
                None => comparison.set_dropped(DropReason::Memory),
            }
        }
        let (primary, mirror) = (stats.primary.counts(), stats.mirror.counts());
        assert_eq!((primary.by_class, primary.seconds), ([0, 2, 0, 1, 0], 3.0));
        assert_eq!((mirror.by_class, mirror.seconds), ([0, 2, 0, 0, 1], 6.0));
        assert_eq!(stats.mismatches(), 1);
        assert!(stats.dropped().all(|(reason, count)| count == u64::from(reason == "memory")));
    }
}
