//! Request counts by status, and latencies, for a route or backend.

pub(crate) mod latency;
mod metrics;

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use latency::{BOUNDS, BUCKETS, LatencyCounts};
use tidegate_base::common::PhaseHistogram;

use crate::grpc::GrpcStatus;

/// Workers write to separate shards to avoid cache line contention on busy routes.
const SHARDS: usize = 16;
/// The slots of the remaining shards are allocated on first use.
const INLINE_SHARDS: usize = 4;
/// The bucket bounds of exported metrics, in seconds. All 48 buckets would be too many series.
const METRIC_BOUNDS: &[f64] = &[0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0];

/// Counts of one route, or of one backend.
#[derive(Debug, Default)]
pub struct RequestStats {
    /// Allocated on a worker's first request, because a rule may have thousands of routes.
    shards: ShardSlots<INLINE_SHARDS>,
    more_shards: OnceLock<Box<ShardSlots<{ SHARDS - INLINE_SHARDS }>>>,
}

type ShardSlots<const N: usize> = [OnceLock<Box<Shard>>; N];

#[derive(Debug)]
#[repr(align(128))]
struct Shard {
    /// By the first digit of the status, 1 to 5.
    classes: [AtomicU64; 5],
    sum_us: AtomicU64,
    max_us: AtomicU64,
    latencies: [AtomicU64; BUCKETS],
    /// Allocated on the first gRPC call, truncated response or intended 503.
    calls: OnceLock<Box<CallCounts>>,
}

#[derive(Debug, Default)]
struct CallCounts {
    by_status: [AtomicU64; GrpcStatus::ALL.len()],
    /// Failures that the HTTP status does not show.
    failed: AtomicU64,
    /// Maintenance pages. They are not in `classes`, so that a snapshot never sees one as an error.
    maintenance: AtomicU64,
    /// Shed requests with low priority, which are not in `classes` either.
    low_priority_shed: AtomicU64,
}

impl Default for Shard {
    fn default() -> Self {
        let zero = || AtomicU64::new(0);
        Shard {
            classes: std::array::from_fn(|_| zero()),
            sum_us: zero(),
            max_us: zero(),
            latencies: std::array::from_fn(|_| zero()),
            calls: OnceLock::new(),
        }
    }
}

impl Shard {
    #[inline]
    fn observe_latency(&self, latency: Duration) {
        let latency = latency.as_micros() as u64;
        self.sum_us.fetch_add(latency, Relaxed);
        // A new maximum is rare, and a load is cheaper than an atomic update.
        if latency > self.max_us.load(Relaxed) {
            self.max_us.fetch_max(latency, Relaxed);
        }
        self.latencies[latency::bucket(latency)].fetch_add(1, Relaxed);
    }
}

/// A snapshot of the counters.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RequestCounts {
    /// Requests by status class, `1xx` to `5xx`.
    pub by_class: [u64; 5],
    /// gRPC calls, indexed by status code.
    pub by_grpc_status: [u64; GrpcStatus::ALL.len()],
    /// Requests that failed although their HTTP status is below 500.
    failed_below_500: u64,
    /// The `5xx` responses that were maintenance pages.
    maintenance: u64,
    /// The `5xx` responses to shed requests with low priority.
    low_priority_shed: u64,
    /// The total duration of all requests, in seconds.
    pub seconds: f64,
    latencies: LatencyCounts,
    max_us: u64,
}

impl RequestStats {
    /// Counts a request that `worker` has served.
    pub fn observe(&self, worker: usize, status: u16, latency: Duration) {
        let shard = self.shard(worker);
        let class = match status {
            // The request was aborted before a response.
            0 => 4,
            _ => usize::from(status / 100).clamp(1, 5) - 1,
        };
        shard.classes[class].fetch_add(1, Relaxed);
        shard.observe_latency(latency);
    }

    /// Counts a request that received a configured 503 response, which is not an error.
    pub fn observe_maintenance(&self, worker: usize, latency: Duration) {
        let shard = self.shard(worker);
        shard.calls.get_or_init(Box::default).maintenance.fetch_add(1, Relaxed);
        shard.observe_latency(latency);
    }

