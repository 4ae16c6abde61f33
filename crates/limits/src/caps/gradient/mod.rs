//! An adaptive concurrency limit. It decreases when load raises latency, and increases otherwise.
//!
//! ```text
//! requests in a window → median latency and concurrency
//!     acceptable:  add the square root of the limit, or double it under light load
//!     too high:    reduce the limit in proportion to the excess, by at most half
//! ```
//!
//! This is the gradient algorithm of Netflix's concurrency-limits and Envoy's adaptive concurrency
//! filter, with a different estimate of the baseline (no-load) latency. Envoy periodically drops
//! the limit to three and rejects the rest, and Netflix's moving average drifts upward under
//! sustained load. Here the baseline comes from three sources:
//!
//! - The latency under very light load, and otherwise the lowest latency observed.
//! - A brief probe at one third of the limit, run periodically while the limit is rejecting
//!   requests, and sooner if the last probe found a much lower latency. Half would not be enough:
//!   if latency is proportional to load, the result would be exactly at the tolerance, and an
//!   excessive limit would never come down.
//! - If latency is far too high, a brief probe at one quarter of the limit, extrapolated linearly
//!   to zero load. If most of the latency remains, the backend itself has become slower and a lower
//!   limit would not help. Otherwise, the line gives the acceptable concurrency.
//!
//! Nodes probe at the same time, because one node alone has little effect on the load.
//!
//! A window's median covers the requests that *started* in it. Using those that finished in it
//! would omit the slow ones. Each window starts at the previous adjustment, so it measures that
//! adjustment's effect. Requests that take much longer than the median (long polls, streams, slow
//! uploads) do not count against the limit.

use std::time::{Duration, Instant};

use super::window::{Ending, Tells, Window};

/// The minimum limit. This many concurrent requests count as no load.
const MIN_LIMIT: f64 = 4.0;
/// The initial limit.
const INITIAL_LIMIT: u32 = 20;
/// The acceptable latency, as a multiple of the baseline.
const TOLERANCE: f64 = 2.0;
/// Additional acceptable latency in microseconds, for the network and this node.
const SLACK_MICROS: f64 = 1000.0;
/// The length of a round. Probes are scheduled in rounds.
const ROUND_DURATION: Duration = Duration::from_millis(500);
/// After a probe finds a lower latency, the next one waits for a round that is a multiple of this.
const SHORT_PROBE_INTERVAL: u64 = 4;
/// The same interval after a probe that found no lower latency.
const LONG_PROBE_INTERVAL: u64 = 20;
/// After a probe finds less than this fraction of the baseline, the next one runs in the next
/// round.
const REPROBE_THRESHOLD: f64 = 0.8;
/// If more than this fraction of the latency remains at zero load, the backend itself has become
/// slower. Windows are small, so a lower fraction may be noise.
const INTRINSIC_FRACTION: f64 = 0.7;
/// If no response arrives for this long, the limit is raised, because the in-flight requests may be
/// long polls.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A request is long-running if it exceeds both this time and `LONG_RUNNING_FACTOR` times the
/// median.
const LONG_RUNNING_MIN: Duration = Duration::from_millis(200);
const LONG_RUNNING_FACTOR: f64 = 8.0;
/// This many consecutive windows with excessive latency indicate real overload.
const OVERLOAD_WINDOWS: u32 = 4;

/// The state of the algorithm for one backend. Latencies are in microseconds.
#[derive(Debug)]
pub(super) struct Gradient {
    /// The upper bound of the limit.
    max: f64,
    /// The limit for ordinary requests.
    limit: f64,
    /// The additional allowance for long-running requests.
    long_running: f64,
    /// The latency without load, or 0 if it is not known yet.
    baseline: f64,
    /// The median latency of the last window.
    latency: f64,
    window: Window,
    /// The last two checkpoints, used to count long-running requests.
    checkpoints: [Checkpoint; 2],
    /// The number of consecutive windows with excessive latency.
    slow_windows: u32,
    /// The probe in progress.
    probe: Option<Probe>,
    /// The start of round 0.
    origin: Instant,
    /// The earliest round for the next periodic probe.
    next_probe: u64,
    /// The earliest round for the next overload probe.
    next_overload_probe: u64,
    /// The time of the last timely response, or of the last increase for lack of one.
    last_response: Instant,
}

