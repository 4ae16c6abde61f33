//! `cluster.json`: the settings and the peers with which the state has been used.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;
use tidegate_base::common::file::open;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::replication::Digest;
use tidegate_cluster::{ClusterPlan, MAX_MEMBERS, MemberView};

use super::evidence::{Doubt, Evidence};
use super::origin::{InitialRecord, Origin, is_key_file};
use crate::storage::registry::OWNER;

const TEMP_FILE: &str = "cluster.json.new";
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The field names are a file format, and part of the upgrade protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerRecord {
    pub(super) label: String,
    /// Identifies the key file, if there is one. Key rotation does not change it.
    pub(super) salt_hash: Option<String>,
    /// The `salt_hash` before the last change of the key file, or an [`Origin::marker`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) previous_keys: Option<String>,
    /// Whether the key file is new to this state, and no peer has been active with it yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_new_key_file: bool,
    pub(super) seeds: BTreeSet<String>,
    /// Since when the state has been used with this key file, in Unix milliseconds.
    pub(super) since_ms: u64,
    /// How long the state had existed by then.
    #[serde(default)]
    pub(super) earlier_ms: u64,
    pub(super) node: Option<NodeId>,
    /// This node, and its current and former peers.
    pub(super) nodes: BTreeSet<NodeId>,
    /// The `nodes` that have not been active members since the key file was replaced.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unchecked: BTreeSet<NodeId>,
    /// Set while the state is unverified.
    pub(super) doubt: Option<Doubt>,
    /// Whether the next start with the same settings must set the state aside.
    pub(super) is_foreign: bool,
    /// A record of 0.6.0 has only the marker; see [`OwnerRecord::origin`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<Origin>,
    /// The restored node that has rejected this node at startup. It counts after an upgrade, but
    /// not after a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replaced_by: Option<SocketAddr>,
}

impl OwnerRecord {
    /// The record of a node without state.
    pub(super) fn new(cluster: &ClusterPlan, unix_ms: u64) -> OwnerRecord {
        OwnerRecord {
            label: cluster.label.clone(),
            salt_hash: cluster.keys.as_ref().map(|keys| hash(&keys.keyring.salt().to_be_bytes())),
            seeds: cluster.peers.iter().map(ToString::to_string).collect(),
            since_ms: unix_ms,
            ..OwnerRecord::default()
        }
    }

    /// Returns `None` if the file is missing or damaged.
    pub(crate) fn read(dir: &Path) -> Option<OwnerRecord> {
        read_file(dir)
    }

    /// The origin that `tidegate restore` has left for the node's first start.
    pub(super) fn read_initial_origin(dir: &Path) -> Option<Origin> {
        read_file(dir).map(|InitialRecord { origin }| origin)
    }

    /// The restore from which the state descends.
    pub(super) fn origin(&self) -> Option<Origin> {
        self.origin.clone().or_else(|| Origin::from_marker(self.previous_keys.as_deref()?))
    }

    pub(crate) fn set_origin(&mut self, origin: Origin) {
        // The hash of a previous key file keeps other clusters apart just as well.
        if !is_key_file(self.previous_keys.as_deref()) {
            self.previous_keys = Some(origin.marker());
        }
        self.origin = Some(origin);
    }

    /// Records that this node has a peer in the cluster with `origin`.
    pub(super) fn adopt(&mut self, origin: &Origin, unix_ms: u64) {
        let own = self.origin().unwrap_or_else(|| origin.clone());
        self.set_origin(own.merge(origin, unix_ms));
    }

