//! A backend's adaptive concurrency limit, shared by all workers.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::gradient::{Gradient, RequestCounts};
use super::window::Ending;

/// A concurrency limit that adapts to a backend's latency. Reading it is one atomic load, and
/// recording a completed request takes a short lock.
#[derive(Debug)]
pub struct AdaptiveCap {
    max: u32,
    limit: AtomicU32,
    started: AtomicU64,
    gradient: Mutex<Gradient>,
}

impl AdaptiveCap {
    /// Creates a limit that never exceeds `max`. Nodes that pass the same `phase` at the same time
    /// probe the backend together.
    pub fn new(max: u32, now: Instant, phase: Duration) -> Self {
        let gradient = Gradient::new(max, now, phase);
        let limit = AtomicU32::new(gradient.limit());
        AdaptiveCap { max, limit, started: AtomicU64::new(0), gradient: Mutex::new(gradient) }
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
        self.started.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a response has started or a request has ended without one. `in_flight` and
    /// `remote_in_flight` are the in-flight requests of this node and of other nodes. Returns
    /// whether the limit increased.
    pub fn end(&self, now: Instant, ending: Ending, in_flight: u32, remote_in_flight: u32) -> bool {
        let load = RequestCounts {
            started: self.started.load(Ordering::Relaxed),
            in_flight,
            remote_in_flight,
        };
        let mut gradient = self.gradient.lock();
        gradient.record_completion(now, ending, load) && self.publish(&gradient)
    }

    /// Call this when a request finds the limit reached. If no response has arrived for a long
    /// time, the in-flight requests may all be long polls, so the limit is raised. Returns whether
    /// it was.
    pub fn has_room_after_all(&self, now: Instant) -> bool {
        let mut gradient = self.gradient.lock();
        gradient.raise_limit_if_stalled(now) && self.publish(&gradient)
    }

    /// Copies the limit from `gradient` to the atomic that workers read. Returns whether it rose.
    fn publish(&self, gradient: &Gradient) -> bool {
        let limit = gradient.limit();
        self.limit.swap(limit, Ordering::Relaxed) < limit
    }
}
