//! The gossip machine: all of a node's cluster logic, without sockets, clocks or tasks. Each input
//! carries its arrival time and outputs are polled, so one test can run a thousand machines.

mod absent;
mod calls;
mod challenge;
mod clock;
mod duplicate_ids;
mod events;
mod forget;
mod gone;
mod isolation;
mod join;
mod member_sync;
mod own_address;
mod persisted;
mod protocols;
mod push_pull;
mod receive;
mod requests;
mod startup;
mod tick;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::anti_entropy::AntiEntropy;
use super::calls::pending::PendingCalls;
use super::limits::requests::PendingRequests;
use super::limits::sync::LimitSync;
use super::membership::driver::Driver;
use super::membership::identity::Identity;
use super::membership::rejoin::RejoinSchedule;
use super::membership::roster::{Contact, MemberRecord, MemberState, MemberView, Roster};
use super::metrics::{ClusterMetrics, DatagramCounts, PermitMetrics};
use super::ownership::Ownership;
use super::protocol::MemberEvent;
use super::transport::budget::{Priority, ReceiveBudget, SendBudget};
use super::transport::peer_sessions::PeerSessions;
use super::transport::pending_sends::PendingSends;
use super::transport::public_ip::is_public;
use super::wire::records::{Leaving, Meta, Record};
use super::wire::{Kind, PlainCodec};
use crate::base::{Actor, NodeId};
use crate::health::Vote;
use crate::traffic::ClusterSize;

/// Minimum interval between challenges to an unknown boot while both plaintext and encrypted gossip
/// are in use.
const TRY_SEALED: Duration = Duration::from_secs(1);

pub use super::calls::pending::CallId;
pub use super::io::{Input, MachineDeps, Output, Setup, StreamEvent, WayTo};
pub use absent::AbsentPeer;
pub use startup::StartupSync;

/// One node's part of the cluster.
pub struct GossipMachine {
    setup: Setup,
    deps: MachineDeps,
    began: Instant,
    clock: clock::Clock,
    /// Time of the last input.
    handled: Instant,
    secret: u64,
    rng: StdRng,
    plain_codec: PlainCodec,
    /// Sessions with the boots of peers, or `None` if gossip is not encrypted.
    sessions: Option<PeerSessions>,
    pending_sends: PendingSends,
    duplicate_ids: duplicate_ids::DuplicateIds,
    /// When this node last sent a join to an address whose boot it does not know.
    joining: Option<Instant>,
    tidied: Instant,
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
    send_budget: SendBudget,
    receive_budget: ReceiveBudget,
    traffic: DatagramCounts,
    outputs: VecDeque<Output>,
    member_sync: AntiEntropy,
    persisted: persisted::PersistedState,
    push_pulls: push_pull::PushPulls,
    calls: PendingCalls,
    unnamed: Vec<events::Arrival>,
    meta_seq: u64,
    next_maintenance: Instant,
    /// Whether foca may have changes that the roster lacks.
    roster_stale: bool,
    /// Whether a peer has ever responded.
    answered: bool,
    /// Whether any valid datagram has arrived.
    peer_reachable: bool,
    leaving: bool,
    left: bool,
    cluster_size: ClusterSize,
    /// Why the cluster rejects this node, and when that error expires.
    fault: Option<(Instant, String)>,
    isolation: isolation::Isolation,
    absent: absent::Absent,
    forgotten: forget::Forgotten,
    /// Until when another node's claim on this node's address is reported.
    claimed_until: Option<Instant>,
    /// When each kind of repeated log line was last written.
    logged: HashMap<&'static str, Instant>,
}

