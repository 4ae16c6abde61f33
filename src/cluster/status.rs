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
    pub(super) fault: Mutex<Option<String>>,
    pub(super) duplicate_id: Mutex<Option<String>>,
    pub(super) alone: Mutex<Option<String>>,
    /// Connectivity to each active peer.
    pub(super) contacts: Mutex<Vec<Contact>>,
    /// Expected peers that are not members.
    pub(super) absent: Mutex<Vec<AbsentPeer>>,
    /// The current gossip keys, which a restarted agent also uses.
    pub(super) ring: Mutex<Option<Arc<Keyring>>>,
    pub(super) address: Mutex<SocketAddr>,
    pub(super) answered: AtomicBool,
    pub(super) startup_sync: Mutex<StartupSync>,
    pub(super) impaired: AtomicBool,
    pub(super) restarts: AtomicU64,
    /// Status of state writes, if there is a state directory.
    pub(super) state_writer: Option<Arc<WriterStatus>>,
    /// When the agent last ran, milliseconds after `began`.
    pub(super) ran: AtomicU64,
    pub(super) began: Instant,
}

impl AgentStatus {
    pub(super) fn age_ms(&self) -> u64 {
        time::now().saturating_duration_since(self.began).as_millis() as u64
    }

    /// Milliseconds since the agent last ran.
    pub(super) fn silent_ms(&self) -> u64 {
        self.age_ms().saturating_sub(self.ran.load(Ordering::Relaxed))
    }
}

/// Peers' votes on backends, and the nodes that share the checks.
#[derive(Debug)]
pub(super) struct PublishedVotes {
    /// Nodes that share the checks, this one first.
    pub(super) checking: Arc<[NodeId]>,
    /// Votes by backend ID.
    pub(super) votes: HashMap<u64, Vec<Vote>>,
}
