//! A priority queue for foca's timers. It lives inside the machine so that no timer can be lost,
//! because a probe cycle that loses its timer never runs again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

/// Timers ordered by due time, then by `T`, then by insertion order.
#[derive(Debug)]
pub struct Timers<T> {
    heap: BinaryHeap<Reverse<TimerEntry<T>>>,
    last_seq: u64,
}

/// A scheduled timer.
#[derive(Debug, PartialEq, Eq)]
pub struct TimerEntry<T> {
    /// When the timer fires.
    pub deadline: Instant,
    /// When the timer was set.
    pub scheduled_at: Instant,
    /// The timer.
    pub timer: T,
    seq: u64,
}

impl<T: Ord> PartialOrd for TimerEntry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord> Ord for TimerEntry<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let by_time = self.deadline.cmp(&other.deadline);
        by_time.then_with(|| self.timer.cmp(&other.timer)).then(self.seq.cmp(&other.seq))
    }
}

impl<T: Ord> Default for Timers<T> {
    fn default() -> Self {
        Timers { heap: BinaryHeap::new(), last_seq: 0 }
    }
}

impl<T: Ord> Timers<T> {
    /// Schedules `timer` for `deadline`. `scheduled_at` is returned with it.
    pub fn push(&mut self, scheduled_at: Instant, deadline: Instant, timer: T) {
        self.last_seq += 1;
        self.heap.push(Reverse(TimerEntry { deadline, scheduled_at, timer, seq: self.last_seq }));
    }

    /// Removes and returns the first timer that is due by `now`.
    pub fn pop(&mut self, now: Instant) -> Option<TimerEntry<T>> {
        if self.next_deadline()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse(entry)| entry)
    }

    /// Removes and returns the timers that `predicate` accepts, whether or not they are due.
    pub fn remove(&mut self, predicate: impl Fn(&T) -> bool) -> Vec<T> {
        let mut entries = std::mem::take(&mut self.heap).into_vec();
        let removed = entries.extract_if(.., |Reverse(entry)| predicate(&entry.timer));
        let removed = removed.map(|Reverse(entry)| entry.timer).collect();
        self.heap = entries.into();
        removed
    }

    /// When the first timer is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse(entry)| entry.deadline)
    }

    /// Postpones all timers, to discount time during which the process was paused.
    pub fn postpone(&mut self, delay: Duration) {
        let heap = std::mem::take(&mut self.heap);
        self.heap = heap
            .into_iter()
            .map(|Reverse(entry)| {
                Reverse(TimerEntry {
                    deadline: entry.deadline + delay,
                    scheduled_at: entry.scheduled_at + delay,
                    ..entry
                })
            })
            .collect();
    }

    /// Number of pending timers.
    pub fn len(&self) -> usize {
        self.heap.len()
    }

    /// Whether no timer is pending.
    pub fn is_empty(&self) -> bool {
        self.heap.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time::now;

    use super::*;

    fn pop_all_due(timers: &mut Timers<u8>, now: Instant) -> Vec<u8> {
        std::iter::from_fn(|| timers.pop(now).map(|entry| entry.timer)).collect()
    }

    #[test]
    fn timers_fire_by_deadline_then_by_value() {
        let start = now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut timers = Timers::default();
        for (ms, timer) in [(5, 2), (5, 1), (1, 9), (9, 0), (5, 1)] {
            timers.push(start, at(ms), timer);
        }
        assert_eq!(pop_all_due(&mut timers, at(5)), [9, 1, 1, 2]);
        assert_eq!(timers.next_deadline(), Some(at(9)));
    }

    #[test]
    fn no_timer_is_lost_under_load() {
        let start = now();
        let mut timers = Timers::default();
        for n in 0..100_000u32 {
            timers.push(start, start + Duration::from_millis(u64::from(n % 977)), 0);
        }
        assert_eq!(pop_all_due(&mut timers, start + Duration::from_secs(1)).len(), 100_000);
    }

    #[test]
    fn postpone_shifts_deadline_and_scheduling_time() {
        let start = now();
        let mut timers = Timers::default();
        timers.push(start, start + Duration::from_secs(1), 1);
        timers.postpone(Duration::from_secs(5));
        assert_eq!(timers.pop(start + Duration::from_secs(5)), None);
        let entry = timers.pop(start + Duration::from_secs(6)).unwrap();
        assert_eq!(entry.scheduled_at, start + Duration::from_secs(5));
    }
}
