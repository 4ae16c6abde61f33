//! The handle through which the rest of the node uses the cluster, from any thread.

pub(crate) mod deps;
mod error;
mod start;
mod upgrade;
mod usage_pages;
mod votes;

use std::collections::HashSet;
use std::fs::File;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::{GossipAddr, KeyHash, LimitId, NodeId, NodeName};
use tidegate_base::health::VoteSource;
use tidegate_limits::OwnerClient;
use tokio::sync::mpsc::Sender;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

pub use self::error::ClusterError;
use self::votes::PeerVotes;
use crate::agent::status::AgentStatus;
use crate::agent::{AgentCommand, HANDOVER_TIMEOUT};
use crate::calls::{CallError, MAX_QUERY_SIZE, PeerResponse, RESPONSE_TIMEOUT};
use crate::limits::owner_client::{AgentClock, RequestQueue};
use crate::machine::{AbsentPeer, StartupSync};
use crate::membership::roster::{Contact, MemberState, MemberView};
use crate::metrics::ClusterMetrics;
use crate::overrides::OverrideKey;
use crate::service_digests::{ServiceDigest, ServiceDigests};
use crate::state::State;
use crate::transport::keyring::{Keyring, KeyringError};

const LOG_TARGET: &str = "tidegate::cluster::handle";

/// A handle to this node's cluster membership. Dropping it stops the agent without notifying peers,
/// as a crash would, so call [`Cluster::leave`] first.
pub struct Cluster {
    status: Arc<AgentStatus>,
    requests: Arc<RequestQueue>,
    clock: Arc<AgentClock>,
    service_digests: Arc<ServiceDigests>,
    probe_all_below: usize,
    commands: Option<Sender<AgentCommand>>,
    /// Limits the number of concurrent calls to peers.
    call_slots: Semaphore,
    thread: Option<JoinHandle<()>>,
    node: NodeId,
    initial_state: State,
    forgotten_seeds: Mutex<HashSet<SocketAddr>>,
    /// A duplicate of the lock of `state_dir`, for a successor process.
    state_lock: Mutex<Option<File>>,
}

/// The agent normally runs every 100 ms. After this long without running, its published votes are
/// ignored, because they would otherwise apply forever.
const MAX_AGENT_STALL_MS: u64 = 3000;

impl Cluster {
    /// This node's ID.
    pub fn node_id(&self) -> NodeId {
        self.node
    }

    /// All known members, this node first.
    pub fn members(&self) -> Arc<Vec<MemberView>> {
        self.status.members.load_full()
    }

    /// Returns the source of the live peers' health check results for each backend.
    pub fn vote_source(&self) -> Arc<dyn VoteSource> {
        Arc::new(PeerVotes {
            status: Arc::clone(&self.status),
            probe_all_below: self.probe_all_below,
        })
    }

    /// Returns the digest that gossip compares for the service with the number `topic`.
    pub fn service_digest(&self, topic: u8) -> Arc<ServiceDigest> {
        self.service_digests.topic(topic)
    }

    /// Returns the client that workers use to request tokens and permits from key owners.
    pub fn owner_client(&self) -> Arc<dyn OwnerClient> {
        self.requests.clone()
    }

    /// The number of peers that `state_dir` listed at startup, whether or not they have responded.
    pub fn remembered_peers(&self) -> usize {
        self.initial_state.peers.len()
    }

    /// The state that `state_dir` contained at startup.
    pub fn initial_state(&self) -> &State {
        &self.initial_state
    }

    /// The peers that `state_dir` lists now. They have neither left nor been forgotten.
    pub fn saved_peers(&self) -> Vec<SocketAddr> {
        self.status.saved_peers.lock().clone()
    }

    /// Whether a peer has responded, or no peers are configured.
    pub fn has_peer_responded(&self) -> bool {
        self.status.peer_responded.load(Ordering::Relaxed)
    }

    /// Returns how far this node has synchronized with its peers since it started.
    pub fn startup_sync(&self) -> StartupSync {
        *self.status.startup_sync.lock()
    }

    /// Whether the agent's thread ran recently. It normally runs every 100 ms.
    pub fn is_running(&self) -> bool {
        self.status.ms_since_last_run() <= MAX_AGENT_STALL_MS
    }

    /// The factor by which background work should slow down, because a large cluster is growing or is
    /// short of CPU time. It is always 1 in a small cluster.
    pub fn slowdown(&self) -> u32 {
        self.status.slowdown.load(Ordering::Relaxed)
    }

    /// Whether this node is unhealthy rather than its backends: it sees most backends as down while
    /// most peers disagree.
    pub fn is_impaired(&self) -> bool {
        self.status.impaired.load(Ordering::Relaxed)
    }