impl GossipMachine {
    /// Creates a machine without peers, which contacts its seeds at the first [`Input::Tick`].
    pub fn new(setup: Setup, deps: MachineDeps, now: Instant) -> Self {
        let mut rng = StdRng::seed_from_u64(setup.seed);
        let identity = Identity {
            actor: setup.actor,
            address: setup.address,
            generation: persisted::first_generation(setup.unix_ms, &setup.state),
        };
        let secret = rng.next_u64();
        let driver = Driver::new(identity, setup.profile, StdRng::seed_from_u64(rng.next_u64()));
        deps.levels.set_cluster_size(now, cluster_size(1, 0, usize::from(setup.seeds)));
        let mut machine = GossipMachine {
            plain_codec: PlainCodec::new(&setup.label, setup.actor),
            sessions: setup
                .keys
                .clone()
                .map(|ring| PeerSessions::new(setup.actor, &setup.label, ring)),
            pending_sends: PendingSends::default(),
            duplicate_ids: duplicate_ids::DuplicateIds::default(),
            joining: None,
            tidied: now,
            plaintext: setup.keys.is_none() || setup.unix_ms < setup.plaintext_until,
            send_budget: SendBudget::new(setup.traffic_cap, now),
            protocols: protocols::Protocols::new(&setup, &deps, now),
            protocol_deadline: None,
            ownership: Ownership::new(now, setup.actor),
            deps,
            began: now,
            clock: clock::Clock::new(now, setup.unix_ms),
            handled: now,
            secret,
            rng,
            driver,
            roster: Roster::default(),
            rejoin: RejoinSchedule::new(now),
            limit_sync: LimitSync::new(setup.actor, now, setup.unix_ms, secret, setup.interval),
            requests: PendingRequests::default(),
            receive_budget: ReceiveBudget::new(now),
            traffic: DatagramCounts::default(),
            outputs: VecDeque::from([Output::Members]),
            member_sync: AntiEntropy::new(member_sync::TIMING, now),
            persisted: persisted::PersistedState::new(setup.state.clone()),
            push_pulls: push_pull::PushPulls::new(now),
            calls: PendingCalls::default(),
            unnamed: Vec::new(),
            meta_seq: 1,
            next_maintenance: now,
            roster_stale: true,
            answered: false,
            peer_reachable: false,
            leaving: false,
            left: false,
            cluster_size: ClusterSize::ALONE,
            fault: None,
            isolation: isolation::Isolation::new(now),
            absent: absent::Absent::default(),
            forgotten: forget::Forgotten::default(),
            claimed_until: None,
            logged: HashMap::new(),
            setup,
        };
        machine.recall_peers(now);
        machine.recall_gone(now);
        machine
    }

