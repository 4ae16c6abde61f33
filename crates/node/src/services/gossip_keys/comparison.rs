//! Detects peers that have a different key under the same ID. Gossip carries only the IDs.
//!
//! This node decrypts an active peer's gossip, so it has that peer's primary key. Only peers with
//! further keys are polled, and a cluster that is not rotating its key sends no queries.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api_types::ProblemKind;
use tidegate_admin::humanize;
use tidegate_base::common::NodeId;
use tidegate_cluster::{Cluster, MemberView};
use tokio::time::sleep;

use super::RUNBOOK_HEADING;
use super::store::KeyStore;
use crate::admin::problems::ProblemCause;
use crate::peers::peer_calls::PeerQuery;
use crate::services::{Hook, Service, Startup, done};
use crate::state::{NodeHandles, Tasks};

/// One peer is polled per interval, so that a node's traffic does not grow with the cluster.
const INTERVAL: Duration = Duration::from_secs(1);

/// The fingerprint of each key, by its ID.
type Fingerprints = BTreeMap<u8, String>;

/// The fingerprints of the members' keys.
pub(crate) struct KeyComparison {
    node: Arc<NodeHandles>,
    store: Arc<KeyStore>,
    polled: Mutex<HashMap<NodeId, Fingerprints>>,
}

impl KeyComparison {
    pub(crate) fn new(node: Arc<NodeHandles>, store: Arc<KeyStore>) -> Self {
        KeyComparison { node, store, polled: Mutex::default() }
    }

    /// The response to [`PeerQuery::GossipKeys`].
    pub(crate) fn local_fingerprints(&self) -> Fingerprints {
        let Some(active) = self.store.current() else { return Fingerprints::new() };
        active.keyring.keys().map(|key| (key.id.get(), key.fingerprint())).collect()
    }

    /// The fingerprint of each of `member.keys`, or an empty string where it is unknown.
    pub(crate) fn fingerprints_of(&self, member: &MemberView) -> Vec<String> {
        let (local, polled) = (self.local_fingerprints(), self.polled.lock());
        let mut fingerprints = Vec::new();
        for (index, id) in member.keys.iter().enumerate() {
            let reported = polled.get(&member.node_id).and_then(|keys| keys.get(id));
            let is_shared = member.is_local || (index == 0 && member.state.is_active());
            let fingerprint = if is_shared { local.get(id) } else { reported };
            fingerprints.push(fingerprint.cloned().unwrap_or_default());
        }
        fingerprints
    }

    fn peers_with_several_keys(&self) -> Vec<MemberView> {
        let members = self.node.cluster.as_deref().map(Cluster::members).unwrap_or_default();
        let peers = members.iter().filter(|member| !member.is_local && member.state.is_active());
        peers.filter(|peer| peer.keys.len() > 1).cloned().collect()
    }

    async fn poll(&self, round: usize) {
        let peers = self.peers_with_several_keys();
        self.polled.lock().retain(|id, _| peers.iter().any(|peer| peer.node_id == *id));
        if peers.is_empty() {
            return;
        }
        let peer = &peers[round % peers.len()];
        let response =
            self.node.peers.query_peer::<Fingerprints>(&peer.name, &PeerQuery::GossipKeys).await;
        self.polled.lock().insert(peer.node_id, response.unwrap_or_default());
    }

    /// Describes the first key that differs between this node and its peers.
    fn conflict(&self) -> Option<String> {
        let (peers, polled) = (self.peers_with_several_keys(), self.polled.lock());
        for (id, local) in self.local_fingerprints() {
            let mut names = Vec::new();
            for peer in &peers {
                let reported = polled.get(&peer.node_id).and_then(|keys| keys.get(&id));
                if reported.is_some_and(|reported| *reported != local) {
                    names.push(&*peer.name.0);
                }
            }
            if !names.is_empty() {
                return Some(format!(
                    "key {id} has another fingerprint on {}, so using it would split the cluster; \
                     copy one key file to all nodes, or run `tidegate keys rotate`",
                    humanize::short_list(names)
                ));
            }
        }
        None
    }
}

impl Service for Arc<KeyComparison> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete && self.store.current().is_some() {
            tasks.spawn("key fingerprints", poll_peers(Arc::downgrade(self)));
        }
        done()
    }

    fn problems(&self) -> Vec<ProblemCause> {
        vec![(ProblemKind::Other, "gossip keys differ", self.conflict(), RUNBOOK_HEADING)]
    }
}

async fn poll_peers(comparison: Weak<KeyComparison>) {
    for round in 0.. {
        sleep(INTERVAL).await;
        let Some(comparison) = comparison.upgrade() else { return };
        comparison.poll(round).await;
    }
}
