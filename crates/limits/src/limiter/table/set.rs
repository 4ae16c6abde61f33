//! A set: the eight slots that can hold a key, laid out to minimize cache misses.
//!
//! ```text
//!   cache line   0        1 2 3 4           5 6
//!   set        │ 8 keys │ 8 slots of 32 B │ 8 reports of 16 B │    56 B per key
//! ```
//!
//! A set is rarely in the CPU cache. A decision reads only two lines: the keys, and the key's slot.
//! Fields that only reports need are stored separately.

use std::time::Duration;

use super::TableKey;
use crate::limiter::meter::{BucketState, Meter, Ticks};
use crate::limiter::ticks::duration;

/// Slots per set: their keys fill one cache line.
pub(super) const WAYS: usize = 8;
/// Bytes of a set that a decision may read: up to the last slot.
pub(super) const PREFETCH_BYTES: usize = 5 * 64;
/// Differences between totals are clamped once per this many tokens, so they stay below twice this
/// value.
const CLAMP_INTERVAL: u64 = 1 << 31;
/// How long an owner's rejection is repeated without another query. The cached level can be too
/// low, for example after a partition heals, so it is not trusted for a whole window.
pub(crate) const REJECTION_TTL: Duration = Duration::from_secs(1);

/// The slots of one set, aligned to a cache line.
#[derive(Clone, Debug, Default)]
#[repr(C, align(64))]
pub(crate) struct Set {
    /// 0 where a slot is free.
    keys: [u64; WAYS],
    slots: [Slot; WAYS],
    reports: [ReportState; WAYS],
}

const _: () = assert!(size_of::<Set>() == 7 * 64);

/// The state of one key that a decision needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slot {
    /// Tokens used by all nodes together.
    pub(crate) used: BucketState,
    /// Tokens used by this node, leaking at its share of the rate.
    pub(crate) local_usage: BucketState,
    /// Tokens admitted by this node. Only a refund decreases it, and not an eviction.
    pub(crate) total: u64,
    /// The low bits of the `total` that was reported last.
    reported: u32,
    /// When the key was last reported, in wrapping milliseconds.
    pub(crate) reported_at: u16,
    /// When the owner last reported that the key runs low, in wrapping tenths of a second.
    pub(crate) low_level_at: u16,
}

/// The additional state of one key that reports need.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReportState {
    /// The low bits of `total` when the key was inserted, which starts its tenure.
    initial_total: u32,
    /// The low bits of the latest `total` that the owner has acknowledged.
    acked: u32,
    /// Other nodes' usage per second, according to the owner's last level.
    /// The value is stored as the upper 16 bits of an `f32`.
    remote_rate: u16,
    /// The stage of the lease, as of [`Slot::low_level_at`].
    pub(crate) lease_stage: u8,
    last_reply: LastReply,
    /// When `last_reply` arrived, in wrapping milliseconds.
    replied_at: u32,
}

/// The owner's last reply that affects further requests for a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LastReply {
    #[default]
    None,
    Rejection,
    /// The lease of a slow limit is renewed.
    Renewal,
    /// The lease of a slow limit is recalled, or this node cannot tell how much of it is left.
    NoRenewal,
}

/// One key in its set.
#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) slot: &'a mut Slot,
    pub(crate) reports: &'a mut ReportState,
}

/// A key and its complete state, stored outside a set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyState {
    pub(crate) key: TableKey,
    pub(crate) slot: Slot,
    pub(crate) reports: ReportState,
}

impl Set {
    /// The index of the slot that holds `key`.
    pub(super) fn find_way(&self, key: TableKey) -> Option<usize> {
        self.keys.iter().position(|stored| *stored == key.0)
    }

    /// The slot for a new key: a free one, or else the one with the fullest bucket.
    pub(super) fn choose_way(&self, key: TableKey) -> usize {
        self.keys.iter().position(|stored| *stored == 0).unwrap_or_else(|| {
            // Break ties by the new key's hash. If the first slot always lost, its key would never
            // stay long enough to be limited.
            let first = key.0 as usize % WAYS;
            (1..WAYS).map(|n| (first + n) % WAYS).fold(first, |fullest, way| {
                if self.slots[way].used < self.slots[fullest].used { way } else { fullest }
            })
        })
    }

    /// The key and state in slot `way`, or `None` if the slot is free.
    pub(super) fn key_state(&self, way: usize) -> Option<KeyState> {
        let key = TableKey(self.keys[way]);
        (key.0 != 0).then(|| KeyState { key, slot: self.slots[way], reports: self.reports[way] })
    }