    /// Handles an input. Afterwards poll the outputs, then the timeout.
    pub fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.handled = now;
        if self.ownership.detect_pause(now) {
            self.notify_protocols(now, MemberEvent::Resumed);
        }
        self.driver.run(now);
        match input {
            Input::Tick => {}
            Input::Urgent => {
                self.limit_sync.poll_soon(now);
                self.protocols.permits.mark_store_changed();
            }
            Input::Datagram { from, bytes } => {
                let received = self.receive(now, from, bytes);
                self.peer_reachable |= received.is_ok();
                let rejected = received.err().filter(|reason| isolation::may_isolate(*reason));
                self.absent.record(now, from, rejected);
                if let Err(reason) = received {
                    self.traffic.drop(reason);
                }
                if let Some(reason) = rejected {
                    self.record_rejected(now, from, reason);
                }
            }
            Input::Request { id, request } => self.open_request(now, id, request),
            Input::Seeds(addresses) => {
                self.set_seeds(&addresses);
                self.request_join(now, &addresses);
            }
            Input::Unresolved(names) => self.isolation.unresolved = names,
            Input::Clock(unix_ms) => self.set_clock(now, unix_ms),
            Input::Digest(digest) => {
                if self.setup.digest != digest {
                    self.setup.digest = digest;
                    self.announce_meta(now);
                }
            }
            Input::Keys(ring) => {
                if let Some(sessions) = &mut self.sessions {
                    sessions.rekey(ring);
                    self.announce_meta(now);
                }
            }
            Input::Address(address) => {
                self.take_address(now, address);
            }
            Input::Stream { stream, event } => self.receive_stream_event(now, stream, event),
            Input::Call { call, to, question } => self.call_peers(now, call, to, question),
            Input::Ping(to) => self.ping_peers(now, to),
            Input::Answer { stream, answer } => self.answer_peer(now, stream, answer),
            Input::Forget(node) => self.forget(now, node),
            Input::Leaving => self.announce_leaving(now),
            Input::Leave => {
                self.announce_leaving(now);
                // Send everything first, because peers ignore a node that has left.
                self.limit_sync.send_all_now(now);
                self.report_usage(now);
                self.send_counters(now);
                self.driver.leave(now);
                self.left = true;
            }
        }
        self.tick(now);
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            self.send_counters(self.handled);
        }
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Input::Tick`].
    pub fn poll_timeout(&self) -> Instant {
        let soonest = self.next_maintenance.min(self.limit_sync.due()).min(self.rejoin.due());
        let others = self.driver.due().into_iter().chain(self.requests.due());
        let others = others.chain(self.protocol_deadline).chain([self.push_pulls.due()]);
        others.fold(soonest, Instant::min)
    }

    /// All known members, this node first.
    pub fn members(&self) -> Vec<MemberView> {
        let own = MemberView {
            name: self.setup.name.clone(),
            address: self.driver.identity().gossip(),
            state: if self.left { MemberState::Left } else { MemberState::Alive },
            own: true,
            config_digest: self.setup.digest.clone(),
            node_id: self.setup.actor.node,
            boot_id: self.setup.actor.boot,
            version: self.setup.version.clone(),
            keys: self.key_ids(),
            since: self.began,
        };
        self.roster.views(self.handled, own, self.setup.profile.death_is_known())
    }

    /// Returns the connectivity to each active peer.
    pub fn contacts(&self) -> Vec<Contact> {
        let active = self.roster.rows().filter(|row| row.state.active());
        let contact = |row: &MemberRecord| Contact {
            node: row.identity.actor.node,
            heard: row.last_contact,
            round_trip: row.round_trips.usual(),
        };
        active.map(contact).collect()
    }

    /// Returns the fresh votes of active peers, by backend ID.
    pub fn votes(&self) -> HashMap<u64, Vec<Vote>> {
        self.protocols.verdicts.votes(&self.roster)
    }

    /// Whether a peer has responded and overrides have been synchronized, or there are no seeds.
    pub fn answered(&self) -> bool {
        (self.answered && self.protocols.overrides.has_synced()) || !self.setup.seeds
    }

    /// Whether this node is unhealthy rather than its backends.
    pub fn impaired(&self) -> bool {
        self.protocols.verdicts.is_impaired()
    }

    /// Returns the nodes that share the health checks, this node first. A node that is impaired or
    /// may be missing gossip lists only itself, so that it relies on no peer.
    pub fn checking_nodes(&self) -> Vec<NodeId> {
        self.protocols.verdicts.checking_nodes(self.local_node(), &self.roster)
    }

    /// Explains why the cluster currently rejects this node.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_ref().map(|(_, fault)| fault.as_str())
    }

    /// Active members, this node included.
    pub fn alive(&self) -> usize {
        self.cluster_size.alive
    }

    /// This node's current identity in foca.
    pub fn identity(&self) -> Identity {
        self.driver.identity()
    }

    /// How long a request waits for its reply when all nodes are healthy.
    pub fn request_timeout(&self) -> Duration {
        self.requests.usual_patience()
    }

    /// Number of pending timers, updates and payloads.
    pub fn backlog(&self) -> usize {
        self.driver.timers() + self.driver.backlog() + self.pending_sends.len()
    }

    /// Counts of what was sent and received.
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
        let active = self.roster.rows().filter(|row| row.state.active());
        let round_trips = active.filter_map(|row| row.round_trips.usual());
        let drifted = self.roster.rows().filter(|row| {
            let digest = row.meta.as_ref().map(|meta| &meta.digest);
            row.state.active() && digest.is_some_and(|digest| *digest != self.setup.digest)
        });
        ClusterMetrics {
            sent,
            received,
            dropped: self.traffic.dropped.all(),
            authenticated: !self.plaintext,
            keys: self.key_ids(),
            boots: self.sessions.as_ref().map_or(0, PeerSessions::len) as u64,
            duplicate_ids: self.duplicate_ids.len() as u64,
            owned_rows: self.limit_sync.rows().1 as u64,
            owned_keys: self.limit_sync.rows().0 as u64,
            owner_untracked: self.limit_sync.untracked(),
            owner_failovers: self.limit_sync.totals.failovers,
            reports: self.limit_sync.totals.reported,
            reports_resent: self.limit_sync.totals.resent,
            owner_rtt: self.limit_sync.rtt(),
            probe_rtt: round_trips.max().unwrap_or_default(),
            drifted: drifted.count() as u64,
            health_score: self.driver.health.points().into(),
            throttled: self.send_budget.throttled,
            backlog: self.driver.backlog() as u64,
            alive: self.cluster_size.alive as u64,
            alone: self.is_isolated(self.handled),
            duplicates: self.roster.duplicates.len() as u64 + u64::from(self.claimed_lately()),
            restarts: 0,
            silent_ms: 0,
            permits: PermitMetrics {
                split: self.protocols.bandwidth.owned_keys() as u64,
                ..self.protocols.permits.metrics()
            },
            requests: self.requests.counts,
            requests_crowded: 0,
            requests_stuck: 0,
            overrides: self.deps.overrides.digest().count.into(),
            overrides_refused: self.deps.overrides.with_store(|store| store.refused()),
            state_writes: (0, 0),
            push_pulls: self.push_pulls.counted,
        }
    }

    fn meta(&self) -> Meta {
        Meta {
            actor: self.setup.actor,
            seq: self.meta_seq,
            name: self.setup.name.0.to_string(),
            digest: self.setup.digest.clone(),
            version: self.setup.version.clone(),
            keys: self.key_ids(),
            sync: self.setup.sync.map(|sync| sync.beside(self.driver.identity().address)),
        }
    }

    fn key_ids(&self) -> Vec<u8> {
        self.sessions.as_ref().map(PeerSessions::key_ids).unwrap_or_default()
    }

    /// Broadcasts this node's changed metadata.
    fn announce_meta(&mut self, now: Instant) {
        self.meta_seq += 1;
        let item = Record::Meta(self.meta()).bytes();
        self.driver.broadcast(&item);
        self.driver.gossip(now);
        self.outputs.push_back(Output::Members);
    }

    fn announce_leaving(&mut self, now: Instant) {
        let leaving = Record::Leaving(Leaving { actor: self.setup.actor });
        if !std::mem::replace(&mut self.leaving, true) {
            self.driver.broadcast(&leaving.bytes());
            self.driver.gossip(now);
            self.update_key_owners(now);
            // The handover must start now, or the node could exit before the next roster refresh.
            self.update_limit_owners(now);
            self.roster_stale = true;
        }
        for to in self.peers() {
            self.send(now, Kind::Meta, to, &leaving.bytes(), Priority::Membership);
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

    /// Sends a payload to the boot `to` at `address`, or to any node there when `to` is `None`.
    fn send_to(
        &mut self,
        now: Instant,
        kind: Kind,
        to: Option<Actor>,
        address: SocketAddr,
        payload: &[u8],
        priority: Priority,
    ) -> bool {
        let known = |to| self.sessions.as_ref().is_some_and(|sessions| sessions.knows(to));
        let unknown = to.filter(|to| !known(*to));
        if self.plaintext && (to.is_none() || unknown.is_some()) {
            let may = self.setup.public || !is_public(address.ip());
            if may {
                let bytes = self.plain_codec.encode(kind, to.map(|to| to.node), payload);
                if !self.queue_datagram(now, kind, address, Some(bytes), priority) {
                    return false;
                }
            }
            // The peer may have received keys by now, which a challenge detects.
            if let (Some(unknown), Some(sessions)) = (unknown, &self.sessions) {
                let challenged = sessions.challenged(unknown);
                if challenged.is_none_or(|at| now.saturating_duration_since(at) >= TRY_SEALED) {
                    self.challenge_boot(now, unknown, address);
                }
                return may;
            }
        }
        if let Some(unknown) = unknown.filter(|_| self.sessions.is_some()) {
            return self.send_when_known(now, kind, unknown, address, payload);
        }
        match &mut self.sessions {
            Some(sessions) => {
                let sealed = sessions.seal(kind, to, payload);
                self.queue_datagram(now, kind, address, sealed, priority)
            }
            None => true,
        }
    }

    /// Queues a datagram as an output, if the send budget has room for it.
    fn queue_datagram(
        &mut self,
        now: Instant,
        kind: Kind,
        to: SocketAddr,
        bytes: Option<Vec<u8>>,
        priority: Priority,
    ) -> bool {
        let Some(bytes) = bytes else { return false };
        if !self.send_budget.take(now, bytes.len(), priority) {
            return false;
        }
        self.traffic.sent(kind, bytes.len());
        self.outputs.push_back(Output::Send { to, bytes });
        true
    }

    /// Whether a log line of the kind `what` is due again.
    fn may_log(&mut self, now: Instant, what: &'static str, every: Duration) -> bool {
        let last = self.logged.get(what);
        let may = last.is_none_or(|last| now.saturating_duration_since(*last) >= every);
        if may {
            self.logged.insert(what, now);
        }
        may
    }
}

/// Computes the cluster size from the `alive` and `failed` members. A node without peers also
/// counts the peers that it remembers.
fn cluster_size(alive: usize, failed: usize, remembered: usize) -> ClusterSize {
    let known = alive + failed;
    ClusterSize { alive, known: if alive > 1 { known } else { known.max(1 + remembered) } }
}

#[cfg(test)]
mod tests;
