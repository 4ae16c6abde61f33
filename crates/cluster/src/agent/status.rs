//! Status that the agent publishes for other threads to read.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_base::common::{NodeId, NodeName, View, time};
use tidegate_base::health::{CheckerZones, Vote};

use crate::machine::{AbsentPeer, StartupSync};
use crate::membership::roster::{Contact, MemberView};
use crate::metrics::ClusterMetrics;
use crate::state::{OverrideSaver, WriterStatus};
use crate::transport::keyring::Keyring;

/// Status of the agent.
pub(crate) struct AgentStatus {
    pub(crate) members: View<Vec<MemberView>>,
    pub(crate) votes: View<PublishedVotes>,
    pub(crate) metrics: Mutex<ClusterMetrics>,
    pub(crate) join_error: Mutex<Option<String>>,
    pub(crate) duplicate_id_error: Mutex<Option<String>>,
    pub(crate) isolation_reason: Mutex<Option<String>>,
    /// Connectivity to each active peer.
    pub(crate) contacts: Mutex<Vec<Contact>>,
    pub(crate) broken_links: Mutex<Vec<[NodeName; 2]>>,
    /// Expected peers that are not members.
    pub(crate) absent_peers: Mutex<Vec<AbsentPeer>>,
    pub(crate) saved_peers: Mutex<Vec<SocketAddr>>,
    /// The current gossip keys, which a restarted agent also uses.
    pub(crate) keyring: Mutex<Option<Arc<Keyring>>>,
    pub(crate) address: Mutex<SocketAddr>,
    pub(crate) peer_responded: AtomicBool,
    pub(crate) startup_sync: Mutex<StartupSync>,
    pub(crate) impaired: AtomicBool,
    pub(crate) slowdown: AtomicU32,
    pub(crate) restarts: AtomicU64,
    /// Status of state writes, if there is a state directory.
    pub(crate) state_writer: Option<Arc<WriterStatus>>,
    pub(crate) override_saver: Option<OverrideSaver>,
    pub(crate) usage_writer: Option<Arc<WriterStatus>>,
    /// When the agent last ran, in milliseconds after `started_at`.
    pub(crate) last_run_ms: AtomicU64,
    pub(crate) started_at: Instant,
}

impl AgentStatus {
    pub(super) fn uptime_ms(&self) -> u64 {
        time::now().saturating_duration_since(self.started_at).as_millis() as u64
    }

    /// Milliseconds since the agent last ran.
    pub(crate) fn ms_since_last_run(&self) -> u64 {
        self.uptime_ms().saturating_sub(self.last_run_ms.load(Ordering::Relaxed))
    }
}

/// Peers' votes on backends, and the nodes that share the checks.
#[derive(Debug)]
pub(crate) struct PublishedVotes {
    /// Nodes that share the checks, this one first.
    pub(crate) checking_nodes: Arc<[NodeId]>,
    pub(crate) checker_zones: Option<Arc<CheckerZones>>,
    /// Votes by backend ID.
    pub(crate) votes: HashMap<u64, Vec<Vote>>,
}
