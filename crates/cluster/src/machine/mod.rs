//! The gossip machine: all of a node's cluster logic, without sockets, clocks or tasks. Each input
//! carries its arrival time and outputs are polled, so one test can run a thousand machines.

mod absent;
mod broken_links;
mod calls;
mod challenge;
mod clock;
mod duplicate_ids;
mod events;
mod forget;
mod inactive;
mod isolation;
mod join;
mod member_sync;
mod own_address;
mod persisted;
mod protocols;
mod push_pull;
mod receive;
mod relay;
mod requests;
mod startup;
mod tick;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tidegate_base::common::{Actor, NodeId};
use tidegate_base::health::Vote;
use tidegate_limits::ClusterSize;
use tidegate_limits::{OwnerRequest, TokenTerms};

use crate::calls::pending::PendingCalls;
use crate::limits::requests::PendingRequests;
use crate::limits::sync::LimitSync;
use crate::membership::driver::Driver;
use crate::membership::identity::Identity;
use crate::membership::rejoin::RejoinSchedule;
use crate::membership::roster::{Contact, MemberRecord, MemberState, MemberView, Roster};
use crate::metrics::{ClusterMetrics, DatagramCounts, PermitMetrics};
use crate::ownership::Ownership;
use crate::protocol::MemberEvent;
use crate::protocol::anti_entropy::AntiEntropy;
use crate::transport::budget::{Priority, ReceiveBudget, SendBudget};
use crate::transport::peer_sessions::PeerSessions;
use crate::transport::pending_sends::PendingSends;
use crate::transport::public_ip::is_public;
use crate::wire::records::{Leaving, Meta, Record};
use crate::wire::{Kind, PlainCodec};

/// Minimum interval between challenges to an unknown boot while both plaintext and encrypted gossip
/// are in use.
const UPGRADE_CHALLENGE_INTERVAL: Duration = Duration::from_secs(1);

pub use absent::AbsentPeer;
pub use startup::StartupSync;

pub use crate::calls::pending::CallId;
pub use crate::io::{Input, MachineDeps, Output, RouteLookup, Setup, StreamEvent};

/// One node's part of the cluster.
pub struct GossipMachine {
    setup: Setup,
    deps: MachineDeps,
    started_at: Instant,
    clock: clock::Clock,
    /// Time of the last input.
    last_input_at: Instant,
    /// The `outputs` already include the messages about limits.
    has_packed: bool,
    secret: u64,
    rng: StdRng,
    plain_codec: PlainCodec,
    /// Sessions with the boots of peers, or `None` if gossip is not encrypted.
    sessions: Option<PeerSessions>,
    pending_sends: PendingSends,
    duplicate_ids: duplicate_ids::DuplicateIds,
    /// When this node last sent a join to an address whose boot it does not know.
    last_join_at: Option<Instant>,
    last_session_sweep: Instant,
    /// Whether plaintext is sent and accepted, either during a migration or for lack of keys.
    plaintext: bool,
    driver: Driver,
    roster: Roster,
    rejoin: RejoinSchedule,
    limit_sync: LimitSync,
    requests: PendingRequests,
    protocols: protocols::Protocols,
    /// The earliest deadline that a protocol returned when it was last polled.
    protocol_deadline: Option<Instant>,
    ownership: Ownership,
    link_reports: broken_links::LinkReports,
    send_budget: SendBudget,
    receive_budget: ReceiveBudget,
    traffic: DatagramCounts,
    outputs: VecDeque<Output>,
    member_sync: AntiEntropy,
    persisted: persisted::PersistedState,
    push_pulls: push_pull::PushPulls,
    calls: PendingCalls,
    pending_arrivals: Vec<events::Arrival>,
    meta_seq: u64,
    next_maintenance: Instant,
    /// Whether foca may have changes that the roster lacks.
    roster_stale: bool,
    /// Whether a peer has ever responded.
    peer_responded: bool,
    /// Whether any valid datagram has arrived.
    peer_reachable: bool,
    leaving: bool,
    has_left: bool,
    cluster_size: ClusterSize,
    /// Why the cluster rejects this node, and when that error expires.
    join_error: Option<(Instant, String)>,
    isolation: isolation::Isolation,
    own_address: own_address::OwnAddress,
    absent_peers: absent::AbsentPeers,
    forgotten: forget::Forgotten,
    /// Until when another node's claim on this node's address is reported.
    address_claimed_until: Option<Instant>,
    /// When each kind of repeated log line was last written.
    last_logged: HashMap<&'static str, Instant>,
}