/// A backend's request counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestCounts {
    /// The total number of requests that this node has sent.
    pub(super) started: u64,
    /// This node's in-flight requests.
    pub(super) in_flight: u32,
    /// The in-flight requests of other nodes, as last reported.
    pub(super) remote_in_flight: u32,
}

/// The measurements from one window.
struct Sample {
    /// This node's in-flight requests at the end of the window, excluding long-running ones.
    active: f64,
    /// The peak number of in-flight requests.
    peak: f64,
    /// `active` plus the in-flight requests of other nodes.
    total: f64,
    /// The median latency.
    latency: f64,
    /// Whether most requests timed out, so that the latency reflects timeouts and not the backend.
    mostly_timed_out: bool,
}

/// A period with a reduced limit, and the measurements from before it.
#[derive(Clone, Copy, Debug)]
struct Probe {
    started_at: Instant,
    /// The limit to use after the probe.
    limit: f64,
    total: f64,
    latency: f64,
    /// Whether this is an overload probe, which uses a quarter of the limit instead of a third.
    is_overloaded: bool,
    /// The number of windows remaining. The window in which it equals `measured_window` is
    /// evaluated.
    windows_left: u32,
    measured_window: u32,
}

impl Probe {
    /// Returns the median latency before the probe.
    fn latency(&self) -> Duration {
        Duration::from_secs_f64(self.latency / 1e6)
    }
}

/// Request counts relative to a point in time.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    started_at: Instant,
    /// Requests started before the checkpoint.
    started: u64,
    /// Requests that started after the checkpoint and have ended.
    ended: u64,
}

impl Gradient {
    /// Creates a limit that never exceeds `max`. `phase` is the current time on a clock that all
    /// nodes share, so that they lower their limits together to measure the no-load latency.
    pub(super) fn new(max: u32, now: Instant, phase: Duration) -> Self {
        // Round numbers only need to agree modulo the longest probe interval.
        let phase =
            phase.as_nanos() % (ROUND_DURATION.as_nanos() * u128::from(LONG_PROBE_INTERVAL));
        let phase = Duration::from_nanos(phase as u64);
        Gradient {
            max: max.into(),
            limit: max.min(INITIAL_LIMIT).into(),
            long_running: 0.0,
            baseline: 0.0,
            latency: 0.0,
            window: Window::new(now, 0),
            checkpoints: [Checkpoint { started_at: now, started: 0, ended: 0 }; 2],
            slow_windows: 0,
            probe: None,
            origin: now.checked_sub(phase).unwrap_or(now),
            next_probe: 1,
            next_overload_probe: 0,
            last_response: now,
        }
    }

    /// Returns the current concurrency limit.
    pub(super) fn limit(&self) -> u32 {
        (self.limit + self.long_running).min(self.max).max(1.0) as u32
    }

    /// Records that a response has started or a request has ended without one. Once the current
    /// window's median latency is known, adjusts the limit and starts a new window. Returns
    /// whether the limit may have changed.
    pub(super) fn record_completion(
        &mut self,
        now: Instant,
        mut ending: Ending,
        counts: RequestCounts,
    ) -> bool {
        let RequestCounts { started, in_flight, remote_in_flight } = counts;
        // A request that was abandoned within the acceptable latency carries no information.
        if ending.tells == Tells::AtLeast
            && ending.took.as_secs_f64() * 1e6 < self.acceptable_latency()
        {
            ending.tells = Tells::Nothing;
        }
        if ending.took <= self.stall_timeout() {
            self.last_response = now;
        }
        let start = now.checked_sub(ending.took).unwrap_or(now);
        self.checkpoints
            .iter_mut()
            .for_each(|checkpoint| checkpoint.ended += u64::from(start >= checkpoint.started_at));
        if self.probe.is_some_and(|probe| now < probe.started_at + probe.latency())
            && in_flight > self.limit()
        {
            // Requests from before the probe are still in flight and would distort it, so restart
            // the window.
            self.window = Window::new(now, started);
            return false;
        }
        let Some(median) = self.window.record_completion(now, ending, started, in_flight) else {
            return self.cap_if_overloaded(now, in_flight);
        };
        self.latency = median;
        let (in_flight, peak) = (f64::from(in_flight), f64::from(self.window.peak_in_flight()));
        let long_running = self.count_long_running(started, in_flight);
        // When all requests are slow, do not mistake them for long polls.
        if median <= self.acceptable_latency() || long_running < self.long_running {
            self.long_running = long_running;
        }
        let long_running_threshold =
            LONG_RUNNING_MIN.max(Duration::from_secs_f64(median * LONG_RUNNING_FACTOR / 1e6));
        if now.saturating_duration_since(self.checkpoints[1].started_at) >= long_running_threshold {
            self.checkpoints =
                [self.checkpoints[1], Checkpoint { started_at: now, started, ended: 0 }];
        }
        let active = (in_flight - self.long_running).max(1.0);
        let (total, mostly_timed_out) =
            (active + f64::from(remote_in_flight), self.window.mostly_timed_out());
        self.adapt(now, &Sample { active, peak, total, latency: median, mostly_timed_out });
        self.window = Window::new(now, started);
        true
    }

