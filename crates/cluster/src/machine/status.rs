//! The read-only view of a machine: its members, problems and metrics.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;
use tidegate_base::health::Vote;

use super::GossipMachine;
use super::absent::AbsentPeers;
use super::broken_links::LinkReports;
use super::duplicate_ids::DuplicateIds;
use super::isolation::Isolation;
use super::own_address::OwnAddress;
use crate::limits::sync::LimitSync;
use crate::membership::identity::Identity;
use crate::membership::roster::{Contact, MemberRecord, MemberState, MemberView};
use crate::metrics::{ClusterMetrics, DatagramCounts, PermitMetrics};
use crate::transport::peer_sessions::PeerSessions;

/// The state with which a node detects and explains problems of its network and its identity.
pub(super) struct Diagnostics {
    pub(super) isolation: Isolation,
    pub(super) own_address: OwnAddress,
    pub(super) absent_peers: AbsentPeers,
    pub(super) link_reports: LinkReports,
    pub(super) duplicate_ids: DuplicateIds,
}

impl Diagnostics {
    pub(super) fn new(now: Instant) -> Self {
        Diagnostics {
            isolation: Isolation::new(now),
            own_address: OwnAddress::default(),
            absent_peers: AbsentPeers::default(),
            link_reports: LinkReports::default(),
            duplicate_ids: DuplicateIds::default(),
        }
    }
}

impl GossipMachine {
    /// All known members, this node first.
    pub fn members(&self) -> Vec<MemberView> {
        let local = MemberView {
            name: self.setup.name.clone(),
            address: self.driver.identity().gossip_addr(),
            sync_address: self.local_meta().sync.unwrap_or(self.driver.identity().address),
            state: if self.has_left() { MemberState::Left } else { MemberState::Alive },
            is_local: true,
            config_digest: self.setup.config_digest.clone(),
            node_id: self.setup.actor.node,
            boot_id: self.setup.actor.boot,
            version: self.setup.version.clone(),
            keys: self.key_ids(),
            zone: self.setup.zone.clone(),
            since: self.schedule.started_at,
        };
        self.roster.views(self.schedule.last_input_at, local, self.driver.failure_detection_time())
    }

    /// Returns the connectivity to each active peer.
    pub fn contacts(&self) -> Vec<Contact> {
        let active = self.roster.rows().filter(|row| row.state.is_active());
        let contact = |row: &MemberRecord| Contact {
            node: row.identity.actor.node,
            last_received: row.last_contact,
            round_trip: row.round_trips.median(),
        };
        active.map(contact).collect()
    }

    /// Returns the active peers' recent health check results, by backend ID.
    pub fn votes(&self) -> HashMap<u64, Vec<Vote>> {
        self.protocols.verdicts.votes(&self.roster)
    }

    /// Whether a peer has responded and overrides have been synchronized, or there are no seeds.
    pub fn has_peer_responded(&self) -> bool {
        (self.joining.peer_responded && self.protocols.overrides.has_synced())
            || !self.setup.has_seeds
    }

    /// Whether this node is probably at fault rather than its backends, because it sees most of
    /// them as down while most peers disagree.
    pub fn is_impaired(&self) -> bool {
        self.protocols.verdicts.is_impaired()
    }

    /// Returns the nodes that share the health checks, this node first. If this node may be missing
    /// gossip, or it alone sees most backends as down, it lists only itself and relies on no peer.
    pub fn checking_nodes(&self) -> Vec<NodeId> {
        self.protocols.verdicts.checking_nodes(self.local_node(), &self.roster)
    }

    /// Explains why the cluster currently rejects this node.
    pub fn join_error(&self) -> Option<&str> {
        self.joining.error.as_ref().map(|(_, error)| error.as_str())
    }

    /// Active members, this node included.
    pub fn alive_count(&self) -> usize {
        self.cluster_size.alive
    }

    /// This node's current identity in foca.
    pub fn identity(&self) -> Identity {
        self.driver.identity()
    }

    /// How long a request waits for its reply when all nodes are healthy.
    pub fn request_timeout(&self) -> Duration {
        self.requests.expected_wait()
    }

    /// Number of pending timers, updates and payloads.
    pub fn backlog(&self) -> usize {
        self.driver.timer_count() + self.driver.backlog() + self.datagrams.backlog()
    }

    /// Returns the counts of sent, received and dropped datagrams.
    pub fn traffic(&self) -> &DatagramCounts {
        &self.datagrams.traffic
    }

    /// Returns the rate limit synchronization state, for tests.
    pub fn limit_sync(&self) -> &LimitSync {
        &self.limit_sync
    }

    /// Whether peers have all of this node's rate limit state, so that it may leave.
    pub fn limits_synced(&self) -> bool {
        self.limit_sync.has_sent_all()
    }

    /// Counters and gauges.
    pub fn metrics(&self) -> ClusterMetrics {
        let [sent, received] = self.datagrams.traffic.labelled();
        let active = self.roster.rows().filter(|row| row.state.is_active());
        let round_trips = active.filter_map(|row| row.round_trips.median());
        // Digests include the defaults, so they are comparable only within one version.
        let drifted = self.roster.rows().filter(|row| {
            row.state.is_active()
                && row.meta.as_ref().is_some_and(|meta| {
                    meta.version == self.setup.version && meta.digest != self.setup.config_digest
                })
        });
        let (owned_keys, owned_rows) = self.limit_sync.tables().key_and_row_counts();
        ClusterMetrics {
            sent,
            received,
            dropped: self.datagrams.traffic.dropped.labelled(),
            authenticated: !self.datagrams.uses_plaintext(),
            key_ids: self.key_ids(),
            peer_sessions: self.datagrams.sessions.as_ref().map_or(0, PeerSessions::len) as u64,
            duplicate_ids: self.diagnostics.duplicate_ids.len() as u64,
            owned_rows: owned_rows as u64,
            owned_keys: owned_keys as u64,
            owner_untracked: self.limit_sync.tables().untracked(),
            owner_failovers: self.limit_sync.totals().failovers,
            has_open_leases: self.limit_sync.has_open_leases(),
            reports: self.limit_sync.totals().reported,
            reports_resent: self.limit_sync.totals().resent,
            owner_rtt: self.limit_sync.rtt(),
            probe_rtt: round_trips.max().unwrap_or_default(),
            drifted_members: drifted.count() as u64,
            health_score: self.driver.health.score().into(),
            throttled: self.datagrams.send_budget.throttled,
            backlog: self.driver.backlog() as u64,
            alive: self.cluster_size.alive as u64,
            isolated: self.is_isolated(self.schedule.last_input_at),
            duplicates: self.roster.duplicates.len() as u64
                + u64::from(self.has_recent_address_claim()),
            restarts: 0,
            agent_idle_ms: 0,
            permits: PermitMetrics {
                bandwidth_keys: self.protocols.bandwidth.owned_key_count() as u64,
                ..self.protocols.permits.metrics()
            },
            requests: self.requests.counts,
            requests_queue_full: 0,
            requests_stalled: 0,
            overrides: self.deps.overrides.digest().count.into(),
            overrides_rejected: self.deps.overrides.with_store(|store| store.rejected()),
            state_writes: (0, 0),
            push_pulls: self.push_pulls.metrics,
        }
    }
}
