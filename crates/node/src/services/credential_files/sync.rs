//! Fetches the revocations of the peers, and the checksums of their credential files. A node that
//! has never had such files sends nothing.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::Mark;
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;
use tokio::task::spawn_blocking;

use super::drift::{DriftTable, FileChecksums};
use super::revocation_log::RevocationLog;
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};
use crate::peers::peer_calls::{PeerQuery, Reply, Target};
use crate::services::credentials::uses_store;
use crate::state::NodeHandles;

/// The number of peers from which a starting node of a large cluster fetches the revocations.
const CATCH_UP_PEERS: usize = 4;

/// Connects the revocation log and the drift table to the plan and to the peers.
pub(crate) struct CredentialSync {
    pub(super) node: Arc<NodeHandles>,
    pub(crate) log: Arc<RevocationLog>,
    pub(super) drift: Mutex<DriftTable>,
    /// The plan whose checksums `drift` has, and whether that plan has credentials.
    inspected: Mutex<(Weak<Plan>, bool)>,
    /// The peers that have announced revocations.
    announcing: Mutex<HashSet<NodeName>>,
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
        let (drift, inspected, announcing) = Default::default();
        CredentialSync { node, log, drift, inspected, announcing }
    }

    pub(crate) fn report(&self) -> CredentialReport {
        CredentialReport { files: self.drift.lock().local.clone(), marks: self.marks_checksum() }
    }

    /// The response to [`PeerQuery::KeyMarks`].
    pub(crate) fn marks_for_peer(&self, start: usize) -> Vec<Mark> {
        if self.shares_marks() { self.log.page(start) } else { Vec::new() }
    }

    /// Handles [`PeerQuery::NewKeyMarks`]. The next round fetches the marks.
    pub(crate) fn record_announcement(&self, peer: &str) {
        self.announcing.lock().insert(peer.into());
    }

    /// The names of the peers that have the same settings, but other keys or users.
    pub(crate) fn drifting_peers(&self) -> Vec<String> {
        self.drift.lock().drifting().map(|(name, _)| name.to_owned()).collect()
    }

    /// Fetches the revocations of all peers that respond, or of a few peers in a large cluster if
    /// that is sufficient. Only a node with API keys needs to call this.
    pub(super) async fn catch_up(&self, has_keys_file: bool) {
        if !self.shares_marks() {
            return;
        }
        let (query, mut is_sample) = (PeerQuery::CredentialFiles, false);
        let mut select = |peers: &mut Vec<&MemberView>| {
            is_sample = true;
            peers.truncate(CATCH_UP_PEERS);
        };
        let mut reports = Vec::new();
        for response in self.node.peers.call(Target::Sample(&mut select), &query).await {
            reports.extend(self.handle_report(response).await);
        }
        if is_sample && !is_sample_sufficient(&reports, self.marks_checksum(), has_keys_file) {
            for response in self.node.peers.call(Target::All, &query).await {
                self.handle_report(response).await;
            }
        }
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

    /// Records the checksums in `response`, and fetches differing marks. Returns the report.
    async fn handle_report(&self, response: Reply<CredentialReport>) -> Option<CredentialReport> {
        let report = response.result.ok()?;
        self.drift.lock().record(&response.node.0, report.files.clone());
        let local = self.log.current().checksum();
        if self.shares_marks() && report.marks.is_some_and(|checksum| checksum != local) {
            self.fetch_marks(&response.node).await;
        }
        Some(report)
    }

    /// The checksum of the marks, or `None` if the node has none to share.
    fn marks_checksum(&self) -> Option<u64> {
        let marks = self.log.current();
        (self.shares_marks() && !marks.as_slice().is_empty()).then(|| marks.checksum())
    }

    /// Merges the marks of `peer`. After a failure, the checksums still differ in the next round.
    async fn fetch_marks(&self, peer: &NodeName) {
        let mut marks = Vec::new();
        loop {
            let query = PeerQuery::KeyMarks { start: marks.len() };
            match self.node.peers.call_one::<Vec<Mark>>(peer, &query).await {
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

impl Exchange for CredentialSync {
    const TOPIC: Topic = Topic::CredentialFiles;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

    async fn digest(&self) -> Option<u64> {
        // A node with outdated marks must catch up, or its peers would keep fetching them.
        let is_in_use = self.inspect_plan().await || !self.log.current().as_slice().is_empty();
        is_in_use.then(|| digest_of(&self.report()))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let peers = &self.node.peers;
        let responses = peers.call(Target::Peer(&peer.name), &PeerQuery::CredentialFiles).await;
        let mut outcome = Outcome::Failed;
        for response in responses {
            let Some(report) = self.handle_report(response).await else { continue };
            // Gossip would also tell the peer, but only when it next compares these two nodes.
            if self.marks_checksum().is_some_and(|checksum| Some(checksum) != report.marks) {
                let notice = PeerQuery::NewKeyMarks { node: self.node.name.to_string() };
                peers.call::<IgnoredAny>(Target::Peer(&peer.name), &notice).await;
            }
            outcome = Outcome::Done;
        }
        outcome
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        self.drift.lock().retain_peers(|name| peers.iter().any(|peer| *peer.name.0 == *name));
    }

    fn take_announcing_peers(&self) -> Vec<NodeName> {
        self.announcing.lock().drain().collect()
    }

    fn unsettled_peers(&self) -> Vec<NodeName> {
        self.drift.lock().mismatched_peers().map(NodeName::from).collect()
    }
}

/// Whether the `reports` of a few peers make those of the others unnecessary. `local` is the checksum
/// of this node's marks after the fetch.
///
/// The sampled peers may all be as new as this node. An outdated keys file would then admit revoked
/// keys, so its node needs marks. Most clusters with only a store have no marks, so such a node would
/// query all peers at each start. It gets any remaining marks through its first exchanges.
fn is_sample_sufficient(
    reports: &[CredentialReport],
    local: Option<u64>,
    has_keys_file: bool,
) -> bool {
    if reports.iter().any(|report| report.marks.is_some()) {
        return local.is_some();
    }
    !has_keys_file && !reports.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_without_marks_suffices_only_without_a_keys_file() {
        let report = |marks| CredentialReport { files: FileChecksums::default(), marks };
        for has_keys_file in [false, true] {
            let (without_marks, with_marks) = ([report(None)], [report(None), report(Some(2))]);
            let is_sufficient =
                |reports, local| is_sample_sufficient(reports, local, has_keys_file);
            assert!(!is_sufficient(&[], Some(1)));
            assert_eq!(is_sufficient(&without_marks, Some(1)), !has_keys_file);
            assert!(!is_sufficient(&with_marks, None));
            assert!(is_sufficient(&with_marks, Some(1)));
        }
    }
}
