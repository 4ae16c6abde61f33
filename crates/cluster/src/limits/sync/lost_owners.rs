//! Finds the keys whose owner and backup have both failed, and gives their new owners the usage
//! that this node has seen.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::LevelSink;

use super::tables::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::links::LOSS_TIMEOUT;
use crate::limits::owners::{KeyOwners, Owners};

/// Members that are removed within this time of each other may have failed together.
const SERIES_GAP: Duration = Duration::from_secs(60);

/// The current series of removed members.
#[derive(Debug, Default)]
pub(super) struct LostOwners(Option<Series>);

#[derive(Debug)]
struct Series {
    /// The owners before the first removal. Failures are detected one after another, and a backup
    /// that is appointed in between may never receive its copy.
    owners: Owners,
    last_removal: Instant,
    /// The failures that have been handled.
    failed: BTreeSet<Actor>,
}

impl Series {
    /// A member that leaves gracefully hands its keys over, so only a failure continues a series.
    fn has_ended(&self, now: Instant) -> bool {
        self.failed.is_empty() || now >= self.last_removal + SERIES_GAP
    }
}

impl LostOwners {
    /// Records that the owners change from `former` to `current`.
    pub(super) fn record_change(&mut self, now: Instant, former: &Owners, current: &Owners) {
        let has_other_member = |owners: &Owners, other: &Owners| {
            owners.members().iter().any(|member| !other.members().contains(member))
        };
        let has_joiner = has_other_member(current, former);
        self.0.take_if(|series| has_joiner || series.has_ended(now));
        if has_other_member(former, current) {
            let series = self.0.get_or_insert_with(|| Series {
                owners: former.clone(),
                last_removal: now,
                failed: BTreeSet::new(),
            });
            series.last_removal = now;
        }
    }

    /// Whether a member has failed so recently that requests may still be waiting because of it.
    pub(super) fn has_recent_failure(&self, now: Instant) -> bool {
        let is_recent = |series: &Series| now < series.last_removal + LOSS_TIMEOUT;
        self.0.as_ref().is_some_and(|series| !series.failed.is_empty() && is_recent(series))
    }

    /// Whether this node was the owner or the backup of a key before any recent failures.
    pub(super) fn has_full_copy(
        &self,
        tables: &OwnerTables,
        now: Instant,
        (limit, key): LimitedKey,
    ) -> bool {
        let series = self.0.as_ref().filter(|series| !series.has_ended(now));
        let owners = series.map_or(tables.owners(), |series| &series.owners);
        let owners = owners.for_key(tables.owners().family(limit), key);
        owners.is_some_and(|owners| owners.contains(tables.local()))
    }

    /// Merges the seen usage of each key that the `failed` members have newly left without a copy.
    pub(super) fn recover_usage(
        &mut self,
        tables: &mut OwnerTables,
        now: Instant,
        failed: &BTreeSet<Actor>,
        levels: &dyn LevelSink,
    ) {
        let Some(series) = &mut self.0 else { return };
        let members = series.owners.members().iter().copied();
        let failed: BTreeSet<Actor> = members.filter(|member| failed.contains(member)).collect();
        if failed.is_subset(&series.failed) {
            return;
        }
        let handled = std::mem::replace(&mut series.failed, failed);
        if series.failed.len() < 2 {
            return;
        }
        let are_lost = |owners: KeyOwners, lost: &BTreeSet<Actor>| {
            owners.iter().all(|owner| lost.contains(&owner))
        };
        let Some(catalog) = tables.catalog().cloned() else { return };
        for &limit in &catalog.configured {
            if !tables.keeps_seen_usage(limit, levels) {
                continue;
            }
            let family = tables.owners().family(limit);
            for key in levels.seen_keys(now, limit) {
                let Some(owners) = series.owners.for_key(family, key) else { continue };
                if are_lost(owners, &series.failed) && !are_lost(owners, &handled) {
                    tables.merge_seen_usage(now, (limit, key), levels);
                }
            }
        }
    }
}
