//! A set: the few slots among which a key may be, laid out by what a decision reads.
//!
//! ```text
//!   cache line   0        1 2 3 4           5 6
//!   set        │ 8 keys │ 8 slots of 32 B │ 8 reports of 16 B │    56 B per key
//! ```
//!
//! Nearly every decision finds its set in no cache: it reads the line of the keys, and the one line
//! that the key's slot is in. What only reports need lies apart, in the slots' report states.

use super::TableKey;
use crate::traffic::limiter::meter::BucketState;

/// Slots per set: their keys fill one cache line.
pub(super) const WAYS: usize = 8;
/// Bytes of a set that a decision may read: up to the last slot.
pub(super) const DECISION: usize = 5 * 64;
/// How far back a report state goes at least, and at most twice as far; in tokens.
const SPAN: u64 = 1 << 31;

/// A set begins with a cache line.
#[derive(Clone, Debug, Default)]
#[repr(C, align(64))]
pub(in crate::traffic) struct Set {
    /// 0 where a slot is free.
    keys: [u64; WAYS],
    slots: [Slot; WAYS],
    reports: [ReportState; WAYS],
}

const _: () = assert!(size_of::<Set>() == 7 * 64);

/// What a decision has to know of one key.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::traffic) struct Slot {
    /// Tokens used by all nodes together.
    pub(in crate::traffic) used: BucketState,
    /// Tokens used by this node, leaking at its share of the rate.
    pub(in crate::traffic) own: BucketState,
    /// Tokens admitted by this node, cumulative over tenures.
    pub(in crate::traffic) total: u64,
    /// The low bits of the `total` that was reported last.
    reported: u32,
    /// When a report went out last, in milliseconds, wrapping.
    pub(in crate::traffic) reported_at: u16,
    /// When the owner last reported that the key runs low, in tenths of a second, wrapping; see
    /// `Limiter`.
    pub(in crate::traffic) low_at: u16,
}

/// What reports of one key need besides its slot.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::traffic) struct ReportState {
    /// The low bits of the `total` that this tenure began with.
    began: u32,
    /// The low bits of the newest `total` that is in a level from the owner.
    acked: u32,
    /// What the other nodes took per second, by the owner's last level.
    pub(in crate::traffic) remote: f32,
    /// When the owner last denied a token, in wrapping milliseconds. 0 means never.
    pub(in crate::traffic) denied_at: u32,
}

/// One key in its set.
#[derive(Debug)]
pub(in crate::traffic) struct Entry<'a> {
    pub(in crate::traffic) slot: &'a mut Slot,
    pub(in crate::traffic) reports: &'a mut ReportState,
}

/// A key with all that is known of it, out of its set.
#[derive(Clone, Copy, Debug)]
pub(in crate::traffic) struct KeyState {
    pub(in crate::traffic) key: TableKey,
    pub(in crate::traffic) slot: Slot,
    pub(in crate::traffic) reports: ReportState,
}

impl Set {
    /// Which slot `key` has.
    pub(super) fn way_of(&self, key: TableKey) -> Option<usize> {
        self.keys.iter().position(|known| *known == key.0)
    }

    /// The slot that a newcomer would get: a free one, or that of the fullest bucket.
    pub(super) fn way_for(&self, key: TableKey) -> usize {
        self.keys.iter().position(|known| *known == 0).unwrap_or_else(|| {
            // Among equals the newcomer's hash decides: were it always the first, the key there
            // would never stay long enough to be limited.
            let first = key.0 as usize % WAYS;
            (1..WAYS).map(|n| (first + n) % WAYS).fold(first, |fullest, way| {
                if self.slots[way].used < self.slots[fullest].used { way } else { fullest }
            })
        })
    }

    /// The key in the slot, with its state; `None` when it is free.
    pub(super) fn key_state(&self, way: usize) -> Option<KeyState> {
        let key = TableKey(self.keys[way]);
        (key.0 != 0).then(|| KeyState { key, slot: self.slots[way], reports: self.reports[way] })
    }

    /// Puts a key into the slot, with its state.
    pub(super) fn put(&mut self, way: usize, KeyState { key, slot, reports }: KeyState) {
        (self.keys[way], self.slots[way], self.reports[way]) = (key.0, slot, reports);
    }

    /// Removes and returns a key whose bucket has refilled.
    pub(super) fn remove_refilled(&mut self, full: BucketState) -> Option<KeyState> {
        let way = (0..WAYS).find(|way| self.keys[*way] != 0 && self.slots[*way].used <= full)?;
        let removed = self.key_state(way);
        self.keys[way] = 0;
        removed
    }

