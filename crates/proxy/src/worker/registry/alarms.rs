//! Coarse wakeups for sessions that have no timer.
//!
//! An alarm takes 4 bytes, where a Tokio timer takes more than 100. The worker checks the alarms once
//! per tick. It wakes a session shortly before its deadline, and the session then starts a timer.

use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::{Duration, Instant};

use super::{ConnectionRegistry, MAX_SCAN_SLOTS, Slots};

/// The time of an alarm, in whole seconds since the registry was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(u32);

impl Tick {
    /// The interval between calls to [`ConnectionRegistry::fire_alarms`].
    pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
    /// No tick is earlier.
    pub(crate) const PAST: Tick = Tick(0);
    pub(crate) const NEVER: Tick = Tick(u32::MAX);

    pub(crate) fn next(self) -> Tick {
        Tick(self.0.saturating_add(1))
    }
}

impl ConnectionRegistry {
    /// The most recent tick.
    pub(crate) fn current_tick(&self) -> Tick {
        Tick(self.tick.load(Relaxed))
    }

    /// The last tick that is certain to occur before `deadline`, or `None` if it has passed.
    pub(crate) fn tick_before(&self, deadline: Instant) -> Option<Tick> {
        // A tick can occur at any time within its second.
        let tick = Tick(self.tick_at(deadline).0.saturating_sub(1));
        (tick > self.current_tick()).then_some(tick)
    }

    /// Wakes the session in `slot` once, at `tick`. This replaces its previous alarm.
    pub(crate) fn set_alarm(&self, slot: u32, tick: Tick) {
        self.slots.lock().alarms[slot as usize] = tick;
    }

    /// Advances the tick to `now`, and wakes the sessions whose alarms are due.
    pub(crate) fn fire_alarms(&self, now: Instant) {
        let tick = self.tick_at(now);
        self.tick.store(tick.0, Relaxed);
        let count = self.slots.lock().alarms.len();
        let mut wakers = Vec::new();
        for start in (0..count).step_by(MAX_SCAN_SLOTS) {
            let batch = start..count.min(start + MAX_SCAN_SLOTS);
            let mut slots = self.slots.lock();
            let Slots { alarms, sessions, .. } = &mut *slots;
            for (alarm, session) in alarms[batch.clone()].iter_mut().zip(&sessions[batch]) {
                if *alarm <= tick {
                    *alarm = Tick::NEVER;
                    wakers.extend(session.waker.clone());
                }
            }
            drop(slots);
            wakers.drain(..).for_each(Waker::wake);
        }
    }

    fn tick_at(&self, time: Instant) -> Tick {
        let seconds = time.saturating_duration_since(self.created_at).as_secs();
        u32::try_from(seconds).map_or(Tick::NEVER, Tick)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Wake};

    use super::super::ConnectionHandle;
    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn register(registry: &Arc<ConnectionRegistry>, wakes: &Arc<WakeCount>) -> ConnectionHandle {
        let mut handle = registry.register([10, 0, 0, 1].into());
        handle.store_waker(&Context::from_waker(&Arc::clone(wakes).into()));
        handle
    }

    #[test]
    fn alarm_fires_once_within_two_ticks_before_the_deadline() {
        for (first_tick_ms, deadline_ms) in [(0, 5000), (0, 5999), (999, 5000), (999, 5999)] {
            let (registry, wakes) = (Arc::<ConnectionRegistry>::default(), Arc::default());
            let at = |ms| registry.created_at + Duration::from_millis(ms);
            let handle = register(&registry, &wakes);
            registry.set_alarm(handle.index(), registry.tick_before(at(deadline_ms)).unwrap());
            let mut fired_at = Vec::new();
            for ms in (first_tick_ms..10_000).step_by(1000) {
                registry.fire_alarms(at(ms));
                if wakes.0.swap(0, Relaxed) > 0 {
                    assert_eq!(registry.tick_before(at(deadline_ms)), None);
                    fired_at.push(ms);
                }
            }
            assert_eq!(fired_at, [4000 + first_tick_ms]);
        }
    }

    #[test]
    fn late_tick_fires_all_missed_alarms_except_those_of_closed_sessions() {
        let (registry, wakes) = (Arc::<ConnectionRegistry>::default(), Arc::default());
        let mut handles: Vec<_> =
            (0..MAX_SCAN_SLOTS + 2).map(|_| register(&registry, &wakes)).collect();
        handles.iter().for_each(|handle| registry.set_alarm(handle.index(), Tick(3)));
        handles.swap_remove(0);
        let _reuses_slot = register(&registry, &wakes);
        registry.fire_alarms(registry.created_at + Duration::from_secs(60));
        assert_eq!(wakes.0.load(Relaxed), handles.len());
    }
}
