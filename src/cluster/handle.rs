//! The cluster's handle for the rest of the node: started once, read from any thread.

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
use super::agent::AgentCommand;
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

/// This node in its cluster. Dropping it ends the agent without telling the peers, as a crash
/// would: call [`Cluster::leave`] first.
pub struct Cluster {
    status: Arc<AgentStatus>,
    requests: Arc<RequestQueue>,
    clock: Arc<AgentClock>,
    all_below: usize,
    commands: Option<Sender<AgentCommand>>,
    /// Calls that may be under way at once.
    calls: Semaphore,
    thread: Option<JoinHandle<()>>,
}

/// Votes of an agent that has not run for longer, though it runs ten times a second, are ignored:
/// what it published last would otherwise stand for ever.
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

    /// Client by which workers ask the owners of keys for tokens and permits.
    pub fn owner_client(&self) -> Arc<dyn OwnerClient> {
        self.requests.clone()
    }

    /// Whether some peer answered, or none are configured.
    pub fn answered(&self) -> bool {
        self.status.answered.load(Ordering::Relaxed)
    }

    /// Returns how far this node has synchronized with its peers since it started.
    pub fn startup_sync(&self) -> StartupSync {
        *self.status.startup_sync.lock()
    }

    /// Whether the agent's thread works: it does something ten times a second.
    pub fn is_running(&self) -> bool {
        self.status.silent_ms() <= SILENT_MS
    }

    /// Whether this node rather than its backends is ill: most are down to it while most peers
    /// disagree.
    pub fn impaired(&self) -> bool {
        self.status.impaired.load(Ordering::Relaxed)
    }

    /// Why this node is not let in, while that stands: in words, with the remedy.
    pub fn fault(&self) -> Option<String> {
        self.status.fault.lock().clone()
    }

    /// Why another process seems to run with this node's id, while it does: in words, with the
    /// remedy.
    pub fn duplicate_id(&self) -> Option<String> {
        self.status.duplicate_id.lock().clone()
    }

    /// Why this node receives nothing from its peers, as far as the cause is known; `None` when it
    /// does.
    pub fn alone(&self) -> Option<String> {
        self.status.alone.lock().clone()
    }

    /// The ways to the active peers.
    pub fn contacts(&self) -> Vec<Contact> {
        self.status.contacts.lock().clone()
    }

    /// Peers that failed, and configured ones that are no members.
    pub fn absent(&self) -> Vec<AbsentPeer> {
        self.status.absent.lock().clone()
    }

    /// Seals and opens by another ring from now on; whether it differs from the one before.
    ///
    /// # Errors
    /// It is the ring of another cluster; the one before stays.
    pub fn rekey(&self, ring: &Arc<Keyring>) -> Result<bool, RingError> {
        let mut current = self.status.ring.lock();
        // A node that began in plaintext has no session to take over: that waits for a restart.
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

    /// Why the state cannot be written, while that stands.
    pub fn state_fault(&self) -> Option<String> {
        self.status.state_writer.as_ref().and_then(|writer| writer.fault())
    }

    /// This node's address for its peers; a bound port 0 is resolved.
    pub fn address(&self) -> GossipAddr {
        GossipAddr(*self.status.address.lock())
    }

    /// Asks all alive peers `question`, or the one that is `to`: their answers, or why there is none,
    /// by name. Takes [`ANSWER_TIMEOUT`] at most, once it is this call's turn.
    pub async fn call_peers(&self, to: Option<&NodeName>, question: Vec<u8>) -> Vec<PeerAnswer> {
        if question.len() > MOST_QUESTION {
            let why = format!("the question is longer than {MOST_QUESTION} bytes");
            return self.unanswered(to, &why);
        }
        // Never closed.
        let _turn = self.calls.acquire().await.ok();
        let (answers, answered) = oneshot::channel();
        let command = AgentCommand::Call { to: to.cloned(), question, answers };
        let sent = match &self.commands {
            Some(commands) => commands.send(command).await.is_ok(),
            None => false,
        };
        // The machine keeps the time; the second more is for an agent that does not run.
        let answered = timeout(ANSWER_TIMEOUT + Duration::from_secs(1), answered);
        match answered.await {
            Ok(Ok(answers)) if sent => answers,
            _ => self.unanswered(to, "the gossip agent of this node does not run"),
        }
    }

    /// Sends every peer, or the one of this id, a datagram that it answers by one, which
    /// [`Cluster::contacts`] shows.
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
        // An error means that the agent has ended: then this node has left as well.
        let _ = done.await;
    }

    fn send(&self, command: AgentCommand) {
        let Some(commands) = &self.commands else { return };
        if commands.try_send(command).is_err() {
            tracing::warn!("the gossip agent accepts no commands");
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
