//! The usage of one key, in a message or in the usage file.
//!
//! A 32-bit float cannot represent every count above 16,777,216. A row therefore also carries the
//! remainder of each rounded value, as an entry of `totals` whose index refers to no actor.

use serde::{Deserialize, Serialize};

/// The actor index of an entry that consists of a value's position and its remainder.
const REMAINDER_INDEX: u8 = u8::MAX;
/// The position of `used`. The shares follow it.
const USED_POSITION: u32 = 0;
/// Smaller remainders are omitted.
const MIN_REMAINDER: f32 = 0.001;

/// The usage of one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UsageRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// Tokens used across the cluster, rounded.
    pub used: f32,
    /// For each actor: its index, its cumulative total, and its rounded share of `used`. Any
    /// remainders follow.
    pub totals: Vec<(u8, u32, f32)>,
}

impl UsageRow {
    /// Builds a row with `used` and the shares rounded to 32-bit floats. Each significant rounding
    /// error is appended to `totals` as an extra entry, so that the exact value can be restored.
    pub fn new(key: [u8; 8], used: f64, totals: &[(u8, u32, f64)]) -> Self {
        let rounded = totals.iter().map(|&(index, total, share)| (index, total, share as f32));
        let values = std::iter::once(used).chain(totals.iter().map(|&(.., share)| share));
        let remainders = values
            .zip(USED_POSITION..)
            .filter_map(|(value, position)| Some((REMAINDER_INDEX, position, remainder(value)?)));
        UsageRow { key, used: used as f32, totals: rounded.chain(remainders).collect() }
    }

    /// Tokens used across the cluster.
    pub fn exact_used(&self) -> f64 {
        self.exact(USED_POSITION, self.used)
    }

    /// Each actor's index, cumulative total and share of the usage.
    pub fn exact_totals(&self) -> impl Iterator<Item = (u8, u32, f64)> {
        let totals = self.totals.iter().filter(|entry| entry.0 != REMAINDER_INDEX);
        totals.zip(USED_POSITION + 1..).map(move |(&(index, total, share), position)| {
            (index, total, self.exact(position, share))
        })
    }

    /// Restores the exact value at `position` by adding its stored rounding error to `rounded`. An
    /// entry that is too large to be a rounding error is ignored.
    fn exact(&self, position: u32, rounded: f32) -> f64 {
        let entry = self.totals.iter().find(|&&(index, found, remainder)| {
            (index, found) == (REMAINDER_INDEX, position)
                && remainder.abs() <= rounded * f32::EPSILON
        });
        f64::from(rounded) + entry.map_or(0.0, |&(.., remainder)| f64::from(remainder))
    }
}

/// The part of `value` that a 32-bit float loses, if it is worth sending.
pub(super) fn remainder(value: f64) -> Option<f32> {
    let remainder = (value - f64::from(value as f32)) as f32;
    (remainder.abs() >= MIN_REMAINDER).then_some(remainder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_values_get_a_remainder() {
        let totals = [(0, 7, 7.0), (1, 9, 4_000_000_001.0)];
        let row = UsageRow::new([0; 8], 4_000_000_008.0, &totals);
        assert_eq!(row.totals, [(0, 7, 7.0), (1, 9, 4e9), (255, 0, 8.0), (255, 2, 1.0)]);
        assert_eq!(row.exact_used(), 4_000_000_008.0);
        assert_eq!(Vec::from_iter(row.exact_totals()), totals);
    }

    #[test]
    fn invalid_remainders_are_ignored() {
        for remainder in [f32::NAN, f32::INFINITY, -20.0] {
            let row = UsageRow { key: [0; 8], used: 10.0, totals: vec![(255, 0, remainder)] };
            assert_eq!(row.exact_used(), 10.0);
        }
    }
}
