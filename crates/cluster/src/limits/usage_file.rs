//! The format of `usage.bin`, which preserves rate limit usage across restarts.
//!
//! ```text
//!   file    | "tidegate usage 1\n" | block … | SipHash of all preceding bytes 8 |
//!   block   | table 1 | Unix milliseconds 8 | length 2 | UsageRecords, resets, an identity or a tier ID |
//! ```
//!
//! Numbers are big-endian. A reader skips blocks of an unknown table.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tidegate_base::common::id::stable_hash;
use tidegate_base::common::{Actor, BootId, KeyHash, LimitId, NodeId};
use tidegate_limits::cluster_api::{LevelSink, LimitIdentity, SavedBuckets};
use tidegate_limits::usage_ids::{ListId, Salt, UsageIds};

use crate::wire::encoding::{decode, encode};
use crate::wire::limits::WireAlgorithm;
use crate::wire::usage::{LimitInfo, MAX_RESET_ROWS, ResetRow, UsageRecords, UsageRow};

const MAGIC: &[u8] = b"tidegate usage 1\n";
/// The table number of a block of resets.
const RESETS: u8 = 3;
/// The table number of a block with the identity of one limit.
const IDENTITY: u8 = 4;
/// The table number of a block of admissions that no owner has counted. Its only actor identifies
/// the period of node scope.
const UNREPORTED: u8 = 5;
/// The table number of a block with the tier ID of one plan.
const PLAN: u8 = 6;
/// Like [`PLAN`], for a plan whose owner table needs no usage from the other plans.
const COMPLETE_PLAN: u8 = 7;
/// The table number of the block with the salt of all keys.
const SALT: u8 = 16;
/// The table number of a block with the ID of one list of limits.
const LIST: u8 = 17;
/// The table number of a block with the next part of the layout, which is JSON.
const LAYOUT: u8 = 18;
/// Bytes in a block of the layout. This keeps a block below the decoder's memory limit.
const LAYOUT_BYTES_PER_BLOCK: usize = 4096;
/// Rows in a block of local buckets. This keeps a block below the decoder's memory limit.
const LOCAL_ROWS_PER_BLOCK: usize = 128;

/// The table that a block belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// The cluster's usage of the keys that the node owns.
    Owned = 1,
    /// The node's local buckets.
    Local = 2,
}

/// The reason why a usage file cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageFileError {
    /// The first line is wrong.
    #[error("not a usage file of format version 1")]
    UnknownFormat,
    /// The checksum or a block is wrong.
    #[error("the file is truncated or corrupt")]
    Corrupt,
}

/// The content of a usage file other than the owner tables and the local buckets.
#[derive(Default)]
pub(super) struct Metadata {
    /// The resets that have not expired.
    pub(super) resets: Vec<ResetRow>,
    pub(super) identities: Vec<LimitIdentity>,
    pub(super) plans: Vec<LimitId>,
    pub(super) complete_plans: Vec<LimitId>,
    unreported: Vec<UsageRecords>,
    salt: Option<Salt>,
    lists: Vec<ListId>,
    layout: Vec<u8>,
}

/// The part of a usage file that a node needs before it builds its limiters.
#[derive(Debug)]
pub struct SavedIds {
    /// `None` in a file of 0.7.0 or earlier.
    pub ids: Option<UsageIds>,
    /// Whether the file has an owner table, which a standalone node never saves.
    pub has_owner_table: bool,
}

impl Metadata {
    /// The admissions that no owner has counted. Restore them after the local buckets.
    pub(super) fn unreported(&self, now: Instant) -> impl Iterator<Item = SavedBuckets> {
        self.unreported.iter().filter_map(move |records| {
            let node_period = Some(records.actors.first()?.node.0);
            Some(SavedBuckets { node_period, ..local_buckets(now, records)? })
        })
    }
}

/// A usage file under construction.
#[derive(Debug)]
pub struct UsageFile(Vec<u8>);

impl Default for UsageFile {
    fn default() -> Self {
        UsageFile(MAGIC.to_vec())
    }
}

impl UsageFile {
    /// Appends records that were current at `unix_ms`.
    pub fn push(&mut self, table: Table, unix_ms: u64, records: &UsageRecords) {
        self.push_block(table as u8, unix_ms, records);
    }

    /// Appends resets whose lifetimes were current at `unix_ms`.
    pub fn push_resets(&mut self, unix_ms: u64, rows: &[ResetRow]) {
        rows.chunks(MAX_RESET_ROWS).for_each(|rows| self.push_block(RESETS, unix_ms, &rows));
    }

