//! Exact counts per key over a sliding window, in bounded memory.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Maximum number of events of all keys together. Beyond it, the oldest is forgotten early.
const MAX_EVENTS: usize = 65_536;

/// The recent events of all keys, oldest first.
#[derive(Debug)]
pub struct SlidingLog<K> {
    events: VecDeque<(Instant, K)>,
    counts: HashMap<K, u32>,
}

impl<K> Default for SlidingLog<K> {
    fn default() -> Self {
        SlidingLog { events: VecDeque::new(), counts: HashMap::new() }
    }
}

impl<K: Copy + Eq + Hash> SlidingLog<K> {
    /// Records an event, and returns how many `key` has had within `window`, including this one.
    pub fn record(&mut self, key: K, window: Duration, now: Instant) -> u32 {
        while let Some(&(at, oldest)) = self.events.front()
            && (now.saturating_duration_since(at) >= window || self.events.len() >= MAX_EVENTS)
        {
            self.events.pop_front();
            if let Entry::Occupied(mut count) = self.counts.entry(oldest) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        self.events.push_back((now, key));
        let count = self.counts.entry(key).or_default();
        *count += 1;
        *count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_base::common::time;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn counts_each_key_within_the_window() {
        let (mut log, start) = (SlidingLog::default(), time::now());
        let events = [('a', 0), ('a', 30), ('b', 40), ('a', 59), ('a', 60), ('a', 119)];
        let counts = events
            .map(|(key, seconds)| log.record(key, MINUTE, start + Duration::from_secs(seconds)));
        assert_eq!(counts, [1, 2, 1, 3, 3, 2]);
        assert_eq!(log.counts.len(), 1);
    }

    #[test]
    fn memory_is_bounded() {
        let (mut log, now) = (SlidingLog::default(), time::now());
        for key in 0..MAX_EVENTS + 100 {
            assert_eq!(log.record(key, MINUTE, now), 1);
        }
        assert_eq!((log.events.len(), log.counts.len()), (MAX_EVENTS, MAX_EVENTS));
    }
}
