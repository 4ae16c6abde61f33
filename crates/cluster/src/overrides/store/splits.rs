//! Reads and writes the rows of each route's split as one last-writer-wins register.

use std::collections::HashMap;
use std::time::Instant;

use tidegate_base::common::{NodeName, RuleName};

use super::{OverrideStore, StoreFull};
use crate::crdt::Register;
use crate::overrides::entry::{Override, OverrideKey, OverrideValue};
use crate::overrides::split::Split;

/// How much later the copy of a split is than its original. The automatic reset that ends a split
/// is 2 later, so it never replaces the copy, and a copy back to the first route replaces that reset.
const COPY_VERSION_STEP: u64 = 3;

/// A split and its origin.
#[derive(Clone, Debug)]
pub struct IssuedSplit {
    /// The weights.
    pub split: Split,
    /// The node that received the command.
    pub issued_by: NodeName,
    /// Approximate issue time, in Unix milliseconds.
    pub since_ms: u64,
}

impl IssuedSplit {
    /// Whether this restores the configured weights.
    pub fn is_reset(&self) -> bool {
        self.split.weights.is_empty()
    }

    /// The same split for the renamed `route`. Its version is derived from this one, so that a node
    /// that learns of the rename late cannot undo a newer command.
    pub fn copy_to(&self, route: &RuleName) -> IssuedSplit {
        IssuedSplit {
            split: Split { route: route.clone(), ..self.split.clone() },
            issued_by: self.issued_by.clone(),
            since_ms: self.since_ms.saturating_add(COPY_VERSION_STEP),
        }
    }

    /// Whether this has the version of a copy of `original`. A copy may name its groups differently.
    pub fn is_copy_of(&self, original: &IssuedSplit) -> bool {
        original.since_ms.saturating_add(COPY_VERSION_STEP) == self.since_ms
            && original.split.weights.len() == self.split.weights.len()
    }
}

impl OverrideStore {
    /// The latest split of each route, unless it was reset.
    pub fn splits(&self) -> HashMap<RuleName, IssuedSplit> {
        let mut latest = self.splits_and_resets();
        latest.retain(|_, issued| !issued.is_reset());
        latest
    }

    /// The latest split or reset of each route.
    pub fn splits_and_resets(&self) -> HashMap<RuleName, IssuedSplit> {
        let mut rows: Vec<_> = self.split_rows().collect();
        // Oldest first, so that each route's latest row overwrites the others.
        rows.sort_by_key(|(_, register)| (register.version, register.writer));
        let mut latest = HashMap::new();
        for (split, register) in rows {
            let (issued_by, since_ms) = (register.value.issued_by.clone(), register.version);
            latest.insert(split.route.clone(), IssuedSplit { split, issued_by, since_ms });
        }
        latest
    }

    /// Writes `split`, lifts the rows that it supersedes, and returns the changed keys.
    pub(in crate::overrides) fn issue_split(
        &mut self,
        now: Instant,
        unix_ms: u64,
        split: &Split,
    ) -> Result<Vec<OverrideKey>, StoreFull> {
        let (mut keys, mut version) = (vec![split.key()], unix_ms);
        for (old, register) in self.split_rows().filter(|(old, _)| old.route == split.route) {
            // The lift takes the next version, and the new split must outrank it.
            version = version.max(register.version + 2);
            if old != *split && register.value.is_active(now) {
                keys.push(old.key());
            }
        }
        // The key encodes the weights. The value removes a backend that cannot exist.
        self.issue(now, version, &keys[0], OverrideValue::Remove { fingerprint: 0 }, None)?;
        for key in &keys[1..] {
            // With a time of 0, the lift gets the version right after the row that it lifts.
            self.issue(now, 0, key, OverrideValue::Lifted, None)?;
        }
        Ok(keys)
    }

    fn split_rows(&self) -> impl Iterator<Item = (Split, &Register<Override>)> {
        self.backends
            .iter()
            .filter_map(|(key, register, _)| Some((Split::from_key(key)?, register)))
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{Actor, BootId, Endpoint, NodeId, time};

    use super::super::TOMBSTONE_RETENTION;
    use super::*;
    use crate::overrides::row::OverrideRow;
    use crate::overrides::split::MAX_SPLIT_GROUPS;

    fn store(node: u64) -> OverrideStore {
        OverrideStore::new(Actor { node: NodeId(node), boot: BootId::new(0) }, &"n".into())
    }

    /// Returns the new row, followed by the lifts.
    fn issue(store: &mut OverrideStore, unix_ms: u64, weights: &[u16]) -> Vec<OverrideRow> {
        let backend_hashes = vec![9; Split::max_backend_hashes(weights.len()).min(weights.len())];
        let split = Split {
            route: "web/a".into(),
            weights: weights.to_vec(),
            fingerprint: 7,
            backend_hashes,
        };
        let keys = store.issue_split(time::now(), unix_ms, &split).unwrap();
        keys.iter().map(|key| store.row(time::now(), key).unwrap()).collect()
    }

    /// Merges `rows`, and returns the weights that apply afterward.
    fn merge(store: &mut OverrideStore, rows: &[OverrideRow]) -> Vec<u16> {
        for row in rows {
            store.merge(time::now(), row);
        }
        store.splits().into_values().flat_map(|issued| issued.split.weights).collect()
    }

    #[test]
    fn split_changes_atomically_despite_reordering_and_a_clock_step() {
        let (mut issuer, mut peer) = (store(1), store(2));
        assert_eq!(merge(&mut peer, &issue(&mut issuer, 900, &[80, 20])), [80, 20]);
        let rows = issue(&mut issuer, 100, &[50, 50]);
        assert_eq!(merge(&mut peer, &rows[1..]), [80, 20]);
        assert_eq!(merge(&mut peer, &rows[..1]), [50, 50]);
        assert_eq!(merge(&mut peer, &issue(&mut issuer, 100, &[80, 20])), [80, 20]);
        assert_eq!(peer.digest(), issuer.digest());
    }

    #[test]
    fn concurrent_splits_converge_and_a_reset_leaves_one_row() {
        let (mut left, mut right) = (store(1), store(2));
        let rows = [issue(&mut left, 5, &[1, 0]), issue(&mut right, 5, &[0, 1])].concat();
        assert_eq!(merge(&mut left, &rows), merge(&mut right, &rows));
        assert!(merge(&mut right, &issue(&mut left, 6, &[])).is_empty());
        right.sweep(time::now() + TOMBSTONE_RETENTION * 2);
        assert_eq!(right.digest().count, 1);
        assert!(merge(&mut right, &rows).is_empty());
    }

    #[test]
    fn largest_split_is_a_valid_row() {
        let (mut issuer, weights) = (store(1), [u16::MAX; MAX_SPLIT_GROUPS]);
        issue(&mut issuer, 1, &weights);
        let rows = issuer.rows(time::now());
        let [OverrideRow::Backend(row)] = &rows[..] else { panic!("{rows:?}") };
        assert_eq!(row.backend.parse::<Endpoint>().unwrap().to_string(), row.backend);
        assert_eq!(merge(&mut store(2), &rows), weights);
        assert_eq!(issuer.backends().count(), 0);
    }
}
