//! Detects peers that have a different key under the same ID. Gossip carries only the IDs.
//!
//! This node decrypts an active peer's gossip, so it has that peer's primary key. Only peers with
//! further keys are queried, and a cluster that is not rotating its key sends no queries.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::humanize;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::{NodeId, NodeName};
use tidegate_cluster::{Cluster, MemberView};

use super::store::KeyStore;
use crate::peers::exchange::{self, Exchange, Outcome, Topic, digest_of};
use crate::peers::peer_calls::PeerQuery;
use crate::services::{Hook, Service, Startup, done};
use crate::state::{NodeHandles, Tasks};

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
        let peers = members.iter().filter(|member| member.is_live_peer());
        peers.filter(|peer| peer.keys.len() > 1).cloned().collect()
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
            exchange::spawn(tasks, &self.node, self);
        }
        done()
    }

    fn problems(&self) -> Vec<Problem> {
        Vec::from_iter(ProblemCode::GossipKeysDiffer.report(self.conflict()))
    }
}

impl Exchange for KeyComparison {
    const TOPIC: Topic = Topic(6);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    async fn digest(&self) -> Option<u64> {
        Some(digest_of(&self.local_fingerprints()))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        if peer.keys.len() <= 1 {
            return Outcome::Done;
        }
        let reported: Option<Fingerprints> =
            self.node.peers.call_one(&peer.name, &PeerQuery::GossipKeys).await.ok();
        let outcome = if reported.is_some() { Outcome::Done } else { Outcome::Failed };
        self.polled.lock().insert(peer.node_id, reported.unwrap_or_default());
        outcome
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        let is_kept =
            |id: NodeId| peers.iter().any(|peer| peer.node_id == id && peer.keys.len() > 1);
        self.polled.lock().retain(|id, _| is_kept(*id));
    }

    /// The peers with a key whose fingerprint is unknown, or differs from the local one.
    fn unsettled_peers(&self) -> Vec<NodeName> {
        let peers = self.peers_with_several_keys();
        if peers.is_empty() {
            return Vec::new();
        }
        let (local, polled) = (self.local_fingerprints(), self.polled.lock());
        let mut names = Vec::new();
        for peer in peers {
            let is_settled = polled.get(&peer.node_id).is_some_and(|reported| {
                *reported == local && peer.keys.iter().all(|id| reported.contains_key(id))
            });
            if !is_settled {
                names.push(peer.name);
            }
        }
        names
    }
}
