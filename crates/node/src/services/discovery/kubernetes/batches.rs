//! Decides when a watch publishes its changes.
//!
//! Publishing a list takes time in proportion to its size, so a pause follows each publication. The
//! changes that arrive during the pause are published together.

use std::time::{Duration, Instant};

/// The pause after a single change. With 5,000 endpoints, the next change applies within 100 ms.
const PAUSE_PER_ENDPOINT: Duration = Duration::from_micros(16);
/// Several changes in one batch indicate a rollout, and multiply the pause by up to this factor.
const MAX_PAUSE_FACTOR: u32 = 4;
/// A rollout does not extend the pause beyond this time.
const MAX_EXTENDED_PAUSE: Duration = Duration::from_millis(320);

/// The unpublished changes of one watch.
pub(super) struct Batch {
    changes: u32,
    due_at: Instant,
}

impl Batch {
    pub(super) fn new(now: Instant) -> Self {
        Batch { changes: 0, due_at: now }
    }

    pub(super) fn add_change(&mut self) {
        self.changes += 1;
    }

    pub(super) fn has_changes(&self) -> bool {
        self.changes > 0
    }

    pub(super) fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Returns whether to publish now. If so, it starts the next batch.
    pub(super) fn take_if_due(&mut self, endpoint_count: usize, now: Instant) -> bool {
        if !self.has_changes() || now < self.due_at {
            return false;
        }
        let pause = PAUSE_PER_ENDPOINT * endpoint_count as u32;
        let extended_pause = MAX_EXTENDED_PAUSE.min(pause * self.changes.min(MAX_PAUSE_FACTOR));
        *self = Batch { changes: 0, due_at: now + pause.max(extended_pause) };
        true
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn only_a_batch_of_several_changes_extends_the_pause() {
        let mut now = time::now();
        let mut batch = Batch::new(now);
        for (endpoints, changes, pause_ms) in
            [(5000, 1, 80), (5000, 16, 320), (5000, 1, 80), (1000, 16, 64), (50_000, 16, 800)]
        {
            assert!(!batch.take_if_due(endpoints, now));
            (0..changes).for_each(|_| batch.add_change());
            assert!(batch.take_if_due(endpoints, now));
            now += Duration::from_millis(pause_ms);
            assert_eq!(batch.due_at(), now);
        }
        batch.add_change();
        assert!(!batch.take_if_due(1, now - Duration::from_millis(1)));
    }
}
