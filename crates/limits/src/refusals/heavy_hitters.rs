//! Tracks the most frequent keys in a fixed-size table. It uses the Space-Saving algorithm (A.
//! Metwally, D. Agrawal, A. El Abbadi, *Efficient computation of frequent and top-k elements in
//! data streams*, 2005) with forward decay (G. Cormode, V. Shkapenyuk, D. Srivastava, B. Xu,
//! *Forward decay*, 2009) and a half-life of one minute.
//!
//! A new key replaces the key with the lowest weight and inherits that weight, so every key with
//! more than 1/[`CAPACITY`] of the recent events is in the table. Weights only decide eviction.
//! Reported counts are kept separately and start when the key enters the table.

/// The number of keys tracked.
pub(super) const CAPACITY: usize = 128;
/// The half-life of an event's weight, in seconds.
const HALF_LIFE: f64 = 60.0;
/// Weights are rescaled at this gain to prevent overflow.
const MAX_GAIN: f64 = 1e100;

/// The most frequent keys, each with a value of type `T`.
#[derive(Debug)]
pub(super) struct HeavyHitters<T> {
    /// Stored separately, so that a search touches few cache lines.
    keys: Vec<u64>,
    weights: Vec<f64>,
    values: Vec<T>,
    /// The weight of an event that occurs in `second`.
    gain: f64,
    second: u32,
}

impl<T> HeavyHitters<T> {
    pub(super) fn new() -> Self {
        HeavyHitters {
            keys: Vec::new(),
            weights: Vec::new(),
            values: Vec::new(),
            gain: 1.0,
            second: 0,
        }
    }

    /// Counts an event for `key` in the second `now` and returns the key's value. If the key is not
    /// in the table, `create_value` creates its value, and a full table evicts the key with the
    /// lowest weight.
    pub(super) fn add(&mut self, key: u64, now: u32, create_value: impl FnOnce() -> T) -> &mut T {
        self.advance(now);
        let index = match self.keys.iter().position(|candidate| *candidate == key) {
            Some(index) => index,
            None if self.keys.len() < CAPACITY => {
                self.keys.push(key);
                self.weights.push(0.0);
                self.values.push(create_value());
                self.keys.len() - 1
            }
            None => {
                let index = self.min_weight_index();
                (self.keys[index], self.values[index]) = (key, create_value());
                index
            }
        };
        self.weights[index] += self.gain;
        &mut self.values[index]
    }

    /// Iterates over the tracked keys and their values.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.keys.iter().copied().zip(&self.values)
    }

    /// Advances to the second `now`. Instead of decaying the stored weights, it raises `gain`, the
    /// weight of new events, and rescales all weights before `gain` overflows.
    fn advance(&mut self, now: u32) {
        if now <= self.second {
            return;
        }
        self.gain *= (f64::from(now - self.second) / HALF_LIFE).exp2();
        self.second = now;
        if self.gain > MAX_GAIN {
            let gain = std::mem::replace(&mut self.gain, 1.0);
            // After a long idle period the gain may be infinite, which correctly sets all weights
            // to zero.
            self.weights.iter_mut().for_each(|weight| *weight /= gain);
        }
    }

    /// Returns the index of the lowest weight. Four independent lanes avoid a serial chain of
    /// comparisons.
    fn min_weight_index(&self) -> usize {
        let mut min = [(f64::INFINITY, 0); 4];
        for (chunk_index, chunk) in self.weights.chunks_exact(4).enumerate() {
            for (lane, (min, weight)) in min.iter_mut().zip(chunk).enumerate() {
                if *weight < min.0 {
                    *min = (*weight, 4 * chunk_index + lane);
                }
            }
        }
        min.into_iter().min_by(|a, b| a.0.total_cmp(&b.0)).map_or(0, |(_, index)| index)
    }
}

const _: () = assert!(CAPACITY.is_multiple_of(4));

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a table that counts `events`, each given as (key, second).
    fn table(events: impl IntoIterator<Item = (u64, u32)>) -> HeavyHitters<u32> {
        let mut table = HeavyHitters::new();
        for (key, now) in events {
            *table.add(key, now, || 0) += 1;
        }
        table
    }

    fn count(table: &HeavyHitters<u32>, key: u64) -> Option<u32> {
        table.iter().find(|(candidate, _)| *candidate == key).map(|(_, count)| *count)
    }

    #[test]
    #[ignore = "release: records a million keys"]
    fn frequent_key_survives_a_million_unique_keys() {
        // Key 7 has 2% of the events, which is more than 1/128.
        let events = (0..1_000_000_u64).map(|n| (if n % 50 == 0 { 7 } else { 1000 + n }, 0));
        let table = table(events);
        assert_eq!(table.keys.len(), CAPACITY);
        assert!(count(&table, 7).unwrap() > 19_000, "{:?}", count(&table, 7));
    }

    #[test]
    fn formerly_frequent_keys_are_evicted() {
        let early = (0..100_000).map(|n| (n % CAPACITY as u64, 0));
        // After 25 minutes, all old events for a key weigh less than one new event.
        let late = (0..CAPACITY as u64).flat_map(|n| [(1000 + n, 1500); 2]);
        let table = table(early.chain(late));
        assert!((1000..1000 + CAPACITY as u64).all(|key| count(&table, key) == Some(2)));
    }

    #[test]
    fn weights_stay_finite() {
        let mut table = table((0..400_u32).map(|n| (u64::from(n % 3), n * 600)));
        assert!(table.weights.iter().all(|weight| weight.is_finite()) && table.gain.is_finite());
        table.add(9, u32::MAX, || 0);
        assert!(table.weights.iter().all(|weight| weight.is_finite()) && table.gain.is_finite());
    }
}
