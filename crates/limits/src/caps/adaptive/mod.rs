//! A backend's adaptive concurrency limit, shared by all workers.
//!
//! ```text
//!   requests ─▶ Backlog ─┬▶ Ramp ─────── the latency rises with the backlog ─────┬▶ Controller
//!                        ├▶ Contention ─ the latency rises with the concurrency ─┤  (until unused)
//!                        └▶ Losses ───── requests in the backlog are lost ───────┘
//! ```
//!
//! The limit bounds only the requests that may be queued at the backend. Long polls, streams and
//! tunnels are added to it, so they never displace other requests. Latencies are in seconds.

mod backlog;
mod contention;
mod controller;
mod losses;
mod low_priority;
mod ramp;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::backlog::{Backlog, Departure, Sample};
use self::contention::Contention;
use self::controller::{Controller, Measurements};
use self::losses::Losses;
pub use self::low_priority::LowPriorityCap;
use self::ramp::Ramp;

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
    ramp: Ramp,
    contention: Contention,
    losses: Losses,
    /// Set while the limit applies.
    controller: Option<Controller>,
}

impl AdaptiveCap {
    /// Creates a limit that stays at `max` until the backend is overloaded. Nodes that pass the same
    /// `phase` at the same time probe the backend together.
    pub fn new(max: u32, now: Instant, phase: Duration) -> Self {
        let state = Mutex::new(State {
            backlog: Backlog::new(now, phase),
            ramp: Ramp::default(),
            contention: Contention::default(),
            losses: Losses::default(),
            controller: None,
        });
        AdaptiveCap { max, limit: AtomicU32::new(max), state }
    }

    /// Starts with the limit of `peer`, if it has one. A backend that joins an overloaded pool has no
    /// calm period to learn from, and would receive all of the excess.
    pub fn start_like(&self, peer: &AdaptiveCap, now: Instant) {
        let measurements = peer.state.lock().controller.as_ref().map(Controller::measurements);
        if let Some(measurements) = measurements {
            self.resume(LearnedLimit { measurements, in_service: 0 }, now);
        }
    }

    /// Returns the limit if the backend is overloaded at `now`. Only a response lifts a limit, so an
    /// idle backend can still have one, which does not count.
    pub fn learned_limit(&self, now: Instant) -> Option<LearnedLimit> {
        let State { backlog, controller, .. } = &*self.state.lock();
        match controller {
            Some(controller) if !controller.is_unused(backlog.clock(now)) => {
                let measurements = controller.measurements();
                Some(LearnedLimit { measurements, in_service: backlog.in_service() })
            }
            _ => None,
        }
    }

    /// Starts with a limit that the previous process has learned.
    pub fn resume(&self, learned: LearnedLimit, now: Instant) {
        let mut state = self.state.lock();
        let clock = state.backlog.clock(now);
        state.controller = Some(Controller::resume(learned.measurements, clock));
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
        let mut state = self.state.lock();
        let sent_at = state.backlog.last_end_at();
        state.begin(sent_at);
    }

    /// Like [`AdaptiveCap::begin`], with the exact time from which [`Ending::took`] will count.
    pub fn begin_at(&self, sent_at: Instant) {
        self.state.lock().begin(sent_at);
    }

    /// Records that the client of a request has left, although the backend may still respond.
    /// [`AdaptiveCap::end`] must still follow.
    pub fn record_abandoned(&self, now: Instant, sent_at: Instant) {
        let mut state = self.state.lock();
        state.record_loss(now, sent_at);
        self.publish(&state);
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
        state.end(now, ending);
        state.backlog.reconcile(in_flight.saturating_sub(1));
        self.publish(&state)
    }

    /// Call this when a request finds the limit reached. If no response has arrived for a long
    /// time, the in-flight requests may all be long polls, so the limit is raised. Returns whether
    /// it was.
    pub fn has_room_after_all(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let clock = state.backlog.clock(now);
        if let Some(controller) = &mut state.controller {
            controller.record_limit_reached(clock);
        }
        self.publish(&state)
    }

    /// Updates the atomic that workers read. Returns whether the limit rose.
    fn publish(&self, state: &State) -> bool {
        let limit = match &state.controller {
            None => self.max,
            Some(controller) => {
                controller.max_backlog().saturating_add(state.backlog.in_service()).min(self.max)
            }
        };
        limit != self.limit() && self.limit.swap(limit, Ordering::Relaxed) < limit
    }
}

impl State {
    fn begin(&mut self, sent_at: Instant) {
        let ahead = self.backlog.begin(sent_at);
        self.ramp.begin(sent_at, ahead);
    }

    fn end(&mut self, now: Instant, Ending { took, tells: sample_kind }: Ending) {
        let sent_at = now.checked_sub(took).unwrap_or(now);
        let latency = took.as_secs_f64();
        if sample_kind == Tells::AtLeast {
            self.record_loss(now, sent_at);
        }
        match self.backlog.end(now, sent_at, latency, sample_kind) {
            Departure::Sampled(sample) => return self.observe(&sample, now),
            Departure::Bypassed => self.losses.record_timely_response(),
            Departure::Failed => {
                if let Some(controller) = &mut self.controller {
                    controller.record_failure();
                }
            }
            Departure::Overtaken => {}
        }
        self.ramp.end(sent_at, latency);
    }

    fn observe(&mut self, sample: &Sample, now: Instant) {
        self.ramp.end(sample.sent_at, sample.latency);
        self.losses.observe(sample);
        match &mut self.controller {
            Some(controller) if controller.is_unused(sample.at) => self.controller = None,
            Some(controller) => controller.observe(sample),
            None => {
                let queuing = self.ramp.observe(sample, now);
                if let Some(overload) = queuing.or(self.contention.observe(sample)) {
                    self.controller = Some(Controller::new(overload, sample.at));
                }
            }
        }
    }

    /// Starts a limit if too many requests are lost, or starts again if that happens under a limit.
    #[cold]
    fn record_loss(&mut self, now: Instant, sent_at: Instant) {
        if self.backlog.is_overtaken(sent_at) {
            return self.losses.record_overtaken((now - sent_at).as_secs_f64());
        }
        let Some(loss) = self.backlog.mark_lost(now, sent_at) else { return };
        let clock = self.backlog.clock(now);
        let calm_latency = match &self.controller {
            Some(controller) if !controller.was_settled_at(clock - loss.waited) => return,
            Some(controller) => Some(controller.calm_latency()),
            None => self.ramp.idle_latency(),
        };
        if let Some(overload) = self.losses.record(loss, calm_latency, self.controller.is_some()) {
            self.controller = Some(Controller::new(overload, clock));
        }
    }
}

#[cfg(test)]
mod tests;
