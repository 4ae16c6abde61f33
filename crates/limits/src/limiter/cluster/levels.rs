//! Applies the levels that the owners of keys send to a limiter's local table.
//!
//! A level excludes admissions after the total that it acknowledges. Those are subtracted, but only
//! up to this node's recent usage, because the rest has already refilled.

use std::time::{Duration, Instant};

use tidegate_base::common::KeyHash;

use crate::cluster_api::{LevelUpdate, SeenUsage};
use crate::limiter::Limiter;
use crate::limiter::counts::add;
use crate::limiter::meter::{BucketState, Meter};
use crate::limiter::table::{Entry, Insertion, Location, Shard, TableKey};
use crate::limiter::ticks::{Ticks, wrapping_tenths};

impl Limiter {
    /// Sets the bucket of `key` to the tokens left cluster-wide, as reported by the node that owns
    /// the key, minus recent local admissions that it has not counted. Ignores stale updates.
    pub(crate) fn apply_level(&self, now: Instant, key: KeyHash, update: LevelUpdate) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        // A key that has been evicted meanwhile had little usage.
        let Some(Entry { slot, reports }) = shard.find(location, key) else { return };
        let unsynced = match (slot.total as u32).wrapping_sub(update.acked) {
            // The owner already counts tokens that it granted and this node has not taken.
            ahead if ahead > i32::MAX as u32 => 0,
            unsynced => unsynced.min(reports.tenure(slot)),
        };
        if unsynced > reports.unacked(slot) || !update.level.is_finite() {
            // The update is older than one already applied, or invalid.
            return;
        }
        reports.ack(slot, unsynced);
        reports.set_remote_rate(update.remote);
        let unacked_usage = f64::from(unsynced).min(self.local_usage(slot, &meter, now));
        let (local_level, level) =
            (meter.level(slot.used, now), f64::from(update.level) - unacked_usage);
        // The level may lack usage that another plan has yet to report. A single node has seen it all.
        let is_complete = self.accounting.has_plans && self.nodes() == 1;
        slot.used = meter.at_level(if is_complete { level.min(local_level) } else { level }, now);
        if let Some(lease) = self.lease(&meter, now) {
            lease.shrink_to(&mut Entry { slot, reports }, update.level);
        } else if f64::from(update.level) < meter.burst() / 2.0 {
            slot.low_level_at = wrapping_tenths(now);
            if slot.unreported() > 0 {
                // The key may have been quiet until now.
                self.state.dirty.mark(location.dirty_bit());
            }
        }
        drop(shard);
        let counts = self.state.counts.stripe();
        add(&counts.levels_received, 1);
        add(&counts.unsynced, u64::from(unsynced));
        add(&counts.level_error, (local_level - level).abs().round() as u64);
        add(&counts.remote_tokens, (local_level - level).max(0.0).round() as u64);
    }

    /// Applies a warning from the key's owner node that only `level` tokens are left. Inserts the
    /// key if necessary, never adds tokens, and briefly makes even small usage worth reporting.
    pub(crate) fn apply_low_level(&self, now: Instant, key: KeyHash, level: f32) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        let Some(mut entry) = self.track_key(&mut shard, (location, key), level, now) else {
            return;
        };
        self.lower_level(&mut entry, &meter, level, now);
        match self.lease(&meter, now) {
            Some(lease) => lease.shrink_to(&mut entry, level),
            None => entry.slot.low_level_at = wrapping_tenths(now),
        }
        if entry.slot.unreported() > 0 {
            self.state.dirty.mark(location.dirty_bit());
        }
    }

    /// Sets the bucket of `key` to its owner's `level`, unless this node has admitted more than the
    /// `total` that the level includes.
    pub(crate) fn correct_level(&self, now: Instant, key: KeyHash, level: f64, total: u32) {
        let key = TableKey::new(key.0);
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let used = shard.meter().at_level(level, self.ticks(now));
        if let Some(entry) = shard.find(location, key)
            && entry.slot.total as u32 == total
            && level.is_finite()
        {
            entry.slot.used = used;
        }
    }

    /// The usage of `key` according to the levels received, and the admissions since then.
    pub(crate) fn seen_usage(&self, now: Instant, key: KeyHash) -> Option<SeenUsage> {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = *shard.meter();
        let Entry { slot, reports } = shard.find(location, key)?;
        let report = self.build_report(key, slot, reports, &meter, now);
        Some(SeenUsage {
            used: meter.tokens_used(slot.used, now),
            total: report.total as u32,
            recent: report.recent.min(report.tenure),
            unacked: reports.unacked(slot),
        })
    }

    /// Finds `key`, or inserts it at an owner's `level`. Returns `None` if the level is invalid.
    pub(super) fn track_key<'a>(
        &self,
        shard: &'a mut Shard,
        key: (Location, TableKey),
        level: f32,
        now: Ticks,
    ) -> Option<Entry<'a>> {
        if !level.is_finite() {
            return None;
        }
        let meter = *shard.meter();
        let used = meter.at_level(level.into(), now);
        match self.state.table.find_or_insert(shard, key, used, meter.full(now)) {
            Insertion::Found(entry) => Some(entry),
            Insertion::New(entry, evicted) => {
                self.init_slot(entry.slot, evicted, &meter, now);
                let remote_tokens = meter.tokens_used(used, now).round() as u64;
                add(&self.state.counts.stripe().remote_tokens, remote_tokens);
                Some(entry)
            }
        }
    }

    /// Overwrites a bucket with the state that its owner has reported, which includes `cost` new
    /// tokens of this node.
    pub(in crate::limiter) fn replace_level(
        &self,
        entry: &mut Entry<'_>,
        (meter, now): (&Meter, Ticks),
        used: BucketState,
        cost: u32,
    ) {
        let counts = self.state.counts.stripe();
        let remote_tokens =
            meter.level(entry.slot.used, now) - meter.level(used, now) - f64::from(cost);
        add(&counts.levels_received, 1);
        add(&counts.remote_tokens, remote_tokens.max(0.0).round() as u64);
        entry.slot.used = used;
    }

    /// Lowers a bucket to its owner's `level`, minus the local usage that the owner has not seen.
    pub(super) fn lower_level(&self, entry: &mut Entry<'_>, meter: &Meter, level: f32, now: Ticks) {
        let Entry { slot, reports } = entry;
        let unacked = self.local_usage(slot, meter, now).min(reports.unacked(slot).into());
        let local_level = meter.level(slot.used, now);
        slot.used = slot.used.max(meter.at_level(f64::from(level) - unacked, now));
        let level_drop = local_level - meter.level(slot.used, now);
        add(&self.state.counts.stripe().remote_tokens, level_drop.round() as u64);
    }

    /// Deducts the tokens that other nodes probably used during `silence`, a further period in
    /// which the node that owns `key` sent no update.
    pub(crate) fn apply_owner_silence(&self, now: Instant, key: KeyHash, silence: Duration) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(meter) = self.active_meter(shard.meter()) else { return };
        let Some(Entry { slot, reports }) = shard.find(location, key) else { return };
        // Other nodes cannot sustain more than the refill rate.
        let tokens = f64::from(reports.remote_rate()).min(meter.rate()) * silence.as_secs_f64();
        slot.used = meter.debit(slot.used, now, tokens);
    }
}