    /// Writes the file, unless it is up to date.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        if OwnerRecord::read(dir).as_ref() == Some(self) {
            return Ok(());
        }
        let bytes = serde_json::to_vec_pretty(self)?;
        let (temp_file, file) = (dir.join(TEMP_FILE), OWNER.path(dir));
        whole_file::replace_by(&temp_file, &file, &bytes, Access::PRIVATE)
    }

    /// The record for the same state under the settings of `fresh`. Changes accumulate until the
    /// state is verified, so a move in several steps equals a move in one.
    pub(super) fn with_settings_of(&self, fresh: &OwnerRecord) -> OwnerRecord {
        // `keys` is set if the key file has changed, and `seeds` if a seed has been added.
        let keys = self.salt_hash != fresh.salt_hash;
        let seeds = !fresh.seeds.is_subset(&self.seeds);
        let earlier = self.doubt.unwrap_or(Doubt::NO_RECORD);
        let doubt = Doubt { keys: keys || earlier.keys, seeds: seeds || earlier.seeds };
        let since_ms = if keys { fresh.since_ms } else { self.since_ms };
        let is_replaced = keys && self.salt_hash.is_some() && fresh.salt_hash.is_some();
        let has_new_key_file =
            if keys { self.previous_keys != fresh.salt_hash } else { self.has_new_key_file };
        OwnerRecord {
            has_new_key_file,
            previous_keys: if keys { self.salt_hash.clone() } else { self.previous_keys.clone() },
            unchecked: if is_replaced { self.nodes.clone() } else { self.unchecked.clone() },
            since_ms,
            earlier_ms: self.earlier_ms.saturating_add(since_ms.saturating_sub(self.since_ms)),
            node: self.node,
            nodes: self.nodes.clone(),
            doubt: (keys || seeds || self.doubt.is_some()).then_some(doubt),
            is_foreign: self.is_foreign && !keys && self.seeds == fresh.seeds,
            origin: self.origin(),
            ..fresh.clone()
        }
    }

    /// Records that this node receives the state of `source`, so that both evaluate peers alike.
    pub(super) fn inherit(&mut self, source: &Evidence, unix_ms: u64) {
        self.since_ms = unix_ms.saturating_sub(source.age_ms);
        self.earlier_ms = source.earlier_ms;
        self.previous_keys.clone_from(&source.previous_keys);
    }

    /// The nodes that are admitted without a query.
    pub(crate) fn trusted_nodes(&self) -> BTreeSet<NodeId> {
        &self.nodes - &self.unchecked
    }

    /// Whether the node has gossip keys.
    pub(crate) fn has_keys(&self) -> bool {
        self.salt_hash.is_some()
    }

    /// Whether both records have the same label and key file.
    pub(super) fn has_credentials_of(&self, other: &OwnerRecord) -> bool {
        self.label == other.label && self.salt_hash == other.salt_hash
    }

    /// A file name that identifies the label and the key file.
    pub(super) fn credentials_id(&self) -> String {
        hash(format!("{}/{}", self.salt_hash.as_deref().unwrap_or_default(), self.label).as_bytes())
    }

    /// Records `members`, which start with this node. Former peers are dropped if there are too many.
    pub(super) fn add_members(&mut self, members: &[MemberView]) {
        let Some(local) = members.first() else { return };
        self.node = Some(local.node_id);
        if self.nodes.len() > MAX_MEMBERS {
            self.nodes.clear();
            self.unchecked.clear();
        }
        for member in members.iter().filter(|member| member.state.is_active()) {
            self.unchecked.remove(&member.node_id);
            if !member.is_local {
                self.has_new_key_file = false;
            }
        }
        self.nodes.extend(members.iter().map(|member| member.node_id));
    }

    /// The node's evidence, without its rules and revisions.
    pub(super) fn evidence(&self, unix_ms: u64) -> Evidence {
        Evidence {
            node: self.node,
            nodes: self.nodes.clone(),
            previous_keys: self.previous_keys.clone(),
            age_ms: unix_ms.saturating_sub(self.since_ms),
            earlier_ms: self.earlier_ms,
            doubt: self.doubt,
            origin: self.origin(),
            ..Evidence::default()
        }
    }
}

fn read_file<T: DeserializeOwned>(dir: &Path) -> Option<T> {
    let mut bytes = Vec::new();
    open(&OWNER.path(dir)).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// The first 16 characters of the digest of `bytes`.
fn hash(bytes: &[u8]) -> String {
    Digest::of(bytes).as_str()[..16].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_persists_across_a_rollback_and_a_new_key_file() {
        let mut record = OwnerRecord::default();
        record.set_origin(Origin::new("a".to_owned(), 7, BTreeSet::new()));
        let rolled_back = OwnerRecord { origin: None, ..record };
        let settings = OwnerRecord { salt_hash: Some("b".to_owned()), ..OwnerRecord::default() };
        let origin = rolled_back.with_settings_of(&settings).origin().unwrap();
        assert_eq!((&*origin.backup, origin.restored_ms), ("a", 7));
    }

    #[test]
    fn previous_key_file_is_not_new_when_it_returns() {
        let settings =
            |salt: &str| OwnerRecord { salt_hash: Some(salt.to_owned()), ..OwnerRecord::default() };
        let mut record = settings("a");
        for (salt, is_new) in [("a", false), ("b", true), ("b", true), ("a", false), ("a", false)] {
            let saved = serde_json::to_vec(&record.with_settings_of(&settings(salt))).unwrap();
            record = serde_json::from_slice(&saved).unwrap();
            assert_eq!(record.has_new_key_file, is_new, "{record:?}");
        }
    }
}
