//! Finds the peers whose keys files or htpasswd files differ from this node's.
//!
//! The configuration digest does not cover these files, so that a report can name the file that differs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_config::Plan;

/// The credential files of one node. The field names are a wire format.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FileChecksums {
    config_digest: String,
    /// One value per file. It has only 16 bits, so that it cannot confirm a guess of a password.
    checksums: Vec<u16>,
    #[serde(skip)]
    paths: Vec<String>,
}

/// The local files, and the last report of each peer that differed.
#[derive(Default)]
pub(super) struct DriftTable {
    pub(super) local: FileChecksums,
    peers: BTreeMap<String, Mismatch>,
}

struct Mismatch {
    files: FileChecksums,
    /// A single mismatch is normal while a file is being copied to the nodes.
    is_repeated: bool,
}

impl FileChecksums {
    /// Visits every key and user of `plan`.
    pub(super) fn of(plan: &Plan) -> Self {
        let mut all = FileChecksums::default();
        // The files of shared rules belong to the revision, which the nodes already compare.
        if plan.written.has_shared_rules() {
            return all;
        }
        all.config_digest.clone_from(&plan.digest);
        for (_, file) in plan.credential_files() {
            let sum = file.listed().map(|item| item.checksum).fold(0, u64::wrapping_add);
            all.checksums.push(sum as u16);
            all.paths.push(file.path().display().to_string());
        }
        all
    }

    /// The first local file that differs on `peer`. The files of another configuration are not
    /// comparable, and its digest already shows the drift.
    fn first_difference(&self, peer: &FileChecksums) -> Option<&str> {
        if self.config_digest != peer.config_digest {
            return None;
        }
        let index = self.checksums.iter().zip(&peer.checksums).position(|(a, b)| a != b)?;
        Some(&self.paths[index])
    }
}

impl DriftTable {
    pub(super) fn record(&mut self, peer: &str, files: FileChecksums) {
        let is_repeated = self.peers.remove(peer).is_some();
        if self.local.first_difference(&files).is_some() {
            self.peers.insert(peer.to_owned(), Mismatch { files, is_repeated });
        }
    }

    pub(super) fn retain_peers(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.peers.retain(|name, _| is_kept(name));
    }

    /// The peers whose last report differed, even if only once.
    pub(super) fn mismatched_peers(&self) -> impl Iterator<Item = &str> {
        self.peers.keys().map(String::as_str)
    }

    /// The name of each drifting peer, and the local path of a file that differs there.
    pub(super) fn drifting(&self) -> impl Iterator<Item = (&str, &str)> {
        let peers = self.peers.iter().filter(|(_, peer)| peer.is_repeated);
        peers.filter_map(|(name, peer)| Some((&**name, self.local.first_difference(&peer.files)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(digest: &str, checksum: u16) -> FileChecksums {
        let paths = vec!["keys.csv".to_owned()];
        FileChecksums { config_digest: digest.to_owned(), checksums: vec![checksum], paths }
    }

    #[test]
    fn drift_needs_two_mismatches_under_the_same_configuration() {
        let mut table = DriftTable { local: files("a", 1), ..DriftTable::default() };
        for (digest, checksum, count) in
            [("a", 2, 0), ("a", 2, 1), ("a", 1, 0), ("b", 2, 0), ("b", 2, 0)]
        {
            table.record("n2", files(digest, checksum));
            assert_eq!(table.drifting().count(), count);
        }
    }
}