    /// Puts a key into the slot, with its state.
    pub(super) fn put(&mut self, way: usize, KeyState { key, slot, reports }: KeyState) {
        (self.keys[way], self.slots[way], self.reports[way]) = (key.0, slot, reports);
    }

    /// The state of the fullest bucket, or `None` if the set is empty.
    pub(super) fn least_usage(&self) -> Option<BucketState> {
        (0..WAYS).filter(|way| self.keys[*way] != 0).map(|way| self.slots[way].used).min()
    }

    /// Removes and returns the key with the fullest bucket, unless it has used more than `max_used`.
    pub(super) fn remove_fullest(&mut self, max_used: BucketState) -> Option<KeyState> {
        let occupied = (0..WAYS).filter(|way| self.keys[*way] != 0);
        let fullest = occupied.min_by_key(|way| self.slots[*way].used);
        let way = fullest.filter(|way| self.slots[*way].used <= max_used)?;
        let removed = self.key_state(way);
        self.keys[way] = 0;
        removed
    }

    pub(super) fn entry(&mut self, way: usize) -> Entry<'_> {
        Entry { slot: &mut self.slots[way], reports: &mut self.reports[way] }
    }

    /// The keys in the set.
    pub(crate) fn entries(&mut self) -> impl Iterator<Item = (TableKey, Entry<'_>)> {
        let entries = self.slots.iter_mut().zip(&mut self.reports);
        let entries = self.keys.iter().zip(entries).filter(|(key, _)| **key != 0);
        entries.map(|(key, (slot, reports))| (TableKey(*key), Entry { slot, reports }))
    }
}

impl KeyState {
    /// Creates the state of a newly inserted key, starting at `total`.
    pub(super) fn new(key: TableKey, used: BucketState, total: u64) -> Self {
        let low_bits = total as u32;
        let slot = Slot { used, total, reported: low_bits, ..Slot::default() };
        KeyState {
            key,
            slot,
            reports: ReportState { initial_total: low_bits, acked: low_bits, ..Default::default() },
        }
    }

    pub(super) fn entry(&mut self) -> Entry<'_> {
        Entry { slot: &mut self.slot, reports: &mut self.reports }
    }
}

impl Slot {
    /// Tokens admitted since the key's last usage report. Saturates somewhere above 2³¹.
    pub(crate) fn unreported(&self) -> u32 {
        (self.total as u32).wrapping_sub(self.reported)
    }

    /// Marks the whole total as reported at the time `at`, in milliseconds.
    pub(crate) fn mark_reported(&mut self, at: u16) {
        (self.reported, self.reported_at) = (self.total as u32, at);
    }
}

impl ReportState {
    /// The owner's last reply, and its age.
    pub(crate) fn last_reply(&self, now: Ticks) -> (LastReply, Duration) {
        // A worker's `now` can be slightly older than a reply that the agent has recorded.
        let age = (duration(now).as_millis() as u32).wrapping_sub(self.replied_at).cast_signed();
        (self.last_reply, Duration::from_millis(age.unsigned_abs().into()))
    }

    pub(crate) fn record_reply(&mut self, reply: LastReply, now: Ticks) {
        (self.last_reply, self.replied_at) = (reply, duration(now).as_millis() as u32);
    }

    pub(crate) fn forget_reply(&mut self) {
        self.last_reply = LastReply::None;
    }

    /// Makes the next requests query the owner, unless they repeat its recent rejection.
    pub(crate) fn end_lease(&mut self, now: Ticks) {
        if !self.is_rejected(now) {
            self.record_reply(LastReply::NoRenewal, now);
        }
    }

    /// Whether the owner has rejected a request so recently that no further query is needed.
    pub(crate) fn is_rejected(&self, now: Ticks) -> bool {
        self.last_reply == LastReply::Rejection && self.last_reply(now).1 < REJECTION_TTL
    }

    pub(crate) fn remote_rate(&self) -> f32 {
        f32::from_bits(u32::from(self.remote_rate) << 16)
    }

    pub(crate) fn set_remote_rate(&mut self, rate: f32) {
        self.remote_rate = (rate.to_bits() >> 16) as u16;
    }

    /// Tokens admitted since the key was inserted. Saturates somewhere above 2³¹.
    pub(crate) fn tenure(&self, slot: &Slot) -> u32 {
        (slot.total as u32).wrapping_sub(self.initial_total)
    }

