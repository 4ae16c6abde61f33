//! The handle through which the rest of the node uses the cluster, from any thread.

mod error;
mod start;
mod votes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::Sender;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use self::votes::PeerVotes;
use super::agent::{AgentCommand, MAX_HANDOVER};
use super::calls::{ANSWER_TIMEOUT, MOST_QUESTION, NoAnswer, PeerAnswer};
use super::limits::owner_client::{AgentClock, RequestQueue};
use super::machine::{AbsentPeer, StartupSync};
use super::membership::roster::{Contact, MemberState, MemberView};
use super::metrics::ClusterMetrics;
use super::status::AgentStatus;
use super::transport::keyring::{Keyring, RingError};
use crate::base::{GossipAddr, NodeId, NodeName};
use crate::health::VoteSource;
use crate::traffic::OwnerClient;

pub use self::error::ClusterError;

/// A handle to this node's cluster membership. Dropping it stops the agent without notifying peers,
/// as a crash would, so call [`Cluster::leave`] first.
pub struct Cluster {
    status: Arc<AgentStatus>,
    requests: Arc<RequestQueue>,
    clock: Arc<AgentClock>,
    all_below: usize,
    commands: Option<Sender<AgentCommand>>,
    /// Limits the number of concurrent calls to peers.
    calls: Semaphore,
    thread: Option<JoinHandle<()>>,
}

/// The agent normally runs every 100 ms. After this long without running, its published votes are
/// ignored, because they would otherwise apply forever.
const SILENT_MS: u64 = 3000;

impl Cluster {
    /// All known members, this node first.
    pub fn members(&self) -> Arc<Vec<MemberView>> {
        self.status.members.load_full()
    }

    /// Votes of alive peers on backends.
    pub fn vote_source(&self) -> Arc<dyn VoteSource> {
        Arc::new(PeerVotes { status: Arc::clone(&self.status), all_below: self.all_below })
    }

    /// Returns the client that workers use to request tokens and permits from key owners.
    pub fn owner_client(&self) -> Arc<dyn OwnerClient> {
        self.requests.clone()
    }

    /// Whether a peer has responded, or no peers are configured.
    pub fn answered(&self) -> bool {
        self.status.answered.load(Ordering::Relaxed)
    }

    /// Returns how far this node has synchronized with its peers since it started.
    pub fn startup_sync(&self) -> StartupSync {
        *self.status.startup_sync.lock()
    }

    /// Whether the agent's thread ran recently. It normally runs every 100 ms.
    pub fn is_running(&self) -> bool {
        self.status.silent_ms() <= SILENT_MS
    }

    /// Whether this node is unhealthy rather than its backends: it sees most backends as down while
    /// most peers disagree.
    pub fn impaired(&self) -> bool {
        self.status.impaired.load(Ordering::Relaxed)
    }

    /// Explains why the cluster currently rejects this node, and how to fix it.
    pub fn fault(&self) -> Option<String> {
        self.status.fault.lock().clone()
    }

    /// If another process appears to be running with this node's ID, explains why and how to fix
    /// it.
    pub fn duplicate_id(&self) -> Option<String> {
        self.status.duplicate_id.lock().clone()
    }

    /// Why this node receives nothing from its peers, as far as the cause is known; `None` when it
    /// does.
    pub fn alone(&self) -> Option<String> {
        self.status.alone.lock().clone()
    }

    /// Returns the connectivity to each active peer.
    pub fn contacts(&self) -> Vec<Contact> {
        self.status.contacts.lock().clone()
    }

    /// Returns failed peers, and configured peers that are not members.
    pub fn absent(&self) -> Vec<AbsentPeer> {
        self.status.absent.lock().clone()
    }

    /// Switches gossip encryption to `ring`, and returns whether the keyring changed.
    ///
    /// # Errors
    /// Fails if `ring` belongs to another cluster. The current keyring is kept.
    pub fn rekey(&self, ring: &Arc<Keyring>) -> Result<bool, RingError> {
        let mut current = self.status.ring.lock();
        // A node that started in plaintext has no sessions to rekey, so it needs a restart.
        let Some(now) = current.as_mut() else { return Ok(false) };
        if !now.same_cluster(ring) {
            return Err(RingError::OtherSalt);
        }
        if now == ring {
            return Ok(false);
        }
        // The agent reads it several times a second.
        *now = Arc::clone(ring);
        Ok(true)
    }