    pub(super) fn entry(&mut self, way: usize) -> Entry<'_> {
        Entry { slot: &mut self.slots[way], reports: &mut self.reports[way] }
    }

    /// The keys in the set.
    pub(in crate::traffic) fn entries(&mut self) -> impl Iterator<Item = (TableKey, Entry<'_>)> {
        let entries = self.slots.iter_mut().zip(&mut self.reports);
        let entries = self.keys.iter().zip(entries).filter(|(key, _)| **key != 0);
        entries.map(|(key, (slot, reports))| (TableKey(*key), Entry { slot, reports }))
    }
}

impl KeyState {
    /// A key whose tenure begins, at `total`.
    pub(super) fn new(key: TableKey, used: BucketState, total: u64) -> Self {
        let low = total as u32;
        let slot = Slot { used, total, reported: low, ..Slot::default() };
        KeyState {
            key,
            slot,
            reports: ReportState { began: low, acked: low, ..Default::default() },
        }
    }

    pub(super) fn entry(&mut self) -> Entry<'_> {
        Entry { slot: &mut self.slot, reports: &mut self.reports }
    }
}

impl Slot {
    /// Tokens that were not reported; stops growing somewhere above 2³¹.
    pub(in crate::traffic) fn unreported(&self) -> u32 {
        (self.total as u32).wrapping_sub(self.reported)
    }

    /// All of it was reported, at `at` in milliseconds.
    pub(in crate::traffic) fn mark_reported(&mut self, at: u16) {
        (self.reported, self.reported_at) = (self.total as u32, at);
    }
}

impl ReportState {
    /// The part of the slot's total in this tenure; stops growing somewhere above 2³¹.
    pub(in crate::traffic) fn tenure(&self, slot: &Slot) -> u32 {
        (slot.total as u32).wrapping_sub(self.began)
    }

    /// Tokens that are in no level from the owner; stops growing somewhere above 2³¹.
    pub(in crate::traffic) fn unacked(&self, slot: &Slot) -> u32 {
        (slot.total as u32).wrapping_sub(self.acked)
    }

    /// Records a level from the owner that includes all but `unacked` tokens.
    pub(in crate::traffic) fn ack(&mut self, slot: &Slot, unacked: u32) {
        self.acked = (slot.total as u32).wrapping_sub(unacked);
    }
}

impl Entry<'_> {
    /// A token was admitted.
    pub(in crate::traffic) fn count(&mut self) {
        self.slot.total += 1;
        if self.slot.total.is_multiple_of(SPAN) {
            self.forget();
        }
    }

    /// Keeps the differences between totals from wrapping: none grows beyond what is left here and
    /// a span.
    #[cold]
    fn forget(&mut self) {
        let now = self.slot.total as u32;
        for then in [&mut self.slot.reported, &mut self.reports.began, &mut self.reports.acked] {
            *then = now.wrapping_sub(now.wrapping_sub(*then).min(SPAN as u32 - 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_reported_for_billions_of_tokens_stays_much() {
        let mut set = Set::default();
        set.put(0, KeyState::new(TableKey::new(1), BucketState::default(), 12));
        let mut entry = set.entry(0);
        for span in 1..6 {
            entry.slot.total = span * SPAN - 1;
            entry.count();
            let (slot, reports) = (&*entry.slot, &*entry.reports);
            let most = [slot.unreported(), reports.tenure(slot), reports.unacked(slot)];
            assert!(most.iter().all(|most| *most == SPAN as u32 - 1 || span == 1), "{most:?}");
            // The most before the next time.
            entry.slot.total += SPAN - 1;
            assert!(entry.reports.tenure(entry.slot) > SPAN as u32, "span {span}");
        }
        entry.slot.mark_reported(7);
        entry.reports.ack(entry.slot, 3);
        entry.count();
        assert_eq!((entry.slot.unreported(), entry.reports.unacked(entry.slot)), (1, 4));
    }

    #[test]
    fn a_decision_reads_two_cache_lines() {
        let line = |at: *const u8| at.addr() / 64;
        let set = Set::default();
        let first = line((&raw const set).cast());
        assert_eq!(line((&raw const set.keys[WAYS - 1]).cast()), first);
        for slot in &set.slots {
            let at: *const u8 = (&raw const *slot).cast();
            assert_eq!(line(at), line(at.wrapping_add(size_of::<Slot>() - 1)));
        }
    }
}
