//! Sizes the backlog of an overloaded backend.
//!
//! The window is `1 + throughput × target latency`. By Little's law, it grows while the latency is
//! below the target, and shrinks above it. The constant lets the shares of several nodes converge
//! without coordination. As in BBR, a probe empties the backend's queue to measure the calm latency,
//! first when the limit starts and then periodically. If a smaller window costs throughput, the
//! latency does not come from queuing, so it becomes the calm latency and the window grows again.

use serde::{Deserialize, Serialize};

use super::LATENCY_SLACK;
use super::backlog::Sample;

/// The target latency, as a multiple of the calm latency.
const TARGET_FACTOR: f64 = 1.5;
/// A round averages at least this many samples, over at least this time.
const ROUND_SAMPLES: f64 = 4.0;
const MIN_ROUND: f64 = 0.05;
/// The limit is lifted if no request has reached it for this long.
const UNUSED_TIMEOUT: f64 = 10.0;
/// Minimum time without a sample after which the backlog may consist of long polls.
const MIN_STALL: f64 = 0.25;
/// Probe intervals are powers of two, so that nodes with different intervals still probe together.
const MIN_PROBE_INTERVAL: u32 = 32;
const MAX_PROBE_INTERVAL: u32 = 4096;
/// A later probe allows this share of the requests that the backend serves concurrently.
const PROBE_FRACTION: f64 = 0.6;
/// A probe raises the calm latency by at most this factor.
const MAX_CALM_RISE: f64 = 1.25;
/// The backend is still working off its queue while the latency falls by this factor per round.
const DRAIN_FACTOR: f64 = 0.9;
/// The limit does harm if the throughput falls below this share of the expected throughput.
const MIN_THROUGHPUT_SHARE: f64 = 0.6;

/// The first estimates for a backend that seems to queue requests.
pub(super) struct Overload {
    pub(super) calm_latency: f64,
    pub(super) latency: f64,
    pub(super) throughput: f64,
}

#[derive(Debug)]
pub(super) struct Controller {
    calm_latency: f64,
    /// Requests per second that leave the backlog.
    throughput: f64,
    /// The throughput to expect if the limit does no harm. The backend must have delivered it, because
    /// the demand of a surge would make every limit seem harmful.
    expected_throughput: f64,
    /// The latency of the last round, or else of the sample that showed the overload.
    latency: f64,
    round: Round,
    /// The window while a probe is running.
    probe_window: Option<f64>,
    probed_at: f64,
    next_probe_at: f64,
    limit_reached_at: f64,
    /// Additional slots that were granted since the last sample.
    stall_allowance: f64,
    stalled_since: f64,
}

/// The fields of a [`Controller`] from which another one can start.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Measurements {
    calm_latency: f64,
    latency: f64,
    throughput: f64,
    expected_throughput: f64,
}

/// The samples of the requests that were sent since `started_at`.
#[derive(Debug, Default)]
struct Round {
    started_at: f64,
    first_sample_at: Option<f64>,
    count: f64,
    sum: f64,
}

impl Controller {
    /// Starts with a probe, which lets the backend work off its queue.
    pub(super) fn new(Overload { calm_latency, latency, throughput }: Overload, now: f64) -> Self {
        let measurements =
            Measurements { calm_latency, latency, throughput, expected_throughput: throughput };
        let mut controller = Controller::resume(measurements, now);
        controller.start_probe(now, 1.0);
        controller
    }

    /// Starts with the window of the controller of another backend or process.
    pub(super) fn resume(measurements: Measurements, now: f64) -> Self {
        let Measurements { calm_latency, latency, throughput, expected_throughput } = measurements;
        Controller {
            calm_latency,
            throughput,
            expected_throughput,
            latency,
            round: Round::starting_at(now),
            probe_window: None,
            probed_at: now,
            next_probe_at: probe_after(now + 4.0 * latency, calm_latency),
            limit_reached_at: now,
            stall_allowance: 0.0,
            stalled_since: now,
        }
    }

    pub(super) fn calm_latency(&self) -> f64 {
        self.calm_latency
    }

    /// Whether a request was sent after the last probe, so that its loss reflects the current window.
    pub(super) fn was_settled_at(&self, sent_at: f64) -> bool {
        self.probe_window.is_none() && sent_at >= self.probed_at
    }

    pub(super) fn measurements(&self) -> Measurements {
        let Controller { calm_latency, latency, throughput, expected_throughput, .. } = *self;
        Measurements { calm_latency, latency, throughput, expected_throughput }
    }

    /// Whether no request has reached the limit for so long that it is to be lifted.
    pub(super) fn is_unused(&self, now: f64) -> bool {
        now - self.limit_reached_at > UNUSED_TIMEOUT.max(4.0 * self.latency)
    }

    pub(super) fn max_backlog(&self) -> u32 {
        (self.window() + self.stall_allowance).round() as u32
    }