impl GossipMachine {
    /// Creates a machine without peers, which contacts its seeds at the first [`Input::Tick`].
    pub fn new(setup: Setup, deps: MachineDeps, now: Instant) -> Self {
        let mut rng = StdRng::seed_from_u64(setup.rng_seed);
        let identity = Identity {
            actor: setup.actor,
            address: setup.address,
            generation: persisted::initial_generation(setup.unix_ms, &setup.state),
        };
        let secret = rng.next_u64();
        let driver = Driver::new(identity, setup.profile, StdRng::seed_from_u64(rng.next_u64()));
        deps.levels.set_cluster_size(now, compute_cluster_size(1, 0, usize::from(setup.has_seeds)));
        let mut machine = GossipMachine {
            plain_codec: PlainCodec::new(&setup.label, setup.actor),
            sessions: setup
                .keys
                .clone()
                .map(|keyring| PeerSessions::new(setup.actor, &setup.label, keyring)),
            pending_sends: PendingSends::default(),
            duplicate_ids: duplicate_ids::DuplicateIds::default(),
            last_join_at: None,
            last_session_sweep: now,
            plaintext: setup.keys.is_none() || setup.unix_ms < setup.plaintext_until,
            send_budget: SendBudget::new(setup.traffic_cap, now),
            protocols: protocols::Protocols::new(&setup, &deps, now),
            protocol_deadline: None,
            ownership: Ownership::new(now, setup.actor),
            link_reports: broken_links::LinkReports::default(),
            deps,
            started_at: now,
            clock: clock::Clock::new(now, setup.unix_ms),
            last_input_at: now,
            has_packed: false,
            secret,
            rng,
            driver,
            roster: Roster::default(),
            rejoin: RejoinSchedule::new(now),
            limit_sync: LimitSync::new(
                setup.actor,
                now,
                setup.unix_ms,
                secret,
                setup.report_interval,
            ),
            requests: PendingRequests::default(),
            receive_budget: ReceiveBudget::new(now),
            traffic: DatagramCounts::default(),
            outputs: VecDeque::from([Output::MembersChanged]),
            member_sync: AntiEntropy::new(member_sync::TIMING, now),
            persisted: persisted::PersistedState::new(setup.state.clone()),
            push_pulls: push_pull::PushPulls::new(now),
            calls: PendingCalls::default(),
            pending_arrivals: Vec::new(),
            meta_seq: 1,
            next_maintenance: now,
            roster_stale: true,
            peer_responded: false,
            peer_reachable: false,
            leaving: false,
            has_left: false,
            cluster_size: ClusterSize::ALONE,
            join_error: None,
            isolation: isolation::Isolation::new(now),
            own_address: own_address::OwnAddress::default(),
            absent_peers: absent::AbsentPeers::default(),
            forgotten: forget::Forgotten::default(),
            address_claimed_until: None,
            last_logged: HashMap::new(),
            setup,
        };
        machine.restore_peers(now);
        machine.restore_inactive(now);
        machine
    }