    /// Tokens that the owner has not acknowledged. Saturates somewhere above 2³¹.
    pub(crate) fn unacked(&self, slot: &Slot) -> u32 {
        (slot.total as u32).wrapping_sub(self.acked)
    }

    /// Records that the key's owner node has counted all but `unacked` of this node's admissions.
    pub(crate) fn ack(&mut self, slot: &Slot, unacked: u32) {
        self.acked = (slot.total as u32).wrapping_sub(unacked);
    }
}

impl Entry<'_> {
    /// Sets the initial total of a key that has not been used or reported since its insertion.
    pub(crate) fn start_at(&mut self, total: u64) {
        let low_bits = total as u32;
        (self.slot.total, self.slot.reported) = (total, low_bits);
        (self.reports.initial_total, self.reports.acked) = (low_bits, low_bits);
    }

    /// Counts an admission in the total, and in the usage that refills at `1 / divisor` of the rate.
    #[inline]
    pub(crate) fn record_local_usage(
        &mut self,
        meter: &Meter,
        now: Ticks,
        divisor: u32,
        tokens: u32,
    ) {
        self.slot.local_usage = meter.add_local_usage(self.slot.local_usage, now, divisor, tokens);
        self.record_admission(tokens);
    }

    /// Counts the `tokens` of an admitted request.
    pub(crate) fn record_admission(&mut self, tokens: u32) {
        self.slot.total += u64::from(tokens);
        // This is true when the total has just crossed a multiple of `CLAMP_INTERVAL`.
        if self.slot.total % CLAMP_INTERVAL < u64::from(tokens) {
            self.clamp_differences();
        }
    }

    /// Removes the `tokens` of a refunded request from the total.
    pub(crate) fn cancel_admission(&mut self, tokens: u32) {
        let unreported = self.slot.unreported().saturating_sub(tokens);
        let unacked = self.reports.unacked(self.slot).saturating_sub(tokens);
        self.slot.total -= u64::from(tokens);
        self.slot.reported = (self.slot.total as u32).wrapping_sub(unreported);
        self.reports.ack(self.slot, unacked);
    }

    /// Advances the 32-bit snapshots of `total` (last reported, initial and acknowledged) to within
    /// `CLAMP_INTERVAL` of it, so that the differences cannot wrap before the next call.
    #[cold]
    fn clamp_differences(&mut self) {
        let total = self.slot.total as u32;
        for earlier_total in
            [&mut self.slot.reported, &mut self.reports.initial_total, &mut self.reports.acked]
        {
            *earlier_total = total
                .wrapping_sub(total.wrapping_sub(*earlier_total).min(CLAMP_INTERVAL as u32 - 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts since the last report, insertion and acknowledgment are 32-bit differences from a
    /// 64-bit total. They must stay large when the total passes multiples of 2³¹.
    #[test]
    fn unreported_count_saturates_instead_of_wrapping() {
        let mut set = Set::default();
        set.put(0, KeyState::new(TableKey::new(1), BucketState::default(), 12));
        let mut entry = set.entry(0);
        for round in 1..6 {
            entry.slot.total = round * CLAMP_INTERVAL - 1;
            entry.record_admission(1);
            let (slot, reports) = (&*entry.slot, &*entry.reports);
            let differences = [slot.unreported(), reports.tenure(slot), reports.unacked(slot)];
            assert!(
                differences
                    .iter()
                    .all(|differences| *differences == CLAMP_INTERVAL as u32 - 1 || round == 1),
                "{differences:?}"
            );
            // Advance to the highest total before the next clamp.
            entry.slot.total += CLAMP_INTERVAL - 1;
            assert!(entry.reports.tenure(entry.slot) > CLAMP_INTERVAL as u32, "span {round}");
        }
        entry.slot.mark_reported(7);
        entry.reports.ack(entry.slot, 3);
        entry.record_admission(1);
        assert_eq!((entry.slot.unreported(), entry.reports.unacked(entry.slot)), (1, 4));
    }

    /// All keys of a set share one cache line, and no slot straddles two lines.
    #[test]
    fn decision_reads_two_cache_lines() {
        let cache_line = |pointer: *const u8| pointer.addr() / 64;
        let set = Set::default();
        let first = cache_line((&raw const set).cast());
        assert_eq!(cache_line((&raw const set.keys[WAYS - 1]).cast()), first);
        for slot in &set.slots {
            let pointer: *const u8 = (&raw const *slot).cast();
            assert_eq!(
                cache_line(pointer),
                cache_line(pointer.wrapping_add(size_of::<Slot>() - 1))
            );
        }
    }
}