    /// Allows one more request if samples have stopped arriving. If the backlog consists of long
    /// polls, one response overtakes them all. If the backend hangs, more requests would harm it.
    pub(super) fn record_limit_reached(&mut self, now: f64) {
        self.limit_reached_at = now;
        if now - self.stalled_since > MIN_STALL.max(4.0 * self.calm_latency) {
            self.stalled_since = now;
            self.stall_allowance += 1.0;
        }
    }

    /// Takes back an additional slot, because a request has left the backlog without a response.
    pub(super) fn record_failure(&mut self) {
        self.stall_allowance = (self.stall_allowance - 1.0).max(0.0);
    }

    /// Adjusts the window.
    #[inline(never)]
    pub(super) fn observe(&mut self, sample: &Sample) {
        self.stall_allowance = 0.0;
        self.stalled_since = sample.at;
        if self.probe_window.is_none() {
            let memory = (2.0 * self.latency).max(0.1) + sample.interval;
            self.throughput += (sample.cleared - self.throughput * sample.interval) / memory;
            self.start_probe_if_due(sample.at);
        } else if sample.is_lost || sample.at - sample.latency < self.round.started_at {
            // This request has waited in the queue that the probe is meant to empty.
            self.latency = self.latency.max(sample.latency);
            return;
        }
        let Some(latency) = self.round.add(sample) else { return };
        self.round = Round::starting_at(sample.at);
        let is_draining = latency > self.target_latency() && latency < DRAIN_FACTOR * self.latency;
        self.latency = latency;
        if is_draining {
            return;
        }
        if self.probe_window.is_some() {
            self.finish_probe(sample.at);
        } else if latency <= self.target_latency() {
            self.calm_latency += (latency - self.calm_latency).min(0.0) / 4.0;
            self.expected_throughput = f64::midpoint(self.expected_throughput, self.throughput);
        } else if !sample.is_lost && self.is_too_tight() {
            self.calm_latency = latency;
            self.throughput = f64::midpoint(self.expected_throughput, self.throughput);
            self.expected_throughput = self.throughput;
        }
    }

    fn window(&self) -> f64 {
        self.probe_window.unwrap_or(1.0 + self.throughput * self.target_latency())
    }

    fn target_latency(&self) -> f64 {
        TARGET_FACTOR * self.calm_latency + LATENCY_SLACK
    }

    /// Whether the pursuit of the target latency has cost throughput, or has left only one slot.
    fn is_too_tight(&self) -> bool {
        self.throughput < MIN_THROUGHPUT_SHARE * self.expected_throughput || self.max_backlog() <= 1
    }

    fn start_probe_if_due(&mut self, now: f64) {
        if now < self.next_probe_at {
            return;
        }
        self.next_probe_at = probe_after(now, self.calm_latency);
        if now - self.limit_reached_at < self.latency.max(1.0) {
            self.start_probe(now, PROBE_FRACTION);
        }
    }

    fn start_probe(&mut self, now: f64, fraction: f64) {
        let in_service = self.throughput * self.calm_latency.min(self.latency / 2.0);
        self.probe_window = Some((fraction * in_service).max(1.0));
        self.round = Round::starting_at(now);
    }

    fn finish_probe(&mut self, now: f64) {
        // A much lower latency may still include queuing, so the probe continues with fewer slots.
        let continues = self.latency < 0.6 * self.calm_latency && self.max_backlog() > 1;
        // A higher latency counts only in part, because another node may not have been probing.
        let midpoint = f64::midpoint(self.latency, self.calm_latency);
        self.calm_latency = self.latency.min(midpoint).min(MAX_CALM_RISE * self.calm_latency);
        self.expected_throughput = self.throughput;
        self.probe_window = None;
        self.probed_at = now;
        self.next_probe_at = probe_after(now + 2.0 * self.latency, self.calm_latency);
        if continues {
            self.start_probe(now, 1.0);
        }
    }
}

impl Round {
    fn starting_at(started_at: f64) -> Self {
        Round { started_at, ..Round::default() }
    }

    /// Returns the mean latency once the round is complete.
    fn add(&mut self, sample: &Sample) -> Option<f64> {
        if sample.at - sample.latency < self.started_at {
            return None;
        }
        self.count += 1.0;
        self.sum += sample.latency;
        let length = sample.at - *self.first_sample_at.get_or_insert(sample.at);
        (self.count >= ROUND_SAMPLES && length >= MIN_ROUND).then(|| self.sum / self.count)
    }
}

/// The time of the first probe after `time`.
fn probe_after(time: f64, calm_latency: f64) -> f64 {
    let seconds = ((8.0 * calm_latency) as u32).clamp(MIN_PROBE_INTERVAL, MAX_PROBE_INTERVAL);
    let interval = f64::from(seconds.next_power_of_two());
    ((time / interval).floor() + 1.0) * interval
}
