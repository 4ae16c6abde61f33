//! Decides whether a backend's latency depends on its backlog.
//!
//! High latency alone is no evidence of queuing, because slower requests cause it too. But a growing
//! backlog passes through every size, and the requests that were sent on the way form a *ramp*. In
//! a queue, their latency rises along the whole ramp. Slower requests or a slower dependency cause
//! only one step, so the detector requires two: from the first third of the ramp to the second
//! third, and from there to the newest samples.
//!
//! Each node of a cluster sees only its share of the backlog, so its ramp is short. Slower requests
//! rarely finish in order, so a smaller rise is sufficient while no request is overtaken.

use std::time::Instant;

use super::LATENCY_SLACK;
use super::backlog::Sample;
use super::controller::Overload;

const OUT_OF_ORDER: Thresholds =
    Thresholds { first_step: 1.5, second_step: 1.25, total_rise: 1.75, backlog: 8.0 };
const IN_ORDER: Thresholds =
    Thresholds { first_step: 1.25, second_step: 1.125, total_rise: 1.4, backlog: 5.0 };
/// The requests of other nodes may already have delayed the start of the ramp. A lower idle latency
/// therefore replaces the latency at the start, down to this fraction of it.
const MIN_CALM_FRACTION: f64 = 0.6;
const MIN_RAMP: usize = 3;
/// The number of samples that must show the rise.
const MIN_EVIDENCE: f64 = 2.0;
/// A shorter rise may be a pause of the backend or of this node.
const MIN_DURATION: f64 = 0.25;
/// A median is estimated from at most this many requests, which bounds the cost of a sample.
const MEDIAN_SAMPLES: usize = 9;
/// The idle latency averages about this many samples.
const IDLE_SAMPLES: f64 = 16.0;

#[derive(Debug, Default)]
pub(super) struct Ramp {
    /// Entry `n` is the last request that was sent behind a backlog of `n` requests.
    requests: Vec<RampRequest>,
    idle_latency: f64,
    idle_samples: f64,
    evidence: f64,
    rising_since: f64,
}

#[derive(Debug)]
struct RampRequest {
    sent_at: Instant,
    /// `None` while the request is in flight.
    latency: Option<f64>,
}

/// The factors by which the latency must rise in each step and in total, and the minimum backlog.
struct Thresholds {
    first_step: f64,
    second_step: f64,
    total_rise: f64,
    backlog: f64,
}

impl Ramp {
    /// The mean latency of the requests that had at most one request ahead of them.
    pub(super) fn idle_latency(&self) -> Option<f64> {
        (self.idle_samples > 0.0).then_some(self.idle_latency)
    }

    pub(super) fn begin(&mut self, sent_at: Instant, backlog: usize) {
        self.requests.truncate(backlog);
        self.requests.insert(self.count_until(sent_at), RampRequest { sent_at, latency: None });
    }

    /// Records the end of any request. Samples alone would favor the fastest requests.
    pub(super) fn end(&mut self, sent_at: Instant, latency: f64) {
        let count = self.count_until(sent_at);
        for request in self.requests[..count].iter_mut().rev() {
            if request.sent_at != sent_at || request.latency.is_some() {
                break;
            }
            request.latency = Some(latency);
        }
    }

    pub(super) fn observe(&mut self, sample: &Sample, now: Instant) -> Option<Overload> {
        let length = self.count_until(sample.sent_at);
        // If the backlog has grown since, the requests of other nodes may have delayed this one.
        // The first sample always counts, because a backend may never be idle.
        let has_grown = sample.backlog >= IN_ORDER.backlog;
        if length <= 2 && (!has_grown || self.idle_samples == 0.0) {
            self.idle_samples = (self.idle_samples + 1.0).min(IDLE_SAMPLES);
            self.idle_latency += (sample.latency - self.idle_latency) / self.idle_samples;
        }
        if length < MIN_RAMP || sample.latency < LATENCY_SLACK {
            self.evidence = 0.0;
            return None;
        }
        let min = if sample.is_in_order() { &IN_ORDER } else { &OUT_OF_ORDER };
        let Some(calm_latency) = self.start_of_rise(length, sample.latency, min, now) else {
            self.evidence = (self.evidence - 0.5).max(0.0);
            return None;
        };
        if self.evidence == 0.0 {
            self.rising_since = sample.at;
        }
        // A queue keeps requests in order, so a response that overtakes others counts less.
        self.evidence += 1.0 / sample.cleared;
        if self.evidence < MIN_EVIDENCE
            || sample.at - self.rising_since < MIN_DURATION
            || sample.backlog < min.backlog
        {
            return None;
        }
        self.evidence = 0.0;
        let throughput = length as f64 / sample.latency;
        Some(Overload { calm_latency, latency: sample.latency, throughput })
    }

    /// Returns the calm latency if the first `length` requests rise from it to `latency`.
    fn start_of_rise(
        &self,
        length: usize,
        latency: f64,
        min: &Thresholds,
        now: Instant,
    ) -> Option<f64> {
        let third = length / 3;
        let mut start = median_latency(&self.requests[..third], now);
        if third == 1 {
            // A single request may have been fast by chance.
            start = start.max(self.idle_latency);
        }
        if latency <= min.total_rise * start {
            return None;
        }
        let calm = self.idle_latency().unwrap_or(start).max(MIN_CALM_FRACTION * start).min(start);
        let middle = median_latency(&self.requests[third..length - third], now);
        let slack = LATENCY_SLACK / 2.0;
        (middle > min.first_step * calm + slack && latency > min.second_step * middle + slack)
            .then_some(calm)
    }

    fn count_until(&self, sent_at: Instant) -> usize {
        self.requests.partition_point(|request| request.sent_at <= sent_at)
    }
}

/// A request in flight counts with its age. `requests` must not be empty.
fn median_latency(requests: &[RampRequest], now: Instant) -> f64 {
    let count = requests.len().min(MEDIAN_SAMPLES);
    let latencies = &mut [0.0; MEDIAN_SAMPLES][..count];
    for (index, latency) in latencies.iter_mut().enumerate() {
        let request = &requests[(2 * index + 1) * requests.len() / (2 * count)];
        *latency = request.latency.unwrap_or_else(|| (now - request.sent_at).as_secs_f64());
    }
    latencies.sort_unstable_by(f64::total_cmp);
    f64::midpoint(latencies[(count - 1) / 2], latencies[count / 2])
}