    /// Counters and gauges, at most 100 ms old while the agent runs.
    pub fn metrics(&self) -> ClusterMetrics {
        let mut metrics = self.status.metrics.lock().clone();
        metrics.restarts = self.status.restarts.load(Ordering::Relaxed);
        (metrics.requests_crowded, metrics.requests_stuck) = self.clock.failures();
        if let Some(writer) = &self.status.state_writer {
            metrics.state_writes = (writer.written(), writer.errors());
        }
        metrics.silent_ms = self.status.silent_ms();
        metrics
    }

    /// Explains why the state currently cannot be written.
    pub fn state_fault(&self) -> Option<String> {
        self.status.state_writer.as_ref().and_then(|writer| writer.fault())
    }

    /// Returns the advertised address, with the actual port if port 0 was configured.
    pub fn address(&self) -> GossipAddr {
        GossipAddr(*self.status.address.lock())
    }

    /// Sends `question` to all live peers, or only to `to`. Returns each peer's response or error,
    /// by name. Takes at most [`ANSWER_TIMEOUT`], not counting time queued behind other calls.
    pub async fn call_peers(&self, to: Option<&NodeName>, question: Vec<u8>) -> Vec<PeerAnswer> {
        if question.len() > MOST_QUESTION {
            let why = format!("the query is longer than {MOST_QUESTION} bytes");
            return self.unanswered(to, &why);
        }
        // The semaphore is never closed.
        let _turn = self.calls.acquire().await.ok();
        let (answers, answered) = oneshot::channel();
        let command = AgentCommand::Call { to: to.cloned(), question, answers };
        let sent = match &self.commands {
            Some(commands) => commands.send(command).await.is_ok(),
            None => false,
        };
        // The machine enforces the timeout. The extra second covers a stalled agent.
        let answered = timeout(ANSWER_TIMEOUT + Duration::from_secs(1), answered);
        match answered.await {
            Ok(Ok(answers)) if sent => answers,
            _ => self.unanswered(to, "this node's gossip agent is not running"),
        }
    }

    /// Pings every peer, or only the peer with this ID. The replies show up in
    /// [`Cluster::contacts`].
    pub fn ping_peers(&self, to: Option<NodeId>) {
        self.send(AgentCommand::Ping(to));
    }

    fn unanswered(&self, to: Option<&NodeName>, why: &str) -> Vec<PeerAnswer> {
        let answer = |member: &MemberView| PeerAnswer {
            node: member.name.clone(),
            answer: Err(NoAnswer::Failed(why.to_owned())),
        };
        let members = self.members();
        let asked = members.iter().filter(|member| {
            let alive = matches!(member.state, MemberState::Alive | MemberState::Suspect);
            !member.own && alive && to.is_none_or(|to| *to == member.name)
        });
        asked.map(answer).collect()
    }

    /// Makes the cluster stop expecting `node`, and returns whether it left the member list. A node
    /// that is alive or suspect stays.
    pub async fn forget(&self, node: NodeId) -> bool {
        let (sender, done) = oneshot::channel();
        self.send(AgentCommand::Forget(node, sender));
        let _ = timeout(ANSWER_TIMEOUT, done).await;
        self.members().iter().all(|member| member.node_id != node)
    }

    /// Announces to all members that this node is going to leave; it stays a member until it does.
    pub fn leaving(&self) {
        self.send(AgentCommand::Leaving);
    }

    /// Leaves the cluster; returns when that was announced.
    pub async fn leave(&self) {
        let (sender, done) = oneshot::channel();
        self.send(AgentCommand::Leave(sender));
        // An error means that the agent has ended, so this node has left as well. The timeout covers
        // a disk that does not complete the last write of the usage file.
        let _ = timeout(MAX_HANDOVER + Duration::from_secs(5), done).await;
    }

    fn send(&self, command: AgentCommand) {
        let Some(commands) = &self.commands else { return };
        if commands.try_send(command).is_err() {
            tracing::warn!("the gossip agent is not accepting commands");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The agent ends when its channel of commands closes.
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