    /// Explains why the cluster currently rejects this node, and how to fix it.
    pub fn join_error(&self) -> Option<String> {
        self.status.join_error.lock().clone()
    }

    /// If another process appears to be running with this node's ID, explains why and how to fix
    /// it.
    pub fn duplicate_id_error(&self) -> Option<String> {
        self.status.duplicate_id_error.lock().clone()
    }

    /// Returns the likely reason why this node receives nothing from its peers, or `None` if it is
    /// not isolated.
    pub fn isolation_reason(&self) -> Option<String> {
        self.status.isolation_reason.lock().clone()
    }

    /// Returns the connectivity to each active peer.
    pub fn contacts(&self) -> Vec<Contact> {
        self.status.contacts.lock().clone()
    }

    /// Returns the pairs of live members that reach each other only through other nodes.
    pub fn broken_links(&self) -> Vec<[NodeName; 2]> {
        self.status.broken_links.lock().clone()
    }

    /// Whether any other node is an active member.
    pub fn has_active_peer(&self) -> bool {
        self.members().iter().any(|member| member.is_live_peer())
    }

    /// Returns the names of the other active members.
    pub fn active_peer_names(&self) -> Vec<NodeName> {
        let members = self.members();
        let peers = members.iter().filter(|member| member.is_live_peer());
        peers.map(|peer| peer.name.clone()).collect()
    }

    /// Returns failed peers, and configured peers that are not members.
    pub fn absent_peers(&self) -> Vec<AbsentPeer> {
        let mut peers = self.status.absent_peers.lock().clone();
        let forgotten = self.forgotten_seeds.lock();
        peers.retain(|peer| peer.failed || !forgotten.contains(&peer.address));
        peers
    }

    /// Omits the configured peers at `addresses` from [`Cluster::absent_peers`], and stops
    /// contacting departed members there. Unlike the effect of [`Cluster::forget`], this does not
    /// expire.
    pub fn set_forgotten_seeds(&self, addresses: HashSet<SocketAddr>) {
        let mut forgotten = self.forgotten_seeds.lock();
        if *forgotten != addresses {
            forgotten.clone_from(&addresses);
            self.send_command(AgentCommand::ForgetContacts(addresses));
        }
    }

    /// The keyring in use, or `None` if gossip is plaintext.
    pub fn keyring(&self) -> Option<Arc<Keyring>> {
        self.status.keyring.lock().clone()
    }

    /// Switches gossip encryption to `keyring`, and returns whether the keyring changed.
    ///
    /// # Errors
    /// Fails if `keyring` belongs to another cluster. The current keyring is kept.
    pub fn rekey(&self, keyring: &Arc<Keyring>) -> Result<bool, KeyringError> {
        let mut guard = self.status.keyring.lock();
        // A node that started in plaintext has no sessions to rekey, so it needs a restart.
        let Some(current) = guard.as_mut() else { return Ok(false) };
        if !current.is_same_cluster(keyring) {
            return Err(KeyringError::SaltMismatch);
        }
        if current == keyring {
            return Ok(false);
        }
        // The agent polls the keyring several times a second.
        *current = Arc::clone(keyring);
        Ok(true)
    }

    /// Counters and gauges, at most 100 ms old while the agent runs, or 1 s in a large cluster.
    pub fn metrics(&self) -> ClusterMetrics {
        let mut metrics = self.status.metrics.lock().clone();
        metrics.restarts = self.status.restarts.load(Ordering::Relaxed);
        (metrics.requests_queue_full, metrics.requests_stalled) = self.clock.failures();
        if let Some(writer) = &self.status.state_writer {
            metrics.state_writes = (writer.written(), writer.errors());
        }
        metrics.agent_idle_ms = self.status.ms_since_last_run();
        metrics
    }

    /// The results of writing the usage file, if there is a `state_dir`.
    pub fn usage_writes(&self) -> Option<Arc<crate::state::WriterStatus>> {
        self.status.usage_writer.clone()
    }

    /// The results of writing the state file, if there is a `state_dir`.
    pub fn state_writes(&self) -> Option<&crate::state::WriterStatus> {
        self.status.state_writer.as_deref()
    }

    /// Explains why the state currently cannot be written.
    pub fn state_write_error(&self) -> Option<String> {
        self.status.state_writer.as_ref().and_then(|writer| writer.last_error())
    }

    /// Waits up to 2 s until the overrides of `keys` are in `state_dir`, if there is one.
    ///
    /// # Errors
    /// Explains why they are not saved yet. The write is retried in the background.
    pub async fn save_overrides(&self, keys: Vec<OverrideKey>) -> Result<(), String> {
        match &self.status.override_saver {
            Some(saver) => saver.save(keys).await,
            None => Ok(()),
        }
    }

