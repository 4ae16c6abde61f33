//! A tree of time spans with a summary of the records in each. Two nodes find their differences by
//! descending into the spans whose summaries differ. The sizes and field names are a wire format.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::record::{Key, TIME_BITS};

/// The length of a span at each level, as a power of two in milliseconds: all time, 50 days, 19 h,
/// 17 min and 16 s.
const LENGTH_BITS: [u32; 5] = [TIME_BITS, 32, 26, 20, 14];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Span {
    level: u8,
    index: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) count: u32,
    /// The XOR of the records' checksums.
    pub(super) digest: u64,
}

/// The summaries of the spans that have records.
#[derive(Default)]
pub(super) struct Summaries(BTreeMap<Span, Summary>);

impl Span {
    pub(super) const ROOT: Span = Span { level: 0, index: 0 };

    /// The times in the span, in Unix milliseconds.
    pub(super) fn times(self) -> RangeInclusive<u64> {
        let length = LENGTH_BITS.get(usize::from(self.level)).map_or(1, |bits| 1_u64 << bits);
        let start = self.index.saturating_mul(length);
        start..=start.saturating_add(length - 1)
    }

    /// The spans of the next level that lie in this span, or `None` at the last level.
    pub(super) fn parts(self) -> Option<RangeInclusive<Span>> {
        let bits = LENGTH_BITS.get(usize::from(self.level) + 1)?;
        let part_at = |unix_ms: &u64| Span { level: self.level + 1, index: unix_ms >> bits };
        Some(part_at(self.times().start())..=part_at(self.times().end()))
    }
}

impl Summaries {
    pub(super) fn of(&self, span: Span) -> Summary {
        self.0.get(&span).copied().unwrap_or_default()
    }

    /// The spans in `parts` that have records.
    pub(super) fn list(&self, parts: RangeInclusive<Span>) -> Vec<(Span, Summary)> {
        self.0.range(parts).map(|(span, summary)| (*span, *summary)).collect()
    }

    pub(super) fn add(&mut self, key: Key) {
        for span in spans_at(key.unix_ms) {
            let summary = self.0.entry(span).or_default();
            summary.count += 1;
            summary.digest ^= key.checksum;
        }
    }

    pub(super) fn remove(&mut self, key: Key) {
        for span in spans_at(key.unix_ms) {
            let Some(summary) = self.0.get_mut(&span) else { continue };
            summary.count -= 1;
            summary.digest ^= key.checksum;
            if summary.count == 0 {
                self.0.remove(&span);
            }
        }
    }
}

fn spans_at(unix_ms: u64) -> impl Iterator<Item = Span> {
    LENGTH_BITS
        .into_iter()
        .zip(0..)
        .map(move |(bits, level)| Span { level, index: unix_ms >> bits })
}
