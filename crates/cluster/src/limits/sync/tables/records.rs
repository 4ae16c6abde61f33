//! Converts between owner tables and usage records, for peers and for the usage file.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::cluster_api::NoCluster;
use tidegate_limits::limiter::meter::Meter;

use super::{MIN_REFILL_TIME, OwnerTables, SCAN_STEP};
use crate::limits::owner_table::KeyCopy;
use crate::limits::usage_file;
use crate::limits::usage_file::{Table, UsageFile, UsageFileError};
use crate::wire::usage::{LimitInfo, MAX_RECORD_BYTES, RecordsBuilder, UsageRecords};

/// The work of visiting a table during a snapshot, expressed in table entries.
const TABLE_COST: usize = 16;
/// Table entries in one step of a page. A key with many reporters can fill a whole record.
const PAGE_STEP: usize = 256;

/// A usage file that is built in small steps, so that a large table does not delay gossip.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The blocks so far.
    pub file: UsageFile,
    /// The limit and the position in its table at which to continue.
    cursor: (u64, usize),
    has_metadata: bool,
    is_page: bool,
}

/// A position in a node's owner tables. The field names are a wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageCursor {
    limit: u64,
    position: u32,
}

impl Snapshot {
    /// Starts a part of a snapshot. Only a page without a `start` gets the metadata.
    pub(crate) fn page(start: Option<UsageCursor>) -> Snapshot {
        let UsageCursor { limit, position } = start.unwrap_or_default();
        Snapshot {
            file: UsageFile::default(),
            cursor: (limit, position as usize),
            has_metadata: start.is_some(),
            is_page: true,
        }
    }

    /// The position at which the next step would continue.
    pub(crate) fn cursor(&self) -> UsageCursor {
        UsageCursor { limit: self.cursor.0, position: self.cursor.1 as u32 }
    }
}

impl OwnerTables {
    /// Adds the next `SCAN_STEP` table entries to the usage file in `snapshot`, so that a large
    /// table does not delay gossip. Returns `true` when the snapshot is complete.
    pub fn extend_snapshot(
        &self,
        (now, unix_ms): (Instant, u64),
        snapshot: &mut Snapshot,
        levels: &dyn LevelSink,
    ) -> bool {
        // The resets come first, so that a file never has a reset together with older usage.
        if !std::mem::replace(&mut snapshot.has_metadata, true) {
            let rows: Vec<_> = self.resets.after(now, 0).map(|(_, row)| row).collect();
            snapshot.file.push_resets(unix_ms, &rows);
            snapshot.file.push_identities(unix_ms, levels);
            self.save_complete_plans((now, unix_ms), &mut snapshot.file, levels);
        }
        let (first_limit, position) = snapshot.cursor;
        let mut budget = if snapshot.is_page { PAGE_STEP } else { SCAN_STEP };
        for (&limit, table) in self.tables.range(LimitId(first_limit)..) {
            let start = if limit.0 == first_limit { position } else { 0 };
            let (end, size) = (start + budget, table.keys.capacity());
            let meter = self.meter(limit, levels).unwrap_or(table.meter);
            let mut keys =
                table.keys.keys_in_use(self.table_time(now), &meter, start..end, MIN_REFILL_TIME);
            let mut left_over = None;
            // Each pass fills one record. The key that did not fit starts the next one.
            loop {
                let (records, next) =
                    self.pack_keys(now, limit, left_over.into_iter().chain(&mut keys), levels);
                records
                    .iter()
                    .for_each(|records| snapshot.file.push(Table::Owned, unix_ms, records));
                let Some(next) = next else { break };
                left_over = Some(next);
            }
            budget = budget.saturating_sub(size.saturating_sub(start) + TABLE_COST);
            if budget == 0 {
                snapshot.cursor = (limit.0, end);
                return false;
            }
        }
        true
    }

