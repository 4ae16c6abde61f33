//! Saves short TCP sessions their timers.
//!
//! A new session is woken at the worker's next tick. It starts its longer timers only then, with
//! their original deadlines, and most short sessions have ended by that time.

use std::time::Duration;

use super::SessionRecord;
use crate::worker::registry::Tick;

/// The shortest timer that can be started at the next tick, even if that tick is somewhat late.
const MIN_POSTPONED_DELAY: Duration = Tick::INTERVAL.saturating_mul(2);

impl SessionRecord {
    /// Wakes the session at the next tick. It must be registered, and must set no other alarm.
    pub(crate) fn set_first_alarm(&mut self) {
        let registry = &self.listener.worker.registry;
        self.first_alarm = registry.current_tick().next();
        registry.set_alarm(self.registry_index, self.first_alarm);
    }

    /// Whether the session will be woken before a timer of `delay` expires.
    #[inline]
    pub(crate) fn has_alarm_within(&self, delay: Duration) -> bool {
        delay >= MIN_POSTPONED_DELAY
            && self.listener.worker.registry.current_tick() < self.first_alarm
    }
}
