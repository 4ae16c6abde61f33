//! A backend's adaptive concurrency limit, shared by all workers.
//!
//! ```text
//!   requests ─▶ Backlog ─ samples ─▶ Detector (no limit) ── the backend queues ──▶ Controller
//!                                        ▲                                            │
//!                                        └──── the limit is unused or useless ────────┘
//! ```
//!
//! The limit bounds only the requests that may be queued at the backend. Long polls, streams and
//! tunnels are added to it, so they never displace other requests. Latencies are in seconds.

mod backlog;
mod controller;
mod detector;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::backlog::{Backlog, Sample};
use self::controller::{Controller, Measurements};
use self::detector::Detector;

/// Additional latency that never counts as queuing, because networks and schedulers cause as much.
const LATENCY_SLACK: f64 = 0.02;

/// A concurrency limit that adapts to a backend's latency. Reading it is one atomic load, and
/// recording a request takes a short lock.
#[derive(Debug)]
pub struct AdaptiveCap {
    max: u32,
    limit: AtomicU32,
    state: Mutex<State>,
}

/// A latency sample, taken when a response starts or a request ends without one.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// The time since the request was sent.
    pub took: Duration,
    /// How `took` relates to the backend's latency.
    pub tells: Tells,
}

/// How a measured time relates to the backend's latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tells {
    /// The backend responded, so the time is its latency.
    Latency,
    /// The request was cancelled or timed out, so the time is a lower bound.
    AtLeast,
    /// The request failed, so the time carries no information.
    Nothing,
}

/// The state from which another process continues a limit. Other versions read the serialized form.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LearnedLimit {
    measurements: Measurements,
    /// The requests outside the backlog. They still hold slots after an upgrade, so the limit must
    /// include them from the start.
    in_service: u32,
}

#[derive(Debug)]
struct State {
    backlog: Backlog,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    Unlimited(Detector),
    Limited(Controller),
}

impl AdaptiveCap {
    /// Creates a limit that stays at `max` until the backend is overloaded. Nodes that pass the same
    /// `phase` at the same time probe the backend together.
    pub fn new(max: u32, now: Instant, phase: Duration) -> Self {
        let mode = Mode::Unlimited(Detector::default());
        let state = Mutex::new(State { backlog: Backlog::new(now, phase), mode });
        AdaptiveCap { max, limit: AtomicU32::new(max), state }
    }

    /// Starts with the limit of `peer`, if it has one. A backend that joins an overloaded pool has no
    /// calm period to learn from, and would receive all of the excess.
    #[doc(hidden)]
    pub fn start_like(&self, peer: &AdaptiveCap, now: Instant) {
        let measurements = match &peer.state.lock().mode {
            Mode::Limited(controller) => controller.measurements(),
            Mode::Unlimited(_) => return,
        };
        self.resume(LearnedLimit { measurements, in_service: 0 }, now);
    }

    /// Returns the limit if the backend is overloaded at `now`. Only a response lifts a limit, so an
    /// idle backend can still have one, which does not count.
    #[doc(hidden)]
    pub fn learned_limit(&self, now: Instant) -> Option<LearnedLimit> {
        let State { backlog, mode } = &*self.state.lock();
        match mode {
            Mode::Limited(controller) if !controller.is_unused(backlog.clock(now)) => {
                let measurements = controller.measurements();
                Some(LearnedLimit { measurements, in_service: backlog.in_service() })
            }
            _ => None,
        }
    }

    /// Starts with a limit that the previous process has learned.
    #[doc(hidden)]
    pub fn resume(&self, learned: LearnedLimit, now: Instant) {
        let mut state = self.state.lock();
        let clock = state.backlog.clock(now);
        state.mode = Mode::Limited(Controller::resume(learned.measurements, clock));
        state.backlog.inherit_in_service(learned.in_service);
        self.publish(&state);
    }

    /// Returns the configured maximum.
    pub fn most(&self) -> u32 {
        self.max
    }

    /// Returns the current concurrency limit.
    pub fn limit(&self) -> u32 {
        self.limit.load(Ordering::Relaxed)
    }

    /// Records that a request has been sent completely. Follow it with [`AdaptiveCap::end`].
    pub fn begin(&self) {
        let backlog = &mut self.state.lock().backlog;
        backlog.begin(backlog.last_end_at());
    }

    /// Like [`AdaptiveCap::begin`], with the exact time from which [`Ending::took`] will count.
    #[doc(hidden)]
    pub fn begin_at(&self, sent_at: Instant) {
        self.state.lock().backlog.begin(sent_at);
    }

    /// Records that a response has started or a request has ended without one. `in_flight` counts
    /// this node's requests, including this one. The requests of other nodes are ignored, because
    /// the latency already reflects them. Returns whether the limit increased.
    pub fn end(
        &self,
        now: Instant,
        ending: Ending,
        in_flight: u32,
        _remote_in_flight: u32,
    ) -> bool {
        let mut state = self.state.lock();
        if let Some(sample) = state.backlog.end(now, ending, in_flight) {
            state.mode.observe(&sample);
        }
        self.publish(&state)
    }

    /// Call this when a request finds the limit reached. If no response has arrived for a long
    /// time, the in-flight requests may all be long polls, so the limit is raised. Returns whether
    /// it was.
    pub fn has_room_after_all(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let clock = state.backlog.clock(now);
        if let Mode::Limited(controller) = &mut state.mode {
            controller.record_limit_reached(clock);
        }
        self.publish(&state)
    }

    /// Updates the atomic that workers read. Returns whether the limit rose.
    fn publish(&self, state: &State) -> bool {
        let limit = match &state.mode {
            Mode::Unlimited(_) => self.max,
            Mode::Limited(controller) => {
                controller.max_backlog().saturating_add(state.backlog.in_service()).min(self.max)
            }
        };
        limit != self.limit() && self.limit.swap(limit, Ordering::Relaxed) < limit
    }
}

impl Mode {
    fn observe(&mut self, sample: &Sample) {
        match self {
            Mode::Unlimited(detector) => {
                if let Some(overload) = detector.observe(sample) {
                    *self = Mode::Limited(Controller::new(&overload, sample.at, sample.latency));
                }
            }
            Mode::Limited(controller) => {
                if let Some(calm) = controller.observe(sample) {
                    *self = Mode::Unlimited(Detector::resume(calm, sample));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