    /// Returns the advertised address, with the actual port if port 0 was configured.
    pub fn address(&self) -> GossipAddr {
        GossipAddr(*self.status.address.lock())
    }

    /// Sends `query` to all live peers, or only to `to`. Returns each peer's response or error,
    /// by name. Takes at most [`RESPONSE_TIMEOUT`], not counting time queued behind other calls.
    pub async fn call_peers(&self, to: Option<&NodeName>, query: Vec<u8>) -> Vec<PeerResponse> {
        if query.len() > MAX_QUERY_SIZE {
            let reason = format!("the query is longer than {MAX_QUERY_SIZE} bytes");
            return self.fail_call(to, &reason);
        }
        // The semaphore is never closed.
        let _permit = self.call_slots.acquire().await.ok();
        let (sender, receiver) = oneshot::channel();
        let command = AgentCommand::Call { to: to.cloned(), query, responses: sender };
        let sent = match &self.commands {
            Some(commands) => commands.send(command).await.is_ok(),
            None => false,
        };
        // The machine enforces the timeout. The extra second covers a stalled agent.
        let pending = timeout(RESPONSE_TIMEOUT + Duration::from_secs(1), receiver);
        match pending.await {
            Ok(Ok(responses)) if sent => responses,
            _ => self.fail_call(to, "this node's gossip agent is not running"),
        }
    }

    /// Returns the tokens used by each of `keys` according to this node's owner tables, and with
    /// `reset` refills their buckets. Returns `None` if the gossip agent does not respond.
    pub async fn key_usage(&self, keys: Vec<(LimitId, KeyHash)>, reset: bool) -> Option<Vec<f64>> {
        let (used, receiver) = oneshot::channel();
        let exchange = async {
            self.commands
                .as_ref()?
                .send(AgentCommand::KeyUsage { keys, reset, used })
                .await
                .ok()?;
            receiver.await.ok()
        };
        timeout(RESPONSE_TIMEOUT, exchange).await.ok()?
    }

    /// Resets `keys` so that no crash or returning node can undo it. `id` identifies the command on
    /// all nodes. The wait for the usage file is short, because the peers keep the reset too.
    pub async fn reset_keys(&self, id: u64, keys: Vec<(LimitId, KeyHash)>) {
        let (saved, receiver) = oneshot::channel();
        self.send_command(AgentCommand::ResetKeys { id, keys, saved });
        let _ = timeout(RESPONSE_TIMEOUT / 2, receiver).await;
    }

    /// Pings every peer, or only the peer with this ID. The replies show up in
    /// [`Cluster::contacts`].
    pub fn ping_peers(&self, to: Option<NodeId>) {
        self.send_command(AgentCommand::Ping(to));
    }

    /// Returns a failure with `reason` for each live peer that the call would have queried.
    fn fail_call(&self, to: Option<&NodeName>, reason: &str) -> Vec<PeerResponse> {
        let failure = |member: &MemberView| PeerResponse {
            node: member.name.clone(),
            result: Err(CallError::Failed(reason.to_owned())),
        };
        let members = self.members();
        let targets = members.iter().filter(|member| {
            let alive = matches!(member.state, MemberState::Alive | MemberState::Suspect);
            !member.is_local && alive && to.is_none_or(|to| *to == member.name)
        });
        targets.map(failure).collect()
    }

    /// Makes the cluster stop expecting `node`, and returns whether it left the member list. A node
    /// that is alive or suspect stays.
    pub async fn forget(&self, node: NodeId) -> bool {
        let (sender, done) = oneshot::channel();
        self.send_command(AgentCommand::Forget(node, sender));
        let _ = timeout(RESPONSE_TIMEOUT, done).await;
        self.members().iter().all(|member| member.node_id != node)
    }

    /// Announces to all members that this node is going to leave; it stays a member until it does.
    pub fn announce_leaving(&self) {
        self.send_command(AgentCommand::Leaving);
    }

    /// Leaves the cluster; returns when that was announced.
    pub async fn leave(&self) {
        let (sender, done) = oneshot::channel();
        self.send_command(AgentCommand::Leave(sender));
        // An error means that the agent has ended, so this node has left as well. The timeout covers
        // a disk that does not complete the last write of the usage file.
        let _ = timeout(HANDOVER_TIMEOUT + Duration::from_secs(5), done).await;
    }

    /// Queues `command` for the gossip thread without waiting. If the queue is full or closed, logs
    /// a warning and drops the command.
    fn send_command(&self, command: AgentCommand) {
        let Some(commands) = &self.commands else { return };
        if commands.try_send(command).is_err() {
            tracing::warn!(target: LOG_TARGET, "the gossip agent is not accepting commands");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.state_lock.lock().take();
        // The agent ends when its channel of commands closes.
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