    /// Counts a request with low priority that a backend queue has shed, which is not an error.
    pub fn observe_low_priority_shed(&self, worker: usize, latency: Duration) {
        let shard = self.shard(worker);
        shard.calls.get_or_init(Box::default).low_priority_shed.fetch_add(1, Relaxed);
        shard.observe_latency(latency);
    }

    /// Records the gRPC status of a request that is also counted by its HTTP `status`.
    pub fn observe_call(&self, worker: usize, call: GrpcStatus, status: u16) {
        let calls = &self.shard(worker).calls;
        let calls = calls.get_or_init(Box::default);
        calls.by_status[usize::from(call.code())].fetch_add(1, Relaxed);
        if call.as_http() >= 500 && (1..500).contains(&status) {
            calls.failed.fetch_add(1, Relaxed);
        }
    }

    /// Records a truncated response as a failure, regardless of its `status`.
    pub fn observe_truncated(&self, worker: usize, status: u16) {
        if (1..500).contains(&status) {
            let calls = &self.shard(worker).calls;
            calls.get_or_init(Box::default).failed.fetch_add(1, Relaxed);
        }
    }

    fn shard(&self, worker: usize) -> &Shard {
        let index = worker % SHARDS;
        let more = || &self.more_shards.get_or_init(Box::default)[index - INLINE_SHARDS];
        self.shards.get(index).unwrap_or_else(more).get_or_init(Box::default)
    }

    /// Sums all shards into a snapshot.
    pub fn counts(&self) -> RequestCounts {
        let mut counts = RequestCounts::default();
        let mut sum_us = 0;
        let more_shards = self.more_shards.get().into_iter().flat_map(|slots| slots.iter());
        for shard in self.shards.iter().chain(more_shards).filter_map(OnceLock::get) {
            for (sum, count) in counts.by_class.iter_mut().zip(&shard.classes) {
                *sum += count.load(Relaxed);
            }
            counts.latencies.add(shard.latencies.iter().map(|count| count.load(Relaxed)));
            counts.max_us = counts.max_us.max(shard.max_us.load(Relaxed));
            sum_us += shard.sum_us.load(Relaxed);
            if let Some(calls) = shard.calls.get() {
                for (sum, count) in counts.by_grpc_status.iter_mut().zip(&calls.by_status) {
                    *sum += count.load(Relaxed);
                }
                counts.failed_below_500 += calls.failed.load(Relaxed);
                counts.maintenance += calls.maintenance.load(Relaxed);
                counts.low_priority_shed += calls.low_priority_shed.load(Relaxed);
            }
        }
        counts.by_class[4] += counts.maintenance + counts.low_priority_shed;
        counts.seconds = sum_us as f64 / 1e6;
        counts
    }
}

impl RequestCounts {
    /// All requests.
    pub fn requests(&self) -> u64 {
        self.by_class.iter().sum()
    }

    /// The number of failed requests: 5xx statuses, equivalent gRPC statuses and truncated
    /// responses. Maintenance pages and shed requests with low priority do not count.
    pub fn errors(&self) -> u64 {
        self.by_class[4].saturating_sub(self.maintenance + self.low_priority_shed)
            + self.failed_below_500
    }

    /// The number of responses from routes with `respond: 503`.
    #[doc(hidden)]
    pub fn maintenance_responses(&self) -> u64 {
        self.maintenance
    }

    /// The number of requests with low priority that a backend queue has shed.
    #[doc(hidden)]
    pub fn low_priority_shed(&self) -> u64 {
        self.low_priority_shed
    }

    /// The latency at `quantile`, interpolated within its bucket and capped at the slowest request.
    /// `None` if there are no requests.
    pub fn quantile(&self, quantile: f64) -> Option<Duration> {
        Some(self.latencies.quantile(quantile)?.min(Duration::from_micros(self.max_us)))
    }

    /// The full latency histogram.
    pub fn latencies(&self) -> &LatencyCounts {
        &self.latencies
    }

    /// The latency histogram with the coarse buckets used for metrics.
    pub fn histogram(&self) -> PhaseHistogram {
        let mut counts = vec![0; METRIC_BOUNDS.len() + 1];
        for (index, count) in self.latencies.iter().enumerate() {
            let coarse_index = match BOUNDS.get(index) {
                Some(bound) => METRIC_BOUNDS.partition_point(|coarse| micros(*coarse) < *bound),
                // The last bucket of both histograms has no upper bound.
                None => METRIC_BOUNDS.len(),
            };
            counts[coarse_index] += count;
        }
        PhaseHistogram { phase: "total", bounds: METRIC_BOUNDS, counts, sum: self.seconds }
    }

