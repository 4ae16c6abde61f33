//! Finds the keys whose leases an owner must review: all keys at the start of a term, and afterward
//! those whose usage grows without a claim.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::LimitId;
use tidegate_limits::slow_lease_size;

use super::{OwnerTables, SCAN_STEP};
use crate::limits::LimitedKey;

/// A search through the tables of the slow limits with leases.
#[derive(Debug)]
pub(in crate::limits::sync) struct KeyScan {
    /// The tables that are left. The last one is being scanned.
    limits: Vec<LimitId>,
    position: usize,
}

impl OwnerTables {
    /// The lease of each node, if `limit` is a slow limit with leases. It is 0 for a small quota.
    pub(in crate::limits::sync) fn slow_lease(&self, limit: LimitId) -> Option<u32> {
        let burst = *self.catalog.as_ref()?.slow_leases.get(&limit)?;
        Some(slow_lease_size(burst, self.owners.members().len() as u32))
    }

    /// Whether `limit` is one of this node's limits with cluster scope.
    pub(in crate::limits::sync) fn is_configured(&self, limit: LimitId) -> bool {
        self.catalog.as_ref().is_some_and(|catalog| catalog.configured.contains(&limit))
    }

    /// A digest of the members and the slow limits. Nodes use leases only while all have the same.
    pub(in crate::limits::sync) fn lease_basis(&self) -> u64 {
        let limits = self.catalog.as_ref().map_or(0, |catalog| catalog.lease_digest);
        limits ^ u64::from(self.owners.digest())
    }

    /// Whether any limit has leases at the current cluster size.
    pub(in crate::limits::sync) fn has_slow_leases(&self) -> bool {
        let nodes = self.owners.members().len() as u32;
        let Some(catalog) = &self.catalog else { return false };
        nodes > 1 && catalog.slow_leases.values().any(|burst| slow_lease_size(*burst, nodes) > 0)
    }

    /// Starts a scan. It includes former tiers, because their usage counts in the current ones.
    pub(in crate::limits::sync) fn scan_leased_keys(&mut self) -> KeyScan {
        self.grown_keys.get_or_insert_default();
        let leased = self.catalog.iter().flat_map(|catalog| catalog.slow_leases.keys());
        let families: BTreeSet<_> = leased.map(|limit| self.owners.family(*limit)).collect();
        let limits = self.limits().filter(|limit| {
            families.contains(&self.resolve_limit_id(self.owners.family(*limit).0))
        });
        KeyScan { limits: limits.collect(), position: 0 }
    }

    /// Returns the keys with usage among the next `SCAN_STEP` entries, or `None` after the last.
    pub(in crate::limits::sync) fn next_keys(
        &self,
        now: Instant,
        scan: &mut KeyScan,
    ) -> Option<Vec<LimitedKey>> {
        scan.limits.last()?;
        let (mut keys, mut budget) = (Vec::new(), SCAN_STEP);
        while budget > 0
            && let Some(&limit) = scan.limits.last()
        {
            if let Some(table) = self.tables.get(&limit) {
                let positions = scan.position..scan.position + budget;
                let in_use = table.keys.keys_in_use(
                    self.table_time(now),
                    &table.meter,
                    positions.clone(),
                    Duration::ZERO,
                );
                keys.extend(in_use.map(|key| (limit, key)));
                if positions.end < table.keys.capacity() {
                    scan.position = positions.end;
                    break;
                }
                keys.extend(table.keys.evicted_keys().into_iter().map(|key| (limit, key)));
                budget -= table.keys.capacity().saturating_sub(positions.start).max(1);
            }
            scan.limits.pop();
            scan.position = 0;
        }
        Some(keys)
    }

    /// Records that the usage of `key` has grown without a claim.
    pub(in crate::limits::sync) fn record_growth(&mut self, key: LimitedKey) {
        if let Some(keys) = &mut self.grown_keys {
            keys.push(key);
        }
    }

    /// Takes the keys whose usage has grown. Unless they are `needed`, none are recorded until the
    /// next scan.
    pub(in crate::limits::sync) fn take_grown_keys(&mut self, needed: bool) -> Vec<LimitedKey> {
        if !needed {
            self.grown_keys = None;
        }
        self.grown_keys.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
