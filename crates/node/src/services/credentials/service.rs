//! The handles of the credential service, and its view of the other nodes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use tidegate_admin::api_types::MissingNode;
use tidegate_base::common::{Actor, NodeId};
use tidegate_cluster::MemberState;
use tidegate_credentials::{Confirmation, Request, Response};
use tokio::sync::Notify;

use super::peers::Peer;
use super::store::CredentialStore;
use super::transfer_error::TransferError;
use crate::lifecycle::upgrade::OldProcesses;
use crate::peers::fanout;
use crate::services::attendance::Attendance;
use crate::services::readiness::JoinGate;
use crate::state::NodeHandles;

/// Runs the commands of the credential store, and replicates their results.
pub(crate) struct CredentialService {
    pub(super) node: Arc<NodeHandles>,
    pub(crate) store: Arc<CredentialStore>,
    /// Set once a rule uses a store or a peer has entries. Until then, an empty replica is silent.
    pub(super) is_needed: AtomicBool,
    /// See [`Confirmation::confirmed`].
    pub(super) is_confirmed: AtomicBool,
    /// See [`Confirmation::has_copy`].
    pub(super) has_copy: AtomicBool,
    /// Wakes the task that follows the peers.
    pub(super) wake: Arc<Notify>,
    pub(super) join_gate: Arc<JoinGate>,
    pub(super) old_processes: Arc<OldProcesses>,
    attendance: Arc<Attendance>,
    peers: Mutex<HashMap<Actor, Arc<Peer>>>,
}

impl CredentialService {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        attendance: Arc<Attendance>,
        store: Arc<CredentialStore>,
        join_gate: Arc<JoinGate>,
        old_processes: Arc<OldProcesses>,
    ) -> Self {
        let (is_needed, wake, peers) = Default::default();
        let service = CredentialService {
            node,
            is_confirmed: AtomicBool::new(false),
            has_copy: AtomicBool::new(store.entry_count() > 0),
            store,
            is_needed,
            wake,
            join_gate,
            old_processes,
            attendance,
            peers,
        };
        service.resume_wait();
        service
    }

    /// Stops counting the loaded entries as a copy if the node is still waiting for its cluster's
    /// state. They may be only the first batches of a transfer.
    pub(crate) fn resume_wait(&self) {
        if self.node.phase.is_awaiting_state() {
            self.store.mark_unfilled();
            self.has_copy.store(false, Relaxed);
        }
    }

    /// Whether the node is waiting for its cluster's state, and has no complete copy of the store.
    pub(super) fn is_partial(&self) -> bool {
        self.node.phase.is_awaiting_state() && !self.store.is_filled()
    }

    /// Whether the peers have confirmed that the store has no entries.
    pub(crate) fn is_confirmed_empty(&self) -> bool {
        self.is_confirmed.load(Relaxed) && self.store.entry_count() == 0
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_needed.load(Relaxed) || self.store.entry_count() > 0
    }

    pub(super) fn is_in_large_cluster(&self) -> bool {
        fanout::is_large(self.node.peers.peer_count())
    }

    /// The live peers. A peer that has been away starts with a new state.
    pub(super) fn live_peers(&self) -> Vec<Arc<Peer>> {
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        // In a large cluster, gossip finds the peers that have news.
        let has_news = !self.is_in_large_cluster();
        let mut peers = self.peers.lock();
        let mut previous = std::mem::take(&mut *peers);
        for member in cluster.members().iter() {
            if !member.is_live_peer() {
                continue;
            }
            let actor = Actor { node: member.node_id, boot: member.boot_id };
            // The name and the address of a new member can arrive after its identity.
            let known = previous.remove(&actor).filter(|peer| {
                peer.member.name == member.name && peer.member.sync_address == member.sync_address
            });
            let create = || {
                Arc::new(Peer::new(member.clone(), self.store.clone(), cluster.node_id(), has_news))
            };
            peers.insert(actor, known.unwrap_or_else(create));
        }
        peers.values().cloned().collect()
    }

    /// The nodes that belong to the cluster, other than this node and the `live` peers.
    pub(super) fn absent_nodes(&self, live: &[Arc<Peer>]) -> Vec<MissingNode> {
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        let mut absent = BTreeMap::new();
        for configured in self.attendance.absent_members() {
            // The list of absent members is up to a second old.
            if !live.iter().any(|peer| peer.member.address.0.to_string() == configured.address) {
                absent.insert(configured.name, "is absent");
            }
        }
        for member in cluster.members().iter() {
            let why = match member.state {
                MemberState::Failed => "has failed",
                MemberState::Left => "has left",
                MemberState::Alive | MemberState::Suspect => "has just joined",
            };
            absent.insert(member.name.to_string(), why);
        }
        for name in live.iter().map(|peer| &peer.member.name).chain([&self.node.name]) {
            absent.remove(&name.to_string());
        }
        absent.into_iter().map(|(node, why)| MissingNode { node, why: why.to_owned() }).collect()
    }

    /// Whether the node knows of another node, running or not.
    pub(super) fn expects_peers(&self) -> bool {
        self.node.cluster.as_ref().is_some_and(|cluster| {
            cluster.has_active_peer()
                || !cluster.absent_peers().is_empty()
                || self.attendance.cluster_size() > 1
        })
    }

    pub(super) fn confirmation(&self) -> Confirmation {
        Confirmation {
            confirmed: self.is_confirmed.load(Relaxed),
            has_copy: self.has_copy.load(Relaxed),
            cluster_size: self.attendance.cluster_size(),
        }
    }

    /// Handles a request from the node `sender`.
    pub(super) async fn respond(
        &self,
        sender: Option<NodeId>,
        payload: &[u8],
    ) -> Result<Response, String> {
        let request: Request =
            serde_json::from_slice(payload).map_err(|_| "does not support the request")?;
        if let Request::Pull(heads) = &request
            && !self.store.summary.lock().heads.covers(heads)
        {
            self.is_needed.store(true, Relaxed);
            for peer in self.live_peers() {
                peer.has_news.fetch_or(Some(peer.member.node_id) == sender, Relaxed);
            }
            self.wake.notify_one();
        }
        let is_push = matches!(request, Request::Push(_));
        // Read before the heads, so that they include the entries that confirmed this node.
        let (confirmation, is_partial) = (self.confirmation(), self.is_partial());
        let awaited_seeds = self.join_gate.awaited_seeds();
        let mut response = self.store.with_replica(|replica| request.respond(replica)).await?;
        response.confirmation = confirmation;
        response.is_partial = is_partial;
        response.awaited_seeds = awaited_seeds;
        if is_push {
            if confirmation.confirmed {
                self.store.mark_filled();
            } else {
                // The entries can change how an unconfirmed replica treats unknown keys.
                self.wake.notify_one();
            }
            response.disk_error = self.store.save_pushed().await.err();
            self.old_processes.update_credentials().await;
        }
        // The new process may have read the file before this write.
        if self.node.phase.is_superseded() {
            return Err(TransferError::BeingUpgraded.to_string());
        }
        Ok(response)
    }
}
