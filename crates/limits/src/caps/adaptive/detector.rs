//! Decides whether an unlimited backend has started to queue requests.
//!
//! High latency alone is no evidence, because a slow dependency causes it too. The latency must
//! have risen together with the traffic, or must keep rising.

use super::LATENCY_SLACK;
use super::backlog::Sample;

/// A sample is slow above this multiple of the calm latency.
const SLOW_FACTOR: f64 = 1.75;
/// Requests beyond this multiple of the calm rate count as surplus.
const SURGE_FACTOR: f64 = 1.5;
const MIN_SURPLUS: f64 = 4.0;
const MIN_BACKLOG: f64 = 5.0;
/// The backlog must exceed this multiple of the increase in overtaken requests.
const BACKLOG_PER_OVERTAKEN: f64 = 4.0;
/// During a surge, a slow latency that grows by this factor shows overload in any kind of backend.
const RUNAWAY_FACTOR: f64 = 2.5;
/// A shorter slowdown may be a pause of the backend or of this node.
const MIN_SLOWDOWN: f64 = 0.25;
/// Without a surge, a lower latency is not worth the risk of limiting a slow dependency.
const MIN_LATENCY_WITHOUT_SURGE: f64 = 1.0;
/// The time constants of the calm latency and the calm rate.
const LATENCY_MEMORY: f64 = 30.0;
const RATE_MEMORY: f64 = 10.0;
/// The number of samples at each end of a slowdown that show its trend.
const TREND_SAMPLES: usize = 4;

/// A backend's behavior without overload.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Calm {
    pub(super) latency: f64,
    /// Requests per second.
    pub(super) rate: f64,
}

/// The measurements of a backend that queues requests.
pub(super) struct Overload {
    pub(super) calm_latency: f64,
    /// Whether `calm_latency` was measured before the overload, rather than estimated from its start.
    pub(super) is_calm_measured: bool,
    /// Requests per second that leave the backlog.
    pub(super) throughput: f64,
}

#[derive(Debug, Default)]
pub(super) struct Detector {
    calm: Calm,
    /// The number of samples in `calm`, and the time that they cover.
    sample_count: f64,
    observed_for: f64,
    first_sample_at: f64,
    calm_overtaken: f64,
    /// The part of the backlog that a rise in traffic explains (a CUSUM statistic).
    surplus: f64,
    slowdown: Option<Slowdown>,
}

/// An uninterrupted series of slow samples.
#[derive(Debug, Default)]
struct Slowdown {
    started_at: f64,
    count: usize,
    /// The first latencies, in order.
    first: [f64; TREND_SAMPLES],
    /// The last latencies, newest first. Missing ones are 0.
    last: [f64; TREND_SAMPLES],
    /// The sums over all samples.
    interval: f64,
    sent: f64,
    cleared: f64,
}

impl Detector {
    /// Continues after a limit was lifted.
    pub(super) fn resume(calm: Calm, sample: &Sample) -> Self {
        Detector {
            calm,
            sample_count: TREND_SAMPLES as f64,
            observed_for: RATE_MEMORY,
            first_sample_at: sample.at,
            calm_overtaken: sample.overtaken,
            ..Detector::default()
        }
    }

    pub(super) fn observe(&mut self, sample: &Sample) -> Option<Overload> {
        if self.sample_count == 0.0 {
            self.calm.latency = sample.latency;
            self.first_sample_at = sample.at;
        }
        let expected = SURGE_FACTOR * self.calm.rate * sample.interval;
        self.surplus = (self.surplus + sample.sent - expected).clamp(0.0, sample.backlog);
        if sample.latency > self.slow_latency() {
            return self.observe_slow(sample);
        }
        self.learn(sample);
        self.calm_overtaken = sample.overtaken;
        self.slowdown = None;
        None
    }

    #[cold]
    fn observe_slow(&mut self, sample: &Sample) -> Option<Overload> {
        if self.slowdown.is_none() {
            // Single slow samples are part of the calm latency.
            self.learn(sample);
        }
        let mut slowdown = self.slowdown.take().unwrap_or_default();
        slowdown.add(sample);
        let overload = self.evaluate(&slowdown, sample);
        if slowdown.has_settled(sample.at) {
            self.calm.latency = mean(&slowdown.last);
        } else {
            self.slowdown = Some(slowdown);
        }
        overload
    }

    fn learn(&mut self, sample: &Sample) {
        self.sample_count += 1.0;
        self.observed_for += sample.interval;
        // The start of a surge must not pass for calm.
        let is_surging = self.is_surging(sample);
        let max_latency = if is_surging && self.sample_count > TREND_SAMPLES as f64 {
            1.25 * self.calm.latency
        } else {
            self.slow_latency()
        };
        let weight = (sample.interval / LATENCY_MEMORY).min(0.1).max(1.0 / self.sample_count);
        self.calm.latency += (sample.latency.min(max_latency) - self.calm.latency) * weight;

        let memory = self.observed_for.clamp(LATENCY_SLACK, RATE_MEMORY).max(sample.interval);
        let gain = if is_surging { 0.25 } else { 1.0 };
        self.calm.rate += gain * (sample.sent - self.calm.rate * sample.interval) / memory;
    }