    /// Merges a usage file into the owner tables and the local tables.
    ///
    /// # Errors
    /// The file is damaged or has another format.
    pub fn restore(
        &mut self,
        (now, unix_ms): (Instant, u64),
        bytes: &[u8],
        levels: &dyn LevelSink,
    ) -> Result<(), UsageFileError> {
        let mut buckets = Vec::new();
        let metadata =
            usage_file::read_with_metadata(bytes, unix_ms, |table, records| match table {
                // An upgrade has already loaded its limits. A resized table first keeps its old
                // size, as at a restart, so that the usage above the new cap reaches its tiers.
                Table::Owned if self.is_resized(&records.limit, levels) => {
                    self.merge_records(now, &records, None, &NoCluster);
                }
                Table::Owned => self.merge_records(now, &records, None, levels),
                Table::Local => buckets.extend(usage_file::local_buckets(now, &records)),
            })?;
        buckets.extend(metadata.unreported(now));
        levels.restore_identities(metadata.identities);
        levels.restore_plan_ids(metadata.plans);
        self.complete_plans.extend(metadata.complete_plans);
        buckets.into_iter().for_each(|saved| levels.restore_buckets(saved));
        metadata.resets.into_iter().for_each(|row| _ = self.resets.append(now, row));
        Ok(())
    }

    /// Whether the first load of the limits gives the `saved` limit another quota.
    fn is_resized(&self, saved: &LimitInfo, levels: &dyn LevelSink) -> bool {
        let spec = levels.limit_spec(LimitId(saved.id), self.started_at);
        self.catalog.is_none() && spec.is_some_and(|spec| saved.algorithm != spec.algorithm.into())
    }

    /// Merges usage records from a peer or the usage file into an owner table. If `forward_from`
    /// names the sender, each key whose usage grew is also forwarded to its owners other than the
    /// sender.
    pub(in crate::limits::sync) fn merge_records(
        &mut self,
        now: Instant,
        records: &UsageRecords,
        forward_from: Option<Actor>,
        levels: &dyn LevelSink,
    ) {
        let Some((limit, meter, copies)) = self.unpack_records(now, records, levels) else {
            return;
        };
        for copy in copies {
            if self.merge_copy(now, (limit, &meter), &copy, levels) && forward_from.is_some() {
                self.forward_to_owners((limit, copy.key), forward_from);
            }
        }
    }

    /// Returns the table and the valid copies of `records`, or `None` if they cannot be merged now.
    pub(super) fn unpack_records(
        &mut self,
        now: Instant,
        records: &UsageRecords,
        levels: &dyn LevelSink,
    ) -> Option<(LimitId, Meter, Vec<KeyCopy>)> {
        let (limit, meter) = self.ensure_table_from_info(now, &records.limit, levels)?;
        let window_left = Duration::from_millis(records.limit.window_left_ms);
        // While nodes reload one after another, their windows can have different lengths.
        let sender = records.limit.algorithm.to_algorithm().map(|sender| Meter::new(sender, 0));
        let is_comparable = sender.is_none_or(|sender| sender.period() == meter.period());
        if is_comparable && !meter.same_window(self.table_time(now).ticks, window_left) {
            self.defer_copy(now, limit, records);
            return None;
        }
        let reporters: Vec<_> =
            records.actors.iter().map(|actor| self.reporters.get_or_assign(now, *actor)).collect();
        let mut copies = Vec::with_capacity(records.rows.len());
        for row in records.rows.iter().filter(|row| row.used.is_finite()) {
            let totals =
                row.exact_totals().filter(|(.., share)| share.is_finite() && *share >= 0.0);
            let totals = totals.filter_map(|(index, total, share)| {
                Some(((*reporters.get(usize::from(index))?)?, total, share))
            });
            let key = KeyHash::from_be_bytes(row.key);
            copies.push(KeyCopy { key, used: row.exact_used(), totals: totals.collect() });
        }
        Some((limit, meter, copies))
    }

