//! A sliding-window counter backed by a ring of equal time slots.

/// Counts the events in the last `SLOTS` slots.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlidingCounter<const SLOTS: usize> {
    counts: [u32; SLOTS],
    /// The absolute number of the newest slot.
    newest: u32,
}

impl<const SLOTS: usize> SlidingCounter<SLOTS> {
    pub(super) fn new() -> Self {
        SlidingCounter { counts: [0; SLOTS], newest: 0 }
    }

    /// Adds `events` to slot `now`. Events for an earlier slot go into the newest one, because
    /// threads read the clock shortly before they take the lock.
    pub(super) fn add(&mut self, now: u32, events: u32) {
        if now > self.newest {
            let elapsed_slots = (now - self.newest).min(SLOTS as u32);
            // Clear the slots that have elapsed, which after a long pause is all of them.
            (now - elapsed_slots + 1..=now).for_each(|slot| self.counts[slot as usize % SLOTS] = 0);
            self.newest = now;
        }
        let index = self.index(self.newest);
        self.counts[index] = self.counts[index].saturating_add(events);
    }

    /// Returns the number of events in the `SLOTS` slots that end with `now`.
    pub(super) fn sum(&self, now: u32) -> u64 {
        let oldest = now.max(self.newest).saturating_sub(SLOTS as u32 - 1);
        (oldest..=self.newest).map(|slot| u64::from(self.counts[self.index(slot)])).sum()
    }

    fn index(&self, slot: u32) -> usize {
        slot as usize % SLOTS
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sum_matches_a_list_of_all_events(
            steps in proptest::collection::vec(0_u32..7, 0..60),
            later in 0_u32..9,
        ) {
            let (mut recent, mut event_slots, mut now) = (SlidingCounter::<5>::new(), Vec::new(), 0);
            for step in steps {
                now += step;
                recent.add(now, 1);
                event_slots.push(now);
                prop_assert_eq!(recent.sum(now), count_in_window(&event_slots, now));
            }
            prop_assert_eq!(recent.sum(now + later), count_in_window(&event_slots, now + later));
        }
    }

    fn count_in_window(event_slots: &[u32], now: u32) -> u64 {
        event_slots.iter().filter(|at| **at + 5 > now).count() as u64
    }

    #[test]
    fn late_event_counts_in_newest_slot() {
        let mut recent = SlidingCounter::<5>::new();
        recent.add(9, 1);
        recent.add(8, 1);
        assert_eq!((recent.sum(9), recent.sum(13), recent.sum(14)), (2, 2, 0));
    }
}