    fn evaluate(&self, slowdown: &Slowdown, sample: &Sample) -> Option<Overload> {
        let is_runaway = self.is_runaway(slowdown, sample);
        let is_conclusive = is_runaway || slowdown.is_conclusive();
        if sample.at - slowdown.started_at < MIN_SLOWDOWN || !is_conclusive {
            return None;
        }
        let follows_surge = is_runaway || self.follows_surge(slowdown, sample);
        let calm_latency = if follows_surge {
            self.calm.latency
        } else if self.keeps_rising(slowdown, sample) {
            // The backend may have run out of workers because each request takes longer.
            self.calm.latency.max(slowdown.first[0] / 3.0)
        } else {
            return None;
        };
        let throughput = slowdown.cleared / slowdown.interval;
        let is_queuing = sample.backlog >= MIN_BACKLOG
            && sample.backlog >= 1.25 * throughput * slow_latency(calm_latency)
            && (is_runaway || self.lacks_workers(sample) || self.lacks_cpu(slowdown, sample));
        is_queuing.then(|| Overload {
            calm_latency,
            is_calm_measured: follows_surge && self.was_calm_before(slowdown),
            throughput,
        })
    }

    /// Whether the latency has just started to climb under rising traffic. This test needs few
    /// samples, because a small backend collapses after a few dozen requests.
    fn follows_surge(&self, slowdown: &Slowdown, sample: &Sample) -> bool {
        let has_enough_samples = self.sample_count >= 3.0
            && slowdown.count as f64 >= (sample.backlog / 6.0).clamp(2.0, 8.0);
        let is_recent = sample.at - slowdown.started_at < (6.0 * slowdown.initial()).max(2.0);
        let is_climbing = if self.was_calm_before(slowdown) {
            sample.latency >= slowdown.first[0]
        } else {
            // After a start, the fastest responses arrive first, so some increase is normal.
            slowdown.count >= TREND_SAMPLES && min(&slowdown.last[..2]) >= 1.4 * slowdown.first[0]
        };
        self.is_surging(sample)
            && has_enough_samples
            && self.is_gradual(slowdown)
            && is_recent
            && is_climbing
    }

    /// Whether a sustained surge has multiplied the latency, which needs no further evidence.
    fn is_runaway(&self, slowdown: &Slowdown, sample: &Sample) -> bool {
        self.is_surging(sample)
            && slowdown.sent >= SURGE_FACTOR * self.calm.rate * slowdown.interval
            && self.was_calm_before(slowdown)
            && self.is_gradual(slowdown)
            && slowdown.count >= TREND_SAMPLES
            && min(&slowdown.last[..2]) >= RUNAWAY_FACTOR * slowdown.first[0]
    }

    /// A queue builds up gradually, so a jump means that the requests or the backend have changed.
    fn is_gradual(&self, slowdown: &Slowdown) -> bool {
        // A node with a part of the traffic has few samples, so a steep surge looks like a small jump.
        let is_steep_surge = self.was_calm_before(slowdown)
            && slowdown.sent >= 2.0 * self.calm.rate * slowdown.interval
            && slowdown.sent >= SURGE_FACTOR * slowdown.cleared;
        let max_jump = if is_steep_surge { 4.0 } else { 2.0 };
        slowdown.first[0] < max_jump * self.slow_latency()
    }

    /// Whether the latency has doubled again since it became slow.
    fn keeps_rising(&self, slowdown: &Slowdown, sample: &Sample) -> bool {
        let latency = min(&slowdown.last);
        latency >= 2.0 * slowdown.initial()
            && (self.is_surging(sample) || latency >= MIN_LATENCY_WITHOUT_SURGE)
    }

    /// Whether the backlog grows while the number of requests in service does not.
    fn lacks_workers(&self, sample: &Sample) -> bool {
        sample.backlog >= BACKLOG_PER_OVERTAKEN * (sample.overtaken - self.calm_overtaken)
    }

    /// A backend that starts every request and divides its CPUs among them resembles a backend with
    /// a slow dependency. Only a much larger increase in latency distinguishes them.
    fn lacks_cpu(&self, slowdown: &Slowdown, sample: &Sample) -> bool {
        let factor = if self.is_surging(sample) { RUNAWAY_FACTOR } else { 8.0 };
        min(&slowdown.last) >= factor * slowdown.initial()
    }

    fn was_calm_before(&self, slowdown: &Slowdown) -> bool {
        slowdown.started_at - self.first_sample_at >= 4.0 * self.slow_latency()
    }

    fn is_surging(&self, sample: &Sample) -> bool {
        self.surplus >= MIN_SURPLUS && self.surplus >= sample.backlog / 3.0
    }

    fn slow_latency(&self) -> f64 {
        slow_latency(self.calm.latency)
    }
}

impl Slowdown {
    fn add(&mut self, sample: &Sample) {
        if self.count == 0 {
            self.started_at = sample.at;
        }
        if let Some(latency) = self.first.get_mut(self.count) {
            *latency = sample.latency;
        }
        self.last.rotate_right(1);
        self.last[0] = sample.latency;
        self.count += 1;
        self.interval += sample.interval;
        self.sent += sample.sent;
        self.cleared += sample.cleared;
    }

    /// The latency at the start.
    fn initial(&self) -> f64 {
        mean(&self.first[..self.count.min(TREND_SAMPLES)])
    }

    /// Samples vary widely if most requests are overtaken, so more of them are needed then.
    fn is_conclusive(&self) -> bool {
        self.count >= 4 * TREND_SAMPLES || self.cleared <= 2.0 * self.count as f64
    }

    /// Whether the latency has been harmless for long enough to become the calm latency.
    fn has_settled(&self, now: f64) -> bool {
        self.count >= TREND_SAMPLES
            && now - self.started_at > LATENCY_MEMORY.max(10.0 * self.initial())
            && min(&self.last) < MIN_LATENCY_WITHOUT_SURGE.max(1.5 * self.initial())
    }
}

fn slow_latency(calm_latency: f64) -> f64 {
    SLOW_FACTOR * calm_latency + LATENCY_SLACK
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

fn min(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::INFINITY, f64::min)
}
