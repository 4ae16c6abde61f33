//! Remembers the marks of keys files after the files have lost them, for example in a rollback.
//! Exchanges them with the peers, along with the checksums of the credential files. A node that has
//! never had such files sends nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::{Mark, Revocations};
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;
use tokio::task::spawn_blocking;

use super::drift::{DriftTable, FileChecksums};
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::replicated::{Replica, Replicated};
use crate::services::credentials::uses_store;
use crate::state::NodeHandles;
use crate::storage::registry::{Item, REVOKED_KEYS, REVOKED_KEYS_SPARE};

/// Keeps a response to a peer at about 200 kB.
const MARKS_PER_PAGE: usize = 2000;

/// Connects the revocations and the drift table to the plan and to the peers.
pub(crate) struct CredentialSync {
    pub(super) node: Arc<NodeHandles>,
    /// The latest mark of each key that this node has seen in a file or received from a peer.
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) replica: Replica,
    pub(super) drift: Mutex<DriftTable>,
    /// The plan whose checksums `drift` has, and whether that plan has credentials.
    inspected: Mutex<(Weak<Plan>, bool)>,
}

/// The response to [`PeerQuery::CredentialFiles`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct CredentialReport {
    files: FileChecksums,
    /// The checksum of the marks, or `None` if the node has none to share.
    marks: Option<u64>,
}

impl CredentialSync {
    /// `revocations` is the set that the workers read.
    pub(crate) fn new(node: Arc<NodeHandles>, revocations: Arc<Revocations>) -> Self {
        let replica = Replica::new::<Self>(&node.config.boot_plan);
        let (drift, inspected) = Default::default();
        CredentialSync { node, revocations, replica, drift, inspected }
    }

    pub(crate) fn report(&self) -> CredentialReport {
        CredentialReport { files: self.drift.lock().local.clone(), marks: self.marks_checksum() }
    }

    /// The response to [`PeerQuery::KeyMarks`]. No key ever leaves the set, so a concurrent change
    /// can repeat a mark on the next page, but cannot skip an existing one.
    pub(crate) fn marks_for_peer(&self, start: usize) -> Vec<Mark> {
        let count = if self.shares_marks() { MARKS_PER_PAGE } else { 0 };
        self.revocations.current().as_slice().iter().skip(start).take(count).copied().collect()
    }

    /// The names of the peers that have the same settings, but other keys or users.
    pub(crate) fn drifting_peers(&self) -> Vec<String> {
        self.drift.lock().drifting().map(|(name, _)| name.to_owned()).collect()
    }

    /// Updates the local checksums after a change of the plan. Returns whether it has credentials.
    async fn inspect_plan(&self) -> bool {
        let plan = self.node.config.plan();
        let (current, (inspected, had_credentials)) =
            (Arc::downgrade(&plan), self.inspected.lock().clone());
        if inspected.ptr_eq(&current) {
            return had_credentials;
        }
        let has_files = !plan.credential_files().is_empty();
        let has_credentials = has_files || uses_store(&plan);
        let mut files = FileChecksums::default();
        if has_files {
            files = spawn_blocking(move || FileChecksums::of(&plan)).await.unwrap_or(files);
        }
        self.drift.lock().local = files;
        *self.inspected.lock() = (current, has_credentials);
        has_credentials
    }

    /// Records the checksums of `peer`, and fetches its marks if they differ.
    async fn compare_with(&self, peer: &NodeName) -> Result<(), PeerError> {
        let peers = &self.node.peers;
        let report: CredentialReport = peers.call_one(peer, &PeerQuery::CredentialFiles).await?;
        self.drift.lock().record(&peer.0, report.files);
        let local = self.revocations.current().checksum();
        if self.shares_marks() && report.marks.is_some_and(|checksum| checksum != local) {
            let mut marks = Vec::new();
            let result = self.fetch_marks(peer, &mut marks).await;
            // The pages that have arrived apply even if a later one fails.
            self.add(&marks);
            result?;
        }
        // Gossip would also tell the peer, but only when it next compares these two nodes.
        if self.marks_checksum().is_some_and(|checksum| Some(checksum) != report.marks) {
            let notice = PeerQuery::NewKeyMarks { node: self.node.name.to_string() };
            let _ = peers.call_one::<IgnoredAny>(peer, &notice).await;
        }
        Ok(())
    }

    /// The checksum of the marks, or `None` if the node has none to share.
    fn marks_checksum(&self) -> Option<u64> {
        let marks = self.revocations.current();
        (self.shares_marks() && !marks.as_slice().is_empty()).then(|| marks.checksum())
    }

    async fn fetch_marks(&self, peer: &NodeName, marks: &mut Vec<Mark>) -> Result<(), PeerError> {
        loop {
            let query = PeerQuery::KeyMarks { start: marks.len() };
            let page: Vec<Mark> = self.node.peers.call_one(peer, &query).await?;
            if page.is_empty() {
                return Ok(());
            }
            marks.extend(page);
        }
    }

    /// Marks contain key hashes and decide who is admitted, so they require encrypted gossip.
    fn shares_marks(&self) -> bool {
        self.node.config.boot_plan.cluster.as_ref().is_some_and(|cluster| cluster.keys.is_some())
    }
}

impl Replicated for CredentialSync {
    type Record = Mark;

    const NAME: &'static str = "revocations";
    const TOPIC: Topic = Topic(3);
    const FILES: &'static [Item] = &[REVOKED_KEYS, REVOKED_KEYS_SPARE];
    const SAVE_ERROR: &'static str = "cannot save the revoked API keys";
    const DENIES_ACCESS: bool = true;
    const UPGRADE_FIELD: &'static str = "key_marks";
    const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn records(&self) -> Vec<Mark> {
        self.revocations.current().as_slice().to_vec()
    }

    fn merge(&self, marks: &[Mark]) -> bool {
        self.revocations.merge(marks)
    }

    /// A store needs the revocations too, because it may have imported a revoked key.
    fn is_enforced_by(plan: &Plan) -> bool {
        uses_store(plan) || plan.credential_files().iter().any(|(_, file)| file.keys().is_some())
    }

    async fn digest(&self) -> Option<u64> {
        // A node with outdated marks must catch up, or its peers would keep fetching them.
        let is_in_use =
            self.inspect_plan().await || !self.revocations.current().as_slice().is_empty();
        is_in_use.then(|| digest_of(&self.report()))
    }

    async fn exchange(&self, _node: &NodeHandles, peer: &MemberView) -> Outcome {
        if self.compare_with(&peer.name).await.is_ok() { Outcome::Done } else { Outcome::Failed }
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        self.drift.lock().retain_peers(|name| peers.iter().any(|peer| *peer.name.0 == *name));
    }

    fn unsettled_peers(&self) -> Vec<NodeName> {
        self.drift.lock().mismatched_peers().map(NodeName::from).collect()
    }
}
