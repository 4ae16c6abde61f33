//! Sizes the backlog of an overloaded backend.
//!
//! The window is `1 + throughput × target latency`. By Little's law, it grows while the latency is
//! below the target, and shrinks above it. The constant lets the shares of several nodes converge
//! without coordination. As in BBR, a periodic probe empties the backend's queue to measure the calm
//! latency again.

use serde::{Deserialize, Serialize};

use super::LATENCY_SLACK;
use super::backlog::Sample;
use super::detector::{Calm, Overload};

/// The target latency, as a multiple of the calm latency.
const TARGET_FACTOR: f64 = 1.5;
/// A round averages at least this many samples, over at least this time.
const ROUND_SAMPLES: f64 = 4.0;
const MIN_ROUND: f64 = 0.05;
/// The limit is lifted if no request has reached it for this long.
const UNUSED_TIMEOUT: f64 = 10.0;
/// Minimum time without a sample after which the backlog is presumed to consist of long polls.
const MIN_STALL: f64 = 0.25;
/// Probe intervals are powers of two, so that nodes with different intervals still probe together.
const MIN_PROBE_INTERVAL: u32 = 16;
const MAX_PROBE_INTERVAL: u32 = 4096;
/// A calm latency from before the overload needs no probe for this long.
const CALM_VALIDITY: f64 = 30.0;

#[derive(Debug)]
pub(super) struct Controller {
    calm_latency: f64,
    calm_valid_until: f64,
    /// Requests per second that leave the backlog.
    throughput: f64,
    /// The throughput to expect if the limit does no harm. The backend must have delivered it, because
    /// the demand of a surge would make every limit seem harmful.
    expected_throughput: f64,
    /// The latency of the last round, or else of the sample that showed the overload.
    latency: f64,
    has_finished_round: bool,
    /// The highest latency since the limit last had an effect.
    peak_latency: f64,
    round: Round,
    is_probing: bool,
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
    pub(super) fn new(overload: &Overload, now: f64, latency: f64) -> Self {
        let validity = if overload.is_calm_measured { CALM_VALIDITY } else { 0.0 };
        Controller {
            calm_latency: overload.calm_latency,
            calm_valid_until: now + validity,
            throughput: overload.throughput,
            expected_throughput: overload.throughput,
            latency,
            has_finished_round: false,
            peak_latency: latency,
            round: Round::starting_at(now),
            is_probing: false,
            // The backend must first work off its queue.
            next_probe_at: probe_after(now + 4.0 * latency, overload.calm_latency),
            limit_reached_at: now,
            stall_allowance: 0.0,
            stalled_since: now,
        }
    }

    /// Starts with the window of the controller of another backend or process.
    pub(super) fn resume(measurements: Measurements, now: f64) -> Self {
        let overload = Overload {
            calm_latency: measurements.calm_latency,
            is_calm_measured: false,
            throughput: measurements.throughput,
        };
        let expected_throughput = measurements.expected_throughput;
        Controller { expected_throughput, ..Controller::new(&overload, now, measurements.latency) }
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

    /// Raises the limit by half if samples have stopped arriving.
    pub(super) fn record_limit_reached(&mut self, now: f64) {
        self.limit_reached_at = now;
        if now - self.stalled_since > MIN_STALL.max(2.0 * self.latency) {
            self.stalled_since = now;
            self.stall_allowance += (f64::from(self.max_backlog()) / 2.0).max(1.0);
        }
    }

    /// Adjusts the window. Returns the backend's normal behavior if the limit is to be lifted.
    #[inline(never)]
    pub(super) fn observe(&mut self, sample: &Sample) -> Option<Calm> {
        self.stall_allowance = 0.0;
        self.stalled_since = sample.at;
        if !self.is_probing {
            let memory = (2.0 * self.latency).max(0.1) + sample.interval;
            self.throughput += (sample.cleared - self.throughput * sample.interval) / memory;
            self.start_probe_if_due(sample.at);
        }
        if self.is_unused(sample.at) {
            return Some(Calm { latency: self.calm_latency, rate: self.throughput });
        }
        if !self.has_finished_round {
            // These responses belong to requests from before the limit.
            self.expected_throughput = self.expected_throughput.max(self.throughput);
        }
        let latency = self.round.add(sample)?;
        self.round = Round::starting_at(sample.at);
        if self.is_probing {
            self.finish_probe(latency);
            return None;
        }
        self.finish_round(latency)
    }

    fn window(&self) -> f64 {
        if self.is_probing {
            (self.throughput * self.calm_latency / 2.0).max(1.0)
        } else {
            1.0 + self.throughput * self.target_latency()
        }
    }

    fn target_latency(&self) -> f64 {
        TARGET_FACTOR * self.calm_latency + LATENCY_SLACK
    }

    fn start_probe_if_due(&mut self, now: f64) {
        if now < self.next_probe_at {
            return;
        }
        self.next_probe_at = probe_after(now, self.calm_latency);
        if now - self.limit_reached_at < self.latency.max(1.0) {
            self.is_probing = true;
            self.round = Round::starting_at(now);
        }
    }

    fn finish_probe(&mut self, latency: f64) {
        // A much lower latency may still include queuing, so the probe continues with fewer slots.
        self.is_probing = latency < 0.75 * self.calm_latency && self.max_backlog() > 1;
        // A higher latency counts only in part, because another node may not have been probing.
        let max_latency =
            f64::midpoint(latency, self.calm_latency).min(2.0 * self.target_latency());
        self.calm_latency = latency.min(max_latency);
    }

    fn finish_round(&mut self, latency: f64) -> Option<Calm> {
        let is_steady = self.has_finished_round && (0.75..1.33).contains(&(latency / self.latency));
        self.has_finished_round = true;
        self.latency = latency;
        self.peak_latency = self.peak_latency.max(latency);
        if latency < self.calm_latency {
            self.calm_latency += (latency - self.calm_latency) / 4.0;
        }
        let has_effect = latency <= self.target_latency() || latency < 0.6 * self.peak_latency;
        if has_effect {
            self.expected_throughput = f64::midpoint(self.expected_throughput, self.throughput);
            self.peak_latency = latency;
            if self.next_probe_at < self.calm_valid_until {
                self.next_probe_at = probe_after(self.calm_valid_until, self.calm_latency);
            }
            return None;
        }
        // If a much smaller window only costs throughput, load does not cause the latency.
        let missing_slots = (self.expected_throughput - self.throughput) * latency;
        let is_useless = is_steady && missing_slots >= 4.0 + 2.0 * self.window();
        is_useless.then_some(Calm { latency, rate: self.expected_throughput })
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
