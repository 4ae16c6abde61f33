//! The identity that `tidegate restore` gives to a cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;

/// Starts a marker. The hash of a key file never starts like this.
const MARKER_PREFIX: &str = "restore:";

/// The restore from which a cluster's state descends. The field names are a file and wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The ID of the backup.
    pub(super) backup: String,
    /// The time of the restore, in Unix milliseconds.
    pub(super) restored_ms: u64,
    /// When the restored node first admitted a peer.
    pub(super) formed_ms: Option<u64>,
    /// The members at the time of the backup. A backup of 0.6.0 lists none.
    pub(super) former_nodes: BTreeSet<NodeId>,
    /// The cluster addresses of those members, which the restored cluster contacts.
    #[serde(default)]
    pub(super) former_addresses: BTreeSet<SocketAddr>,
}

/// The contents of `cluster.json` until the restored node starts. Such a file counts as a missing
/// record.
#[derive(Serialize, Deserialize)]
pub(super) struct InitialRecord {
    pub(super) origin: Origin,
}

impl Origin {
    pub(crate) fn new(backup: String, restored_ms: u64, former_nodes: BTreeSet<NodeId>) -> Origin {
        let former_addresses = BTreeSet::new();
        Origin { backup, restored_ms, formed_ms: None, former_nodes, former_addresses }
    }

    pub(crate) fn with_former_addresses(self, former_addresses: BTreeSet<SocketAddr>) -> Origin {
        Origin { former_addresses, ..self }
    }

    /// Encodes the `cluster.json` of a node that has just been restored.
    pub(crate) fn into_initial_record(self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec_pretty(&InitialRecord { origin: self })
    }

    /// The value that a restored cluster uses in place of the hash of a previous key file. Nodes store
    /// that value, pass it on to new nodes, and stay apart from nodes with another value.
    pub(super) fn marker(&self) -> String {
        format!("{MARKER_PREFIX}{}:{}", self.restored_ms, self.backup)
    }

    /// Recovers an origin from a record of 0.6.0, which has only the marker.
    pub(super) fn from_marker(marker: &str) -> Option<Origin> {
        let (restored_ms, backup) = marker.strip_prefix(MARKER_PREFIX)?.split_once(':')?;
        let origin = Origin::new(backup.to_owned(), restored_ms.parse().ok()?, BTreeSet::new());
        // The earliest possible time keeps this cluster apart from all later restores.
        Some(Origin { formed_ms: Some(origin.restored_ms), ..origin })
    }

    /// Combines the knowledge of two nodes of one cluster, which admit each other at `unix_ms`.
    pub(super) fn merge(mut self, other: &Origin, unix_ms: u64) -> Origin {
        self.restored_ms = self.restored_ms.min(other.restored_ms);
        self.formed_ms =
            [self.formed_ms, other.formed_ms, Some(unix_ms)].into_iter().flatten().min();
        self.former_nodes.extend(&other.former_nodes);
        self.former_addresses.extend(&other.former_addresses);
        self
    }
}

/// Parses the marker of a restore and encodes it again, for the fuzzer.
pub fn reencode_restore_marker(marker: &str) -> Option<String> {
    Origin::from_marker(marker).map(|origin| origin.marker())
}

/// Whether `previous_keys` identifies a key file, rather than being absent or a marker.
pub(super) fn is_key_file(previous_keys: Option<&str>) -> bool {
    previous_keys.is_some_and(|value| !value.starts_with(MARKER_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_keeps_the_backup_and_the_time() {
        let origin = Origin::new("a:b".to_owned(), 7, [NodeId(1)].into());
        assert_eq!(origin.marker(), "restore:7:a:b");
        let parsed = Origin::from_marker(&origin.marker()).unwrap();
        assert_eq!((&*parsed.backup, parsed.restored_ms, parsed.formed_ms), ("a:b", 7, Some(7)));
        for invalid in ["", "0123456789abcdef", "restore:", "restore:7", "restore:x:a"] {
            assert_eq!(Origin::from_marker(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn merge_keeps_the_earliest_times() {
        let origin = |restored_ms| Origin::new("a".to_owned(), restored_ms, BTreeSet::new());
        let merged = origin(2).merge(&origin(1), 5);
        assert_eq!((merged.restored_ms, merged.formed_ms), (1, Some(5)));
        assert_eq!(origin(8).merge(&merged, 9), merged);
    }
}