    /// Appends the salt of all keys. If a file has several salts, the last one applies.
    pub fn push_salt(&mut self, unix_ms: u64, salt: Salt) {
        self.push_block(SALT, unix_ms, &salt);
    }

    /// Appends the identities of the limits in `levels`, so that the next process finds their usage
    /// even if its configuration gives them other IDs. Also lists their plans, so that the next
    /// process can recognize new plans.
    pub fn push_identities(&mut self, unix_ms: u64, levels: &dyn LevelSink) {
        if let Some(ids) = levels.weighed_usage_ids() {
            self.push_salt(unix_ms, ids.salt);
            ids.lists.iter().for_each(|list| self.push_block(LIST, unix_ms, list));
            let layout = serde_json::to_vec(&*ids.layout).unwrap_or_default();
            for part in layout.chunks(LAYOUT_BYTES_PER_BLOCK) {
                self.push_block(LAYOUT, unix_ms, &part);
            }
        }
        for identity in levels.identities() {
            self.push_block(IDENTITY, unix_ms, &identity);
        }
        for plan in levels.plan_ids() {
            self.push_block(PLAN, unix_ms, &plan.0);
        }
    }

    /// Records that the owner table of `plan` needs no usage from the other plans.
    pub(super) fn push_complete_plan(&mut self, unix_ms: u64, plan: LimitId) {
        self.push_block(COMPLETE_PLAN, unix_ms, &plan.0);
    }

    /// Appends a block: the table number, the time, the length of the content, and the content.
    fn push_block(&mut self, table: u8, unix_ms: u64, content: &impl Serialize) {
        let mut body = Vec::new();
        encode(content, &mut body);
        self.0.push(table);
        self.0.extend(unix_ms.to_be_bytes());
        self.0.extend((body.len() as u16).to_be_bytes());
        self.0.extend(body);
    }

    /// Appends local buckets that were current at `unix_ms`.
    pub fn push_local(&mut self, unix_ms: u64, saved: &SavedBuckets) {
        let window_left = saved.window_left.as_millis() as u64;
        let counts = saved.algorithm.into();
        let limit = LimitInfo {
            id: saved.limit.0,
            algorithm: counts,
            max_keys: 0,
            window_left_ms: window_left,
        };
        let table = if saved.node_period.is_some() { UNREPORTED } else { Table::Local as u8 };
        // The format has no field for the period of node scope, so it is stored as an actor.
        let period = saved.node_period.map(|id| Actor { node: NodeId(id), boot: BootId::new(0) });
        if saved.used.is_empty() && period.is_none() {
            // An upgrade also passes on the quotas of unused tiers.
            self.push_block(
                table,
                unix_ms,
                &UsageRecords { limit, actors: Vec::new(), rows: Vec::new() },
            );
        }
        for chunk in saved.used.chunks(LOCAL_ROWS_PER_BLOCK) {
            let rows =
                chunk.iter().map(|(key, used)| UsageRow::new(key.0.to_be_bytes(), *used, &[]));
            let records =
                UsageRecords { limit, actors: Vec::from_iter(period), rows: rows.collect() };
            self.push_block(table, unix_ms, &records);
        }
    }

    /// Appends the blocks of a complete file.
    ///
    /// # Errors
    /// The file is damaged or has another format.
    pub fn append(&mut self, file: &[u8]) -> Result<(), UsageFileError> {
        read(file, 0, |_, _| ())?;
        self.0.extend_from_slice(&file[MAGIC.len()..file.len() - size_of::<u64>()]);
        Ok(())
    }

    /// The number of bytes so far.
    pub(crate) fn size(&self) -> usize {
        self.0.len()
    }

    /// Returns the complete file.
    pub fn finish(mut self) -> Vec<u8> {
        let checksum = stable_hash(0, &self.0);
        self.0.extend(checksum.to_be_bytes());
        self.0
    }
}

/// Passes each block to `restore`, aged to `unix_ms`: refill is subtracted, and blocks of past
/// windows are skipped.
///
/// # Errors
/// The file is damaged or has another format.
pub fn read(
    bytes: &[u8],
    unix_ms: u64,
    restore: impl FnMut(Table, UsageRecords),
) -> Result<(), UsageFileError> {
    read_with_metadata(bytes, unix_ms, restore).map(drop)
}

