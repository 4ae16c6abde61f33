//! Status that the agent publishes for other threads to read.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::machine::{AbsentPeer, StartupSync};
use super::membership::roster::{Contact, MemberView};
use super::metrics::ClusterMetrics;
use super::state::WriterStatus;
use super::transport::keyring::Keyring;
use crate::base::{NodeId, View, time};
use crate::health::Vote;

/// Status of the agent.
pub(super) struct AgentStatus {
    pub(super) members: View<Vec<MemberView>>,
    pub(super) votes: View<PublishedVotes>,
    pub(super) metrics: Mutex<ClusterMetrics>,
    pub(super) join_error: Mutex<Option<String>>,
    pub(super) duplicate_id_error: Mutex<Option<String>>,
    pub(super) isolation_reason: Mutex<Option<String>>,
    /// Connectivity to each active peer.
    pub(super) contacts: Mutex<Vec<Contact>>,
    /// Expected peers that are not members.
    pub(super) absent_peers: Mutex<Vec<AbsentPeer>>,
    /// The current gossip keys, which a restarted agent also uses.
    pub(super) keyring: Mutex<Option<Arc<Keyring>>>,
    pub(super) address: Mutex<SocketAddr>,
    pub(super) peer_responded: AtomicBool,
    pub(super) startup_sync: Mutex<StartupSync>,
    pub(super) impaired: AtomicBool,
    pub(super) restarts: AtomicU64,
    /// Status of state writes, if there is a state directory.
    pub(super) state_writer: Option<Arc<WriterStatus>>,
    pub(super) usage_writer: Option<Arc<WriterStatus>>,
    /// When the agent last ran, in milliseconds after `started_at`.
    pub(super) last_run_ms: AtomicU64,
    pub(super) started_at: Instant,
}

impl AgentStatus {
    pub(super) fn uptime_ms(&self) -> u64 {
        time::now().saturating_duration_since(self.started_at).as_millis() as u64
    }

    /// Milliseconds since the agent last ran.
    pub(super) fn ms_since_last_run(&self) -> u64 {
        self.uptime_ms().saturating_sub(self.last_run_ms.load(Ordering::Relaxed))
    }
}

/// Peers' votes on backends, and the nodes that share the checks.
#[derive(Debug)]
pub(super) struct PublishedVotes {
    /// Nodes that share the checks, this one first.
    pub(super) checking_nodes: Arc<[NodeId]>,
    /// Votes by backend ID.
    pub(super) votes: HashMap<u64, Vec<Vote>>,
}
