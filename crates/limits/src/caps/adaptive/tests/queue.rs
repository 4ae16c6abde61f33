//! One priority of a fair queue, in which every request has a client of its own.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::scenario::Request;
use crate::caps::lifo_switch::{LifoSwitch, Loss};

const TIMEOUT: f64 = 2.0;
/// An empty queue forgets its losses after this time.
const FORGET_AFTER: f64 = 1.0;

pub(super) struct Queue {
    origin: Instant,
    requests: VecDeque<Request>,
    switch: LifoSwitch,
    last_wait_at: f64,
}

impl Queue {
    pub(super) fn new(origin: Instant) -> Self {
        Queue {
            origin,
            requests: VecDeque::new(),
            switch: LifoSwitch::default(),
            last_wait_at: 0.0,
        }
    }

    pub(super) fn push(&mut self, request: Request, now: f64) {
        if self.requests.is_empty() && now > self.last_wait_at + FORGET_AFTER {
            self.switch = LifoSwitch::default();
        }
        self.requests.push_back(request);
    }

    /// Sheds the requests that have timed out, and returns whether any remain.
    pub(super) fn has_waiters(&mut self, now: f64) -> bool {
        while self.requests.front().is_some_and(|first| now > first.arrived_at + TIMEOUT) {
            self.requests.pop_front();
            self.switch.record_lost(
                self.instant(now),
                Duration::from_secs_f64(TIMEOUT),
                Loss::Shed,
            );
            self.last_wait_at = now;
        }
        !self.requests.is_empty()
    }

    /// Removes the next request, and returns it unless its client has left.
    pub(super) fn pop(&mut self, now: f64) -> Option<Request> {
        let request = if self.switch.is_lifo() {
            self.requests.pop_back()?
        } else {
            self.requests.pop_front()?
        };
        if now >= request.leaves_at {
            return None;
        }
        if now > request.arrived_at {
            let waited = Duration::from_secs_f64(now - request.arrived_at);
            self.switch.record_served(self.instant(now), waited);
            self.last_wait_at = now;
        }
        Some(request)
    }

    /// Counts a request whose client has left, if it spent most of its time in the queue.
    pub(super) fn record_abandoned(&mut self, request: &Request, sent_at: Instant) {
        let (arrived_at, now) = (self.instant(request.arrived_at), self.instant(request.leaves_at));
        if sent_at - arrived_at > now - sent_at {
            self.switch.record_lost(now, now - arrived_at, Loss::Wasted);
        }
    }

    fn instant(&self, at: f64) -> Instant {
        self.origin + Duration::from_secs_f64(at)
    }
}