/// Reads the IDs under which the file's usage was counted.
///
/// # Errors
/// The file is damaged or has another format.
pub fn read_ids(bytes: &[u8]) -> Result<SavedIds, UsageFileError> {
    let mut has_owner_table = false;
    let Metadata { salt, lists, layout, .. } =
        read_with_metadata(bytes, 0, |table, _| has_owner_table |= table == Table::Owned)?;
    // A file of 0.8.0 has no layout.
    let layout = Arc::new(serde_json::from_slice(&layout).unwrap_or_default());
    let ids =
        salt.map(|salt| UsageIds { salt, lists: lists.into(), layout, ..UsageIds::default() });
    Ok(SavedIds { ids, has_owner_table })
}

/// Merges all blocks into the local tables of `levels`.
///
/// # Errors
/// The file is damaged or has another format.
pub fn restore_locally(
    (now, unix_ms): (Instant, u64),
    bytes: &[u8],
    levels: &dyn LevelSink,
) -> Result<(), UsageFileError> {
    let mut buckets = Vec::new();
    let metadata = read_with_metadata(bytes, unix_ms, |_, records| {
        if let Some(saved) = local_buckets(now, &records) {
            saved.append_to(&mut buckets);
        }
    })?;
    buckets.extend(metadata.unreported(now));
    levels.restore_identities(metadata.identities);
    levels.restore_plan_ids(metadata.plans);
    buckets.into_iter().for_each(|saved| levels.restore_buckets(saved));
    Ok(())
}

/// Like [`read`], and returns the other blocks.
pub(super) fn read_with_metadata(
    bytes: &[u8],
    unix_ms: u64,
    mut restore: impl FnMut(Table, UsageRecords),
) -> Result<Metadata, UsageFileError> {
    use UsageFileError::{Corrupt, UnknownFormat};
    if !bytes.starts_with(MAGIC) {
        // A file that ends within the magic line is truncated, rather than of another format.
        return Err(if MAGIC.starts_with(bytes) { Corrupt } else { UnknownFormat });
    }
    let (content, checksum) = bytes.split_last_chunk::<8>().ok_or(Corrupt)?;
    if stable_hash(0, content) != u64::from_be_bytes(*checksum) {
        return Err(Corrupt);
    }
    let mut rest = content.strip_prefix(MAGIC).ok_or(Corrupt)?;
    let mut metadata = Metadata::default();
    while let Some((table, tail)) = rest.split_first() {
        let (saved_ms, tail) = tail.split_first_chunk::<8>().ok_or(Corrupt)?;
        let (length, tail) = tail.split_first_chunk::<2>().ok_or(Corrupt)?;
        let (body, tail) =
            tail.split_at_checked(u16::from_be_bytes(*length).into()).ok_or(Corrupt)?;
        rest = tail;
        // If the clock went backward, no time has passed.
        let elapsed = Duration::from_millis(unix_ms.saturating_sub(u64::from_be_bytes(*saved_ms)));
        if *table == IDENTITY {
            metadata.identities.push(decode(body).map_err(|_| Corrupt)?);
        } else if *table == SALT {
            metadata.salt = Some(decode(body).map_err(|_| Corrupt)?);
        } else if *table == LIST {
            metadata.lists.push(decode(body).map_err(|_| Corrupt)?);
        } else if *table == LAYOUT {
            metadata.layout.extend(decode::<Vec<u8>>(body).map_err(|_| Corrupt)?);
        } else if *table == PLAN {
            metadata.plans.push(LimitId(decode(body).map_err(|_| Corrupt)?));
        } else if *table == COMPLETE_PLAN {
            metadata.complete_plans.push(LimitId(decode(body).map_err(|_| Corrupt)?));
        } else if *table == UNREPORTED {
            metadata.unreported.push(decode(body).map_err(|_| Corrupt)?);
        } else if *table == RESETS {
            let rows: Vec<ResetRow> = decode(body).map_err(|_| Corrupt)?;
            metadata.resets.extend(rows.into_iter().filter_map(|row| {
                let ttl_secs = row.ttl_secs.checked_sub(elapsed.as_secs().try_into().ok()?)?;
                Some(ResetRow { ttl_secs, ..row })
            }));
        }
        // Only usage blocks continue. Metadata was handled above, and unknown tables are skipped.
        let known = [Table::Owned, Table::Local].into_iter().find(|known| *known as u8 == *table);
        let Some(table) = known else { continue };
        if let Some(records) = age_records(decode(body).map_err(|_| Corrupt)?, elapsed) {
            restore(table, records);
        }
    }
    Ok(metadata)
}