    /// Returns the number of long-running requests, which are those still in flight that started
    /// before the older checkpoint. `started` is the total number of requests sent so far.
    fn count_long_running(&self, started: u64, in_flight: f64) -> f64 {
        let Checkpoint { started: started_before, ended, .. } = self.checkpoints[0];
        let recent_in_flight = started.saturating_sub(started_before).saturating_sub(ended);
        (in_flight - recent_in_flight as f64).max(0.0)
    }

    /// Returns the latency above which a response may be a long poll, and so is not representative
    /// of other requests.
    fn stall_timeout(&self) -> Duration {
        let micros = (self.baseline * LONG_RUNNING_FACTOR).max(self.latency * 2.0);
        STALL_TIMEOUT.max(Duration::from_secs_f64(micros / 1e6))
    }

    /// Called when a request finds the limit reached. Raises the limit if responses have stalled,
    /// and returns whether it did.
    pub(super) fn raise_limit_if_stalled(&mut self, now: Instant) -> bool {
        let stalled = now.saturating_duration_since(self.last_response) >= self.stall_timeout();
        if stalled && f64::from(self.limit()) < self.max {
            self.last_response = now;
            self.long_running += (f64::from(self.limit()) / 4.0).max(1.0);
            return true;
        }
        false
    }

    /// Caps the limit at the current concurrency as soon as the window is certain to show overload.
    /// Returns whether it did.
    fn cap_if_overloaded(&mut self, now: Instant, in_flight: u32) -> bool {
        let active = f64::from(in_flight) - self.long_running;
        let is_overloaded = self.baseline > 0.0
            && self.window.median_lower_bound(now) > 2.0 * self.acceptable_latency();
        let should_cap = is_overloaded && active >= MIN_LIMIT && active < self.limit;
        if should_cap {
            self.limit = active;
        }
        should_cap
    }

    /// Adjusts the limit at the end of a window: raises it if latency is acceptable, and lowers it
    /// if latency stays too high. When due, starts a probe instead, which briefly cuts the limit
    /// to a third or a quarter to measure the latency at low load.
    fn adapt(&mut self, now: Instant, sample: &Sample) {
        let round = (now.saturating_duration_since(self.origin).as_nanos()
            / ROUND_DURATION.as_nanos()) as u64;
        if let Some(probe) = self.probe.take() {
            return self.continue_probe(probe, round, sample);
        }
        self.update_baseline(sample);
        let (latency, acceptable) = (sample.latency, self.acceptable_latency());
        let is_loaded = latency > self.baseline * 1.25 + SLACK_MICROS;
        self.slow_windows = if latency > acceptable { self.slow_windows + 1 } else { 0 };
        let is_overloaded = latency > 2.0 * acceptable || self.slow_windows >= OVERLOAD_WINDOWS;
        let is_limiting = is_loaded && sample.active >= self.limit * 0.8;
        let is_due = is_overloaded && round >= self.next_overload_probe
            || is_limiting && round >= self.next_probe;
        if is_due && !sample.mostly_timed_out {
            let limit = self.limit.min(sample.peak);
            // Other nodes start slightly earlier or later, so measure only the middle of three
            // windows.
            let (windows_left, measured_window) =
                if sample.total > sample.active { (3, 2) } else { (1, 1) };
            let (total, latency) = (sample.total.max(sample.peak), sample.latency);
            self.probe = Some(Probe {
                started_at: now,
                limit,
                total,
                latency,
                is_overloaded,
                windows_left,
                measured_window,
            });
            self.limit = limit / if is_overloaded { 4.0 } else { 3.0 };
        } else if latency <= acceptable {
            let doubling_step = if is_loaded { 0.0 } else { self.limit };
            self.limit += self.limit.sqrt().max(doubling_step);
        } else if self.slow_windows == 1 {
            // A single slow window may be noise.
            self.limit = self.limit.min(2.0 * sample.peak);
        } else {
            self.limit = self.limit.min(sample.peak) * (acceptable / latency).max(0.5);
        }
        self.limit = self.limit.clamp(MIN_LIMIT.min(self.max), self.max);
    }

