//! Decides when an idle HTTP/1 connection is parked, which frees its task and its timer.
//!
//! A connection is parked as soon as it waits for another request, so that a burst of clients leaves
//! no unused memory behind. A busy connection is parked only once per tick.

use std::task::Context;
use std::time::Instant;

use crate::worker::registry::{ConnectionRegistry, Tick};

/// The parking history of one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parking {
    parked_at: Tick,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The first request is usually about to arrive.
    New,
    /// No request has arrived since the connection was parked.
    Idle,
    /// The connection has served a request since it was accepted or parked.
    Used,
    /// Like `Used`, with an alarm set for the tick after `parked_at`.
    Busy,
}

impl Parking {
    pub(super) const NEW: Parking = Parking { parked_at: Tick::NEVER, state: State::New };

    /// Whether the connection has yet to receive its first request.
    pub(super) fn is_new(self) -> bool {
        self.state == State::New
    }

    /// Whether the connection was parked during its current wait for a request.
    pub(super) fn is_resumed(self) -> bool {
        self.state == State::Idle
    }

    pub(super) fn record_request(&mut self) {
        if self.state != State::Busy {
            self.state = State::Used;
        }
    }

    /// Returns whether to park the idle connection in `slot` now. If so, an alarm wakes it before its
    /// `deadline`. If it is too early, the connection is woken to try again.
    #[inline]
    pub(super) fn try_park(
        &mut self,
        cx: &Context<'_>,
        registry: &ConnectionRegistry,
        slot: u32,
        deadline: Instant,
    ) -> bool {
        let tick = registry.current_tick();
        // A new connection is about to send its request, and other connections are parked at most
        // once per tick.
        match self.state {
            State::New => return false,
            State::Busy if tick == self.parked_at => return false,
            State::Used if tick == self.parked_at => {
                self.state = State::Busy;
                registry.set_alarm(slot, tick.next());
                return false;
            }
            State::Idle | State::Used | State::Busy => {}
        }
        let Some(alarm) = registry.tick_before(deadline) else { return false };
        if registry.is_report_requested() {
            // Parking completes the future, which a survey would mistake for a closed connection.
            cx.waker().wake_by_ref();
            return false;
        }
        registry.set_alarm(slot, alarm);
        *self = Parking { parked_at: tick, state: State::Idle };
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn busy_connection_is_parked_once_per_tick_and_not_near_its_deadline() {
        let registry = Arc::new(ConnectionRegistry::default());
        let handle = registry.register_socket([10, 0, 0, 1].into(), -1);
        let (cx, start) = (Context::from_waker(Waker::noop()), time::now());
        let deadline = start + 60 * Tick::INTERVAL;
        let try_park =
            |parking: &mut Parking| parking.try_park(&cx, &registry, handle.index(), deadline);
        let mut parking = Parking::NEW;
        assert!(!try_park(&mut parking), "no request has arrived");
        parking.record_request();
        for tick in 1..4 {
            assert!(try_park(&mut parking));
            assert!(try_park(&mut parking), "a wakeup without a request must park it again");
            for _ in 0..3 {
                parking.record_request();
                assert!(!try_park(&mut parking));
            }
            registry.fire_alarms(start + tick * Tick::INTERVAL);
        }
        registry.fire_alarms(deadline - Tick::INTERVAL);
        assert!(!try_park(&mut parking), "no tick is left before the deadline");
    }
}