/// Converts a block of [`Table::Local`] to buckets that are current at `now`. Returns `None` if the
/// block has an invalid algorithm.
pub fn local_buckets(now: Instant, records: &UsageRecords) -> Option<SavedBuckets> {
    Some(SavedBuckets {
        limit: LimitId(records.limit.id),
        algorithm: records.limit.algorithm.to_algorithm()?,
        at: now,
        window_left: Duration::from_millis(records.limit.window_left_ms),
        used: records
            .rows
            .iter()
            .map(|row| (KeyHash::from_be_bytes(row.key), row.exact_used()))
            .collect(),
        node_period: None,
    })
}

/// Subtracts the refill during `elapsed`. Returns `None` if the records' window has ended.
fn age_records(mut records: UsageRecords, elapsed: Duration) -> Option<UsageRecords> {
    match records.limit.algorithm {
        WireAlgorithm::Bucket { rate, .. } => {
            let refill = rate * elapsed.as_secs_f64();
            for row in &mut records.rows {
                let totals = Vec::from_iter(row.exact_totals());
                *row = UsageRow::new(row.key, row.exact_used() - refill, &totals);
            }
        }
        WireAlgorithm::Window { .. } => {
            let remaining_ms =
                records.limit.window_left_ms.saturating_sub(elapsed.as_millis() as u64);
            records.limit.window_left_ms =
                Some(remaining_ms).filter(|remaining_ms| *remaining_ms > 0)?;
        }
    }
    records.rows.retain(|row| row.used > 0.0);
    Some(records)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidegate_base::common::{KeyHash, LimitId, time};
    use tidegate_limits::{Algorithm, Quota};

    use super::*;

    const SAVED_MS: u64 = 1_000_000;

    /// A file in which one key has used 10 tokens of a bucket and 10 of a window that ends in a
    /// minute.
    fn sample_file() -> Vec<u8> {
        let bucket = Algorithm::TokenBucket(Quota { rate: 0.1, burst: 100.0 });
        let window =
            WireAlgorithm::Window { limit: 100, window_ms: 3_600_000 }.to_algorithm().unwrap();
        let mut file = UsageFile::default();
        for (algorithm, seconds_left) in [(bucket, 0), (window, 60)] {
            let (window_left, used) = (Duration::from_secs(seconds_left), vec![(KeyHash(7), 10.0)]);
            let at = time::now();
            file.push_local(
                SAVED_MS,
                &SavedBuckets {
                    limit: LimitId(1),
                    algorithm,
                    at,
                    window_left,
                    used,
                    node_period: None,
                },
            );
        }
        file.finish()
    }

    fn usage_at(bytes: &[u8], unix_ms: u64) -> Result<Vec<f32>, UsageFileError> {
        let mut used = Vec::new();
        read(bytes, unix_ms, |_, records| used.extend(records.rows.iter().map(|row| row.used)))?;
        Ok(used)
    }

    #[test]
    fn downtime_refills_buckets_and_ends_windows() {
        assert_eq!(usage_at(&sample_file(), SAVED_MS + 50_000), Ok(vec![5.0, 10.0]));
        assert_eq!(usage_at(&sample_file(), SAVED_MS + 60_000), Ok(vec![4.0]));
        assert_eq!(usage_at(&sample_file(), SAVED_MS + 200_000), Ok(vec![]));
        assert_eq!(usage_at(&sample_file(), 0), Ok(vec![10.0, 10.0]));
    }

    #[test]
    fn every_truncation_and_bit_flip_is_detected() {
        let file = sample_file();
        for index in 0..file.len() {
            assert_eq!(usage_at(&file[..index], SAVED_MS), Err(UsageFileError::Corrupt));
            let mut flipped = file.clone();
            flipped[index] ^= 1;
            assert!(usage_at(&flipped, SAVED_MS).is_err(), "byte {index}");
        }
    }

    proptest! {
        #[test]
        fn corruption_with_valid_checksum_yields_only_positive_usage(
            edits in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let mut content = sample_file();
            content.truncate(content.len() - 8);
            for (index, byte) in edits {
                *index.get_mut(&mut content[MAGIC.len()..]) = byte;
            }
            let used = usage_at(&UsageFile(content).finish(), SAVED_MS).unwrap_or_default();
            prop_assert!(used.iter().all(|used| *used > 0.0));
        }
    }
}