    /// Merges one key into its owner table and the local table. Returns whether its usage grew.
    pub(in crate::limits::sync) fn merge_copy(
        &mut self,
        now: Instant,
        (limit, meter): (LimitId, &Meter),
        copy: &KeyCopy,
        levels: &dyn LevelSink,
    ) -> bool {
        let table_time = self.table_time(now);
        self.index_tier_key((limit, copy.key));
        let Some(table) = self.tables.get_mut(&limit) else { return false };
        let grew = table.keys.merge_copy(table_time, meter, copy) == Some(true);
        if grew && let Some(level) = table.keys.level_of(table_time, meter, copy.key) {
            levels.apply_low_level(now, limit, copy.key, level as f32);
            self.change_count += 1;
            self.record_growth((limit, copy.key));
        }
        grew
    }

    /// Packs the usage of `keys` into one datagram-sized record. Returns the records, and the first
    /// key that did not fit. A key with very many reporters adds extra records. If the limit has no
    /// table, all keys are consumed and nothing is returned.
    pub(in crate::limits::sync) fn pack_keys(
        &self,
        now: Instant,
        limit: LimitId,
        keys: impl Iterator<Item = KeyHash>,
        levels: &dyn LevelSink,
    ) -> (Vec<UsageRecords>, Option<KeyHash>) {
        let table = self.tables.get(&limit).zip(self.meter(limit, levels));
        let Some(((table, meter), info)) = table.zip(self.limit_info(now, limit, levels)) else {
            keys.for_each(drop);
            return (Vec::new(), None);
        };
        let (table_time, new_builder) =
            (self.table_time(now), || RecordsBuilder::new(info, MAX_RECORD_BYTES));
        let (mut records, mut builder, mut left_over) = (Vec::new(), new_builder(), None);
        for copy in keys.filter_map(|key| table.keys.copy_of(table_time, &meter, key)) {
            let totals = self.totals_by_actor(&copy);
            let (first, rest) = totals.split_at(totals.len().min(RecordsBuilder::MAX_TOTALS));
            if !builder.push(copy.key.0, copy.used, first) {
                left_over = Some(copy.key);
                break;
            }
            for chunk in rest.chunks(RecordsBuilder::MAX_TOTALS) {
                let mut extra = new_builder();
                extra.push(copy.key.0, copy.used, chunk);
                records.extend(extra.finish());
            }
        }
        records.extend(builder.finish());
        (records, left_over)
    }

    /// Applies [`OwnerTables::copy_levels_to_local_table`] to all limits.
    pub(in crate::limits::sync) fn copy_all_levels(&self, now: Instant, levels: &dyn LevelSink) {
        self.limits().for_each(|limit| self.copy_levels_to_local_table(now, limit, levels));
    }

    /// Copies the levels of an owner table to the local table, which is about to decide on its own.
    pub(super) fn copy_levels_to_local_table(
        &self,
        now: Instant,
        limit: LimitId,
        levels: &dyn LevelSink,
    ) {
        let Some((table, meter)) = self.tables.get(&limit).zip(self.meter(limit, levels)) else {
            return;
        };
        let table_time = self.table_time(now);
        for key in table.keys.keys_in_use(table_time, &meter, 0..usize::MAX, MIN_REFILL_TIME) {
            if let Some(level) = table.keys.level_of(table_time, &meter, key) {
                levels.apply_low_level(now, limit, key, level as f32);
            }
        }
    }

    /// Returns each reporting node of `copy`, with its cumulative total and its share of the usage.
    pub(in crate::limits::sync) fn totals_by_actor(
        &self,
        copy: &KeyCopy,
    ) -> Vec<(Actor, u32, f64)> {
        let with_actor =
            |&(reporter, total, share)| Some((self.reporters.actor(reporter)?, total, share));
        copy.totals.iter().filter_map(with_actor).collect()
    }
}