    /// Handles an input. Afterwards poll the outputs, then the timeout.
    pub fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.last_input_at = now;
        self.has_packed = false;
        if self.ownership.detect_pause(now) {
            self.notify_protocols(now, MemberEvent::Resumed);
        }
        // Requests for tokens are frequent, and concern no other protocol.
        let needs_tick = match &input {
            Input::Requests(requests) => {
                requests.iter().any(|request| !matches!(request.1, OwnerRequest::Token(_)))
            }
            _ => true,
        };
        if needs_tick {
            self.driver.run_timers(now);
        }
        match input {
            Input::Tick => {}
            Input::Urgent => {
                self.limit_sync.poll_soon(now);
                self.protocols.permits.mark_store_changed();
            }
            Input::Datagram { from, bytes } => {
                let received = self.receive_datagram(now, from, bytes);
                self.peer_reachable |= received.is_ok();
                let reject_reason =
                    received.err().filter(|reason| isolation::may_cause_isolation(*reason));
                self.absent_peers.record(now, from, reject_reason);
                if let Err(reason) = received {
                    self.traffic.record_dropped(reason);
                }
                if let Some(reason) = reject_reason {
                    self.record_rejected(now, from, reason);
                }
            }
            Input::Request { id, request } => {
                self.start_request(now, id, request, TokenTerms::immediate(1))
            }
            Input::Requests(requests) => {
                for &(id, request, terms) in requests {
                    self.start_request(now, id, request, terms);
                }
            }
            Input::Seeds(addresses) => {
                self.own_address.seeds.clone_from(&addresses);
                self.update_address(now);
                self.set_seeds(&addresses);
                self.request_join(now, &addresses);
            }
            Input::UnresolvedSeeds(errors) => self.isolation.unresolved = errors,
            Input::Clock(unix_ms) => self.set_clock(now, unix_ms),
            Input::ConfigDigest(digest) => {
                if self.setup.config_digest != digest {
                    self.setup.config_digest = digest;
                    self.announce_meta(now);
                }
            }
            Input::Keys(keyring) => {
                if let Some(sessions) = &mut self.sessions {
                    sessions.rekey(keyring);
                    self.announce_meta(now);
                }
            }
            Input::Stream { stream, event } => self.receive_stream_event(now, stream, event),
            Input::Call { call, to, query } => self.call_peers(now, call, to, query),
            Input::Ping(to) => self.ping_peers(now, to),
            Input::QueryResponse { stream, response } => {
                self.respond_to_query(now, stream, response)
            }
            Input::Forget(node) => self.forget(now, node),
            Input::Leaving => self.announce_leaving(now),
            Input::Leave => {
                self.announce_leaving(now);
                // Send everything first, because peers ignore a node that has left.
                self.limit_sync.schedule_full_report(now);
                self.report_usage(now);
                self.send_rate_limit_messages(now);
                self.driver.leave(now);
                self.has_left = true;
            }
        }
        if needs_tick {
            self.tick(now);
        }
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        // Messages about limits are packed last, so that they share as few datagrams as possible.
        if self.outputs.is_empty() && !std::mem::take(&mut self.has_packed) {
            self.send_rate_limit_messages(self.last_input_at);
            self.send_owner_batches(self.last_input_at);
            self.has_packed = !self.outputs.is_empty();
        }
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Input::Tick`].
    pub fn poll_timeout(&self) -> Instant {
        let earliest = self
            .next_maintenance
            .min(self.limit_sync.next_deadline())
            .min(self.rejoin.next_deadline())
            .min(self.push_pulls.next_deadline());
        let optional = [
            self.driver.next_deadline(),
            self.requests.next_deadline(),
            self.protocol_deadline,
            self.ownership.paths.next_deadline(),
        ];
        optional.into_iter().flatten().fold(earliest, Instant::min)
    }

    /// All known members, this node first.
    pub fn members(&self) -> Vec<MemberView> {
        let local = MemberView {
            name: self.setup.name.clone(),
            address: self.driver.identity().gossip_addr(),
            sync_address: self.local_meta().sync.unwrap_or(self.driver.identity().address),
            state: if self.has_left { MemberState::Left } else { MemberState::Alive },
            is_local: true,
            config_digest: self.setup.config_digest.clone(),
            node_id: self.setup.actor.node,
            boot_id: self.setup.actor.boot,
            version: self.setup.version.clone(),
            keys: self.key_ids(),
            since: self.started_at,
        };
        self.roster.views(self.last_input_at, local, self.setup.profile.failure_detection_time())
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
        (self.peer_responded && self.protocols.overrides.has_synced()) || !self.setup.has_seeds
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
        self.join_error.as_ref().map(|(_, error)| error.as_str())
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
        self.driver.timer_count() + self.driver.backlog() + self.pending_sends.len()
    }

    /// Returns the counts of sent, received and dropped datagrams.
    pub fn traffic(&self) -> &DatagramCounts {
        &self.traffic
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
        let [sent, received] = self.traffic.labelled();
        let active = self.roster.rows().filter(|row| row.state.is_active());
        let round_trips = active.filter_map(|row| row.round_trips.median());
        let drifted = self.roster.rows().filter(|row| {
            let digest = row.meta.as_ref().map(|meta| &meta.digest);
            row.state.is_active()
                && digest.is_some_and(|digest| *digest != self.setup.config_digest)
        });
        let (owned_keys, owned_rows) = self.limit_sync.tables().key_and_row_counts();
        ClusterMetrics {
            sent,
            received,
            dropped: self.traffic.dropped.labelled(),
            authenticated: !self.plaintext,
            key_ids: self.key_ids(),
            peer_sessions: self.sessions.as_ref().map_or(0, PeerSessions::len) as u64,
            duplicate_ids: self.duplicate_ids.len() as u64,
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
            throttled: self.send_budget.throttled,
            backlog: self.driver.backlog() as u64,
            alive: self.cluster_size.alive as u64,
            isolated: self.is_isolated(self.last_input_at),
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

    /// Returns the metadata that this node advertises to its peers.
    fn local_meta(&self) -> Meta {
        Meta {
            actor: self.setup.actor,
            seq: self.meta_seq,
            name: self.setup.name.0.to_string(),
            digest: self.setup.config_digest.clone(),
            version: self.setup.version.clone(),
            keys: self.key_ids(),
            sync: self.setup.sync_address.map(|sync| sync.resolve(self.driver.identity().address)),
        }
    }

    fn key_ids(&self) -> Vec<u8> {
        self.sessions.as_ref().map(PeerSessions::key_ids).unwrap_or_default()
    }

    /// Broadcasts this node's changed metadata.
    fn announce_meta(&mut self, now: Instant) {
        self.meta_seq += 1;
        let item = Record::Meta(self.local_meta()).to_bytes();
        self.driver.broadcast(&item);
        self.driver.gossip(now);
        self.outputs.push_back(Output::MembersChanged);
    }

    /// Notifies all peers that this node is about to leave. The first call also starts transferring
    /// the limit keys that this node owns to other nodes.
    fn announce_leaving(&mut self, now: Instant) {
        let leaving = Record::Leaving(Leaving { actor: self.setup.actor });
        if !std::mem::replace(&mut self.leaving, true) {
            self.driver.broadcast(&leaving.to_bytes());
            self.driver.gossip(now);
            self.update_key_owners(now);
            // The handover must start now, or the node could exit before the next roster refresh.
            self.update_limit_owners(now);
            self.roster_stale = true;
        }
        for to in self.peers() {
            self.send(now, Kind::Meta, to, &leaving.to_bytes(), Priority::Membership);
        }
    }

    /// Returns the active members other than this node.
    fn peers(&self) -> Vec<Identity> {
        self.roster.active_peers()
    }

    /// Sends a payload to a member. Returns `false` if it was dropped, as by the traffic cap.
    fn send(
        &mut self,
        now: Instant,
        kind: Kind,
        to: Identity,
        payload: &[u8],
        priority: Priority,
    ) -> bool {
        let actor = to.node().map(|_| to.actor);
        self.send_to(now, kind, actor, to.address, payload, priority)
    }

    /// Sends a payload to the process `to` at `address`, or to any node there if `to` is `None`. If
    /// the recipient has no encrypted session yet, the payload is sent in plaintext where that is
    /// allowed, and otherwise queued until the session exists. Returns `false` if it was dropped.
    fn send_to(
        &mut self,
        now: Instant,
        kind: Kind,
        to: Option<Actor>,
        address: SocketAddr,
        payload: &[u8],
        priority: Priority,
    ) -> bool {
        let has_session =
            |to| self.sessions.as_ref().is_some_and(|sessions| sessions.has_session(to));
        let unknown = to.filter(|to| !has_session(*to));
        if self.plaintext && (to.is_none() || unknown.is_some()) {
            let allowed = self.setup.allow_public || !is_public(address.ip());
            if allowed {
                let bytes = self.plain_codec.encode(kind, to.map(|to| to.node), payload);
                if !self.queue_datagram(now, kind, address, Some(bytes), priority) {
                    return false;
                }
            }
            // The peer may have received keys by now, which a challenge detects.
            if let (Some(unknown), Some(sessions)) = (unknown, &self.sessions) {
                let challenged = sessions.last_challenged(unknown);
                if challenged.is_none_or(|at| {
                    now.saturating_duration_since(at) >= UPGRADE_CHALLENGE_INTERVAL
                }) {
                    self.challenge_boot(now, unknown, address);
                }
                return allowed;
            }
        }
        if let Some(unknown) = unknown
            && self.sessions.is_some()
        {
            return self.send_after_challenge(now, kind, unknown, address, payload);
        }
        match &mut self.sessions {
            Some(sessions) => {
                let datagram = sessions.encrypt(kind, to, payload);
                self.queue_datagram(now, kind, address, datagram, priority)
            }
            None => true,
        }
    }

    /// Queues a datagram as an output, and returns whether it was queued. It is dropped if the send
    /// budget has no room, or if `bytes` is `None` because encryption failed.
    fn queue_datagram(
        &mut self,
        now: Instant,
        kind: Kind,
        to: SocketAddr,
        bytes: Option<Vec<u8>>,
        priority: Priority,
    ) -> bool {
        let Some(bytes) = bytes else { return false };
        if !self.send_budget.try_consume(now, bytes.len(), priority) {
            return false;
        }
        self.traffic.record_sent(kind, bytes.len());
        self.outputs.push_back(Output::Send { to, bytes });
        true
    }

    /// Whether a repeated log message about `topic` is due again. If so, it counts as written.
    fn should_log(&mut self, now: Instant, topic: &'static str, interval: Duration) -> bool {
        let last = self.last_logged.get(topic);
        let is_due = last.is_none_or(|last| now.saturating_duration_since(*last) >= interval);
        if is_due {
            self.last_logged.insert(topic, now);
        }
        is_due
    }
}

/// Computes the cluster size from the numbers of `alive` members (including this node) and
/// `failed` members. A node without live peers assumes that its `remembered` peers still exist.
fn compute_cluster_size(alive: usize, failed: usize, remembered: usize) -> ClusterSize {
    let known = alive + failed;
    ClusterSize { alive, known: if alive > 1 { known } else { known.max(1 + remembered) } }
}

#[cfg(test)]
mod tests;