    /// Handles the end of a window during a probe, which is a brief period with a reduced limit.
    /// Evaluates the measured window, and applies the resulting limit after the last window.
    fn continue_probe(&mut self, mut probe: Probe, round: u64, sample: &Sample) {
        if probe.windows_left == probe.measured_window && !sample.mostly_timed_out {
            self.evaluate_probe(&mut probe, round, sample);
        }
        probe.windows_left -= 1;
        match probe.windows_left {
            0 => self.limit = probe.limit.clamp(MIN_LIMIT.min(self.max), self.max),
            _ => self.probe = Some(probe),
        }
    }

    /// Updates the no-load latency estimate (`baseline`) from a window with a reduced limit.
    /// Stores the limit to use afterwards in `probe`, and schedules the next probe.
    fn evaluate_probe(
        &mut self,
        probe: &mut Probe,
        round: u64,
        &Sample { total, latency, .. }: &Sample,
    ) {
        self.slow_windows = 0;
        self.next_overload_probe = round + 1;
        if !probe.is_overloaded {
            let interval = match latency / self.baseline {
                ..REPROBE_THRESHOLD => 1,
                ..1.0 => SHORT_PROBE_INTERVAL,
                _ => LONG_PROBE_INTERVAL,
            };
            self.next_probe = (round / interval + 1) * interval;
            self.baseline = self.baseline.min(latency);
            probe.limit *= (self.acceptable_latency() / probe.latency).clamp(0.5, 1.0);
        } else if total > probe.total / 2.0 {
            // The total load barely fell, because other nodes did not reduce theirs.
            probe.limit /= 2.0;
        } else {
            // Extrapolate linearly through both measurements to find the latency at zero load.
            let slope = (probe.latency - latency).max(0.0) / (probe.total - total);
            let zero_load_latency = latency - slope * total;
            self.baseline = self.baseline.min(latency);
            if zero_load_latency > latency * INTRINSIC_FRACTION {
                self.baseline = self.baseline.max(zero_load_latency);
                self.next_probe = round + 1;
            }
            let acceptable_concurrency =
                total + (self.acceptable_latency() - latency) / slope.max(1e-6);
            probe.limit *= (acceptable_concurrency / probe.total).clamp(0.0, 1.0);
        }
    }

    /// Moves the estimate of the no-load latency toward a window's median, if the backend was
    /// almost idle or the median is lower than the estimate.
    fn update_baseline(&mut self, &Sample { total, latency, mostly_timed_out, .. }: &Sample) {
        if mostly_timed_out {
            return;
        }
        if self.baseline == 0.0 {
            self.baseline = latency;
        } else if total <= MIN_LIMIT {
            self.baseline += (latency - self.baseline) / 4.0;
        } else if latency < self.baseline {
            self.baseline += (latency - self.baseline) / 8.0;
        }
    }

    /// The highest median latency, in microseconds, at which the limit still grows.
    fn acceptable_latency(&self) -> f64 {
        self.baseline * TOLERANCE + SLACK_MICROS
    }
}

#[cfg(test)]
mod tests;
