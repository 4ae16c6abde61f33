//! Exponential backoff for failed writes.

use std::time::{Duration, Instant};

/// Delay after the first failure.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// Maximum delay. The delay doubles after each failure.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The retry schedule.
#[derive(Debug, Default)]
pub(in crate::node) struct Retry {
    /// The time of the next attempt and the current delay.
    next: Option<(Instant, Duration)>,
}

impl Retry {
    /// Records the result of a write that finished at `now`.
    pub(in crate::node) fn ended(&mut self, now: Instant, succeeded: bool) {
        let wait = self.next.map_or(INITIAL_DELAY, |(_, wait)| (wait * 2).min(MAX_DELAY));
        self.next = (!succeeded).then_some((now + wait, wait));
    }

    /// When to retry, or `None` if the last write succeeded.
    pub(in crate::node) fn due(&self) -> Option<Instant> {
        self.next.map(|(due, _)| due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets_on_success() {
        let (began, mut retry) = (time::now(), Retry::default());
        assert_eq!(retry.due(), None);
        let mut waits = Vec::new();
        let mut now = began;
        for _ in 0..8 {
            retry.ended(now, false);
            let due = retry.due().unwrap();
            waits.push((due - now).as_secs());
            now = due;
        }
        assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
        retry.ended(now, true);
        assert_eq!(retry.due(), None);
        retry.ended(now, false);
        assert_eq!(retry.due(), Some(now + INITIAL_DELAY));
    }
}