    /// Adds the counts of `other`, for example to aggregate routes.
    pub fn add(&mut self, other: &RequestCounts) {
        for (sum, count) in self.by_class.iter_mut().zip(other.by_class) {
            *sum += count;
        }
        for (sum, count) in self.by_grpc_status.iter_mut().zip(other.by_grpc_status) {
            *sum += count;
        }
        self.failed_below_500 += other.failed_below_500;
        self.maintenance += other.maintenance;
        self.low_priority_shed += other.low_priority_shed;
        self.latencies.add(other.latencies.iter());
        self.max_us = self.max_us.max(other.max_us);
        self.seconds += other.seconds;
    }
}

fn micros(seconds: f64) -> u64 {
    (seconds * 1e6).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The 48 latency buckets are merged into the 12 buckets of the exported metric without losing
    /// a request.
    #[test]
    fn coarse_histogram_counts_every_request() {
        let stats = RequestStats::default();
        for micros in [10, 1_000, 1_001, 29_000, 99_000_000, 200_000_000, 900_000_000] {
            stats.observe(0, 200, Duration::from_micros(micros));
        }
        let histogram = stats.counts().histogram();
        assert_eq!(histogram.counts, [2, 1, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(histogram.sum, stats.counts().seconds);
        assert!(
            METRIC_BOUNDS.iter().all(|bound| BOUNDS.contains(&micros(*bound))),
            "every metric bound must be a bucket bound"
        );
    }

    #[test]
    fn sums_status_classes_across_workers() {
        let stats = RequestStats::default();
        for (worker, status) in [(0, 200), (1, 204), (17, 404), (2, 502), (3, 101)] {
            stats.observe(worker, status, Duration::from_millis(5));
        }
        let counts = stats.counts();
        assert_eq!((counts.by_class, counts.requests(), counts.errors()), ([1, 2, 0, 1, 1], 5, 1));
        assert_eq!(counts.seconds, 0.025);
    }

    #[test]
    fn failed_grpc_calls_count_as_errors() {
        let stats = RequestStats::default();
        for (call, status) in [
            (GrpcStatus::Ok, 200),
            (GrpcStatus::Unavailable, 200),
            (GrpcStatus::Unavailable, 503),
            (GrpcStatus::NotFound, 200),
        ] {
            stats.observe(0, status, Duration::ZERO);
            stats.observe_call(0, call, status);
        }
        let counts = stats.counts();
        assert_eq!((counts.requests(), counts.errors()), (4, 2));
        let calls = counts.by_grpc_status;
        assert_eq!([calls[0], calls[5], calls[14], calls.iter().sum()], [1, 1, 2, 4]);
    }

    #[test]
    fn quantile_error_is_bounded_by_bucket_width() {
        let stats = RequestStats::default();
        assert_eq!(stats.counts().quantile(0.5), None);
        for millis in 1..=1000 {
            stats.observe(millis, 200, Duration::from_millis(millis as u64));
        }
        let counts = stats.counts();
        for (quantile, exact) in [(0.5, 500.0), (0.99, 990.0), (0.01, 10.0)] {
            let found = counts.quantile(quantile).unwrap().as_secs_f64() * 1000.0;
            assert!((found / exact - 1.0).abs() < 0.35, "{quantile}: {found}");
        }
    }

    #[test]
    fn quantile_never_exceeds_the_slowest_request() {
        let (stats, mut sum) = (RequestStats::default(), RequestCounts::default());
        stats.observe(0, 504, Duration::from_secs(5));
        stats.observe(1, 200, Duration::from_secs(1));
        sum.add(&stats.counts());
        assert_eq!(sum.quantile(0.99), Some(Duration::from_secs(5)));
    }

    #[test]
    fn unused_counters_are_small_and_every_worker_is_counted() {
        assert!(size_of::<RequestStats>() <= 80);
        let stats = RequestStats::default();
        (0..40).for_each(|worker| stats.observe(worker, 200, Duration::ZERO));
        assert_eq!(stats.counts().requests(), 40);
    }
}
