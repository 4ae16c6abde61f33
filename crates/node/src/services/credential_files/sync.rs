//! Polls the peers for their revocations and for the checksums of their credential files. A node
//! that has never had such files sends nothing.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::Mark;
use tidegate_base::common::NodeName;
use tidegate_cluster::{MemberView, PeerResponse};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::drift::{DriftTable, FileChecksums};
use super::revocation_log::RevocationLog;
use crate::peers::peer_calls::{PeerQuery, is_unsupported, parse_envelope};
use crate::services::credentials::uses_store;
use crate::state::NodeHandles;

const INTERVAL: Duration = Duration::from_secs(2);
/// Peers are polled in turns, so that a node's traffic does not grow with the cluster.
const PEERS_PER_ROUND: usize = 2;

/// Connects the revocation log and the drift table to the plan and to the peers.
pub(crate) struct CredentialSync {
    pub(super) node: Arc<NodeHandles>,
    pub(crate) log: Arc<RevocationLog>,
    pub(super) drift: Mutex<DriftTable>,
    /// The peers that do not know the query. They are not polled until they restart or upgrade.
    older_peers: Mutex<HashMap<NodeName, MemberView>>,
}

/// The response to [`PeerQuery::CredentialFiles`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct CredentialReport {
    files: FileChecksums,
    /// The checksum of the marks, or `None` if the node has none to share.
    marks: Option<u64>,
}

impl CredentialSync {
    pub(crate) fn new(node: Arc<NodeHandles>, log: Arc<RevocationLog>) -> Self {
        let (drift, older_peers) = Default::default();
        CredentialSync { node, log, drift, older_peers }
    }

    pub(crate) fn report(&self) -> CredentialReport {
        let marks = self.log.current();
        let is_offered = self.shares_marks() && !marks.as_slice().is_empty();
        CredentialReport {
            files: self.drift.lock().local.clone(),
            marks: is_offered.then(|| marks.checksum()),
        }
    }

    /// The response to [`PeerQuery::KeyMarks`].
    pub(crate) fn marks_for_peer(&self, start: usize) -> Vec<Mark> {
        if self.shares_marks() { self.log.page(start) } else { Vec::new() }
    }

    /// The names of the peers that have the same settings, but other keys or users.
    pub(crate) fn drifting_peers(&self) -> Vec<String> {
        self.drift.lock().drifting().map(|(name, _)| name.to_owned()).collect()
    }

    /// The names of the peers whose version does not remember revocations.
    pub(crate) fn older_peers(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.older_peers.lock().keys().map(NodeName::to_string));
        names.sort();
        names
    }

    /// Fetches the revocations of all peers that respond.
    pub(super) async fn catch_up(&self) {
        if self.shares_marks() {
            for response in self.node.peers.call_peers(None, &PeerQuery::CredentialFiles).await {
                self.handle_report(&response).await;
            }
        }
    }

    /// Polls the peers until the node is dropped.
    pub(super) async fn run(sync: Weak<Self>) {
        let (mut inspected, mut has_credentials) = (Weak::new(), false);
        for round in 0.. {
            sleep(INTERVAL).await;
            let Some(sync) = sync.upgrade() else { return };
            let plan = sync.node.config.plan();
            if !inspected.ptr_eq(&Arc::downgrade(&plan)) {
                inspected = Arc::downgrade(&plan);
                let has_files = !plan.credential_files().is_empty();
                has_credentials = has_files || uses_store(&plan);
                let mut files = FileChecksums::default();
                if has_files {
                    files = spawn_blocking(move || FileChecksums::of(&plan)).await.unwrap_or(files);
                }
                sync.drift.lock().local = files;
            }
            // A node with outdated marks must catch up, or its peers would fetch them in every round.
            let has_marks = !sync.log.current().as_slice().is_empty();
            if (has_credentials || has_marks) && !sync.node.phase.is_superseded() {
                sync.poll(round).await;
            }
        }
    }

    async fn poll(&self, round: usize) {
        let peers = self.update_peers();
        for turn in 0..PEERS_PER_ROUND.min(peers.len()) {
            let peer = &peers[(round * PEERS_PER_ROUND + turn) % peers.len()];
            for response in
                self.node.peers.call_peers(Some(&peer.name), &PeerQuery::CredentialFiles).await
            {
                if is_unsupported(&response) {
                    self.older_peers.lock().insert(peer.name.clone(), peer.clone());
                }
                self.handle_report(&response).await;
            }
        }
    }

    /// Forgets the peers that have left or were replaced, and returns the peers to poll.
    fn update_peers(&self) -> Vec<MemberView> {
        let members = self.node.cluster.iter().flat_map(|cluster| cluster.members().to_vec());
        let mut peers = Vec::from_iter(members.filter(|m| !m.is_local && m.state.is_active()));
        let mut older = self.older_peers.lock();
        older.retain(|_, old| {
            peers.iter().any(|peer| peer.boot_id == old.boot_id && peer.version == old.version)
        });
        peers.retain(|peer| !older.contains_key(&peer.name));
        self.drift.lock().retain_peers(|name| peers.iter().any(|peer| *peer.name.0 == *name));
        peers
    }

    async fn handle_report(&self, response: &PeerResponse) {
        let Ok(body) = &response.result else { return };
        let Ok(report) = parse_envelope::<CredentialReport>(body) else { return };
        self.drift.lock().record(&response.node.0, report.files);
        let local = self.log.current().checksum();
        if self.shares_marks() && report.marks.is_some_and(|checksum| checksum != local) {
            self.fetch_marks(&response.node).await;
        }
    }

    /// Merges the marks of `peer`. After a failure, the checksums still differ in the next round.
    async fn fetch_marks(&self, peer: &NodeName) {
        let mut marks = Vec::new();
        loop {
            let query = PeerQuery::KeyMarks { start: marks.len() };
            match self.node.peers.query_peer::<Vec<Mark>>(peer, &query).await {
                Ok(page) if !page.is_empty() => marks.extend(page),
                _ => return self.log.merge(&marks),
            }
        }
    }

    /// Marks contain key hashes and decide who is admitted, so they require encrypted gossip.
    fn shares_marks(&self) -> bool {
        self.node.config.boot_plan.cluster.as_ref().is_some_and(|cluster| cluster.keys.is_some())
    }
}
