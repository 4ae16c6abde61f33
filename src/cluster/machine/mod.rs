//! The gossip machine: everything a node does in its cluster, without socket, clock or task. Each
//! input carries the time of its arrival; outputs are polled. A thousand machines run in one test.

mod absent;
mod asking;
mod bandwidth;
mod calls;
mod challenge;
mod circuits;
mod clock;
mod duplicate_ids;
mod events;
mod forget;
mod gone;
mod io;
mod isolation;
mod join;
mod loads;
mod member_sync;
mod outbox;
mod overrides;
mod own_address;
mod permits;
mod persisted;
mod push_pull;
mod receive;
mod requests;
mod startup;
mod tick;
mod tickets;

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::backends::verdicts::{SelfDiagnosis, VerdictReceiver, VerdictSender, diagnose};
use super::limits::requests::{PendingRequests, RequestId};
use super::limits::sync::LimitSync;
use super::membership::driver::Driver;
use super::membership::identity::Identity;
use super::membership::rejoin::RejoinSchedule;
use super::membership::roster::{Contact, MemberRecord, MemberState, MemberView, Roster};
use super::metrics::{ClusterMetrics, DatagramCounts};
use super::tickets::Rotation;
use super::transport::budget::{Priority, ReceiveBudget, SendBudget};
use super::transport::peer_sessions::PeerSessions;
use super::transport::pending_sends::PendingSends;
use super::transport::public_ip::is_public;
use super::wire::records::{Leaving, Meta, Record};
use super::wire::{Kind, PlainCodec};
use crate::base::{Actor, NodeId};
use crate::health::Vote;
use crate::traffic::ClusterSize;

/// Least time between two challenges of an unknown boot while plaintext is sent beside sealed
/// gossip.
const TRY_SEALED: Duration = Duration::from_secs(1);

pub use absent::AbsentPeer;
pub use asking::CallId;
pub use io::{Input, MachineDeps, Output, Setup, StreamEvent, WayTo};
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
    /// Sessions with the boots of peers; `None` when gossip is not sealed.
    sessions: Option<PeerSessions>,
    pending_sends: PendingSends,
    duplicate_ids: duplicate_ids::DuplicateIds,
    /// When this node last sent a join to an address whose boot it does not know.
    joining: Option<Instant>,
    tidied: Instant,
    /// Whether plaintext is accepted and sent: beside sealed gossip, or for want of keys.
    plaintext: bool,
    driver: Driver,
    roster: Roster,
    rejoin: RejoinSchedule,
    limit_sync: LimitSync,
    requests: PendingRequests,
    /// Tokens requested from other nodes: the owner, and when.
    token_requests: HashMap<RequestId, (Actor, Instant)>,
    permits: permits::PermitSharing,
    bandwidth: bandwidth::BandwidthSharing,
    verdict_sender: VerdictSender,
    verdict_receiver: VerdictReceiver,
    loads: loads::Loads,
    circuits: circuits::Circuits,
    send_budget: SendBudget,
    receive_budget: ReceiveBudget,
    traffic: DatagramCounts,
    outputs: VecDeque<Output>,
    member_sync: member_sync::MemberSync,
    persisted: persisted::PersistedState,
    override_sync: overrides::OverrideSync,
    push_pulls: push_pull::PushPulls,
    calls: calls::Calls,
    unnamed: Vec<events::Arrival>,
    tickets: tickets::Tickets,
    meta_seq: u64,
    next_maintenance: Instant,
    /// Whether foca may know something that the roster does not.
    roster_stale: bool,
    /// Whether a peer has ever answered.
    answered: bool,
    /// Whether any valid datagram has arrived.
    peer_reachable: bool,
    leaving: bool,
    left: bool,
    diagnosis: SelfDiagnosis,
    /// Whether this node leaves a part of the health checks to its peers.
    shares_checks: bool,
    cluster_size: ClusterSize,
    /// Why the cluster does not admit this node, and until when that stands.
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
    /// A machine without peers, which contacts its seeds at the first [`Input::Tick`].
    pub fn new(setup: Setup, deps: MachineDeps, now: Instant) -> Self {
        let mut rng = StdRng::seed_from_u64(setup.seed);
        let identity = Identity {
            actor: setup.actor,
            address: setup.address,
            generation: persisted::first_generation(setup.unix_ms, &setup.state),
        };
        let secret = rng.next_u64();
        let left = deps.tickets.current();
        let rotation = Rotation::new(setup.unix_ms, setup.ticket_span, &left);
        let driver = Driver::new(identity, setup.profile, StdRng::seed_from_u64(rng.next_u64()));
        deps.levels.set_cluster_size(now, cluster_size(1, 0, usize::from(setup.seeds)));
        deps.permits.set_nodes(1);
        deps.pacers.set_nodes(1);
        // Permits held from before this start belong to a former boot.
        deps.permits.mark_all();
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
            token_requests: HashMap::new(),
            permits: permits::PermitSharing::new(now, setup.actor),
            bandwidth: bandwidth::BandwidthSharing::new(now),
            verdict_sender: VerdictSender::default(),
            verdict_receiver: VerdictReceiver::default(),
            loads: loads::Loads::new(now, setup.seed),
            circuits: circuits::Circuits::default(),
            receive_budget: ReceiveBudget::new(now),
            traffic: DatagramCounts::default(),
            outputs: VecDeque::from([Output::Members]),
            member_sync: member_sync::MemberSync::new(now),
            persisted: persisted::PersistedState::new(setup.state.clone()),
            override_sync: overrides::OverrideSync::new(now),
            push_pulls: push_pull::PushPulls::new(now),
            calls: calls::Calls::default(),
            unnamed: Vec::new(),
            tickets: tickets::Tickets::new(now, rotation),
            meta_seq: 1,
            next_maintenance: now,
            roster_stale: true,
            answered: false,
            peer_reachable: false,
            leaving: false,
            left: false,
            diagnosis: SelfDiagnosis::Sound,
            shares_checks: true,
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
        self.permits.run(now);
        self.driver.run(now);
        match input {
            Input::Tick => {}
            Input::Urgent => {
                self.limit_sync.poll_soon(now);
                self.permits.store_changed();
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
                // Peers ignore a node that has left: everything goes out before.
                self.limit_sync.send_all_now(now);
                self.report_usage(now);
                self.send_counters(now);
                self.driver.leave(now);
                self.left = true;
            }
        }
        self.tick(now);
    }

    /// The next thing to do.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            self.send_counters(self.handled);
        }
        self.outputs.pop_front()
    }

    /// The latest time for the next [`Input::Tick`].
    pub fn poll_timeout(&self) -> Instant {
        let soonest = self
            .next_maintenance
            .min(self.bandwidth.due())
            .min(self.limit_sync.due())
            .min(self.rejoin.due());
        let others =
            self.driver.due().into_iter().chain(self.requests.due()).chain(self.permits.due());
        let others = others.chain(self.loads.due()).chain([self.push_pulls.due()]);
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

    /// The ways to the active peers.
    pub fn contacts(&self) -> Vec<Contact> {
        let active = self.roster.rows().filter(|row| row.state.active());
        let contact = |row: &MemberRecord| Contact {
            node: row.identity.actor.node,
            heard: row.last_contact,
            round_trip: row.round_trips.usual(),
        };
        active.map(contact).collect()
    }

    /// Votes of peers, by backend's id; only fresh ones of active peers.
    pub fn votes(&self) -> HashMap<u64, Vec<Vote>> {
        let named = |(actor, report): (Actor, _)| {
            let observer = self.roster.row(actor)?.name();
            Some(Vote { observer, node: actor.node, report })
        };
        let all = self.verdict_receiver.votes().into_iter();
        all.map(|(backend, votes)| (backend, votes.into_iter().filter_map(named).collect()))
            .collect()
    }

    /// Whether a peer has answered and holds the same overrides, or there are no seeds.
    pub fn answered(&self) -> bool {
        (self.answered && self.override_sync.compared) || !self.setup.seeds
    }

    /// Whether this node rather than its backends is at fault.
    pub fn impaired(&self) -> bool {
        self.diagnosis == SelfDiagnosis::Impaired
    }

    /// Nodes that share the health checks, this one first. A node that may be at fault itself, or
    /// may not receive its peers' gossip, is alone in the list: it relies on no peer.
    pub fn checking_nodes(&self) -> Vec<NodeId> {
        let sure = self.diagnosis == SelfDiagnosis::Sound && !self.driver.health.muted();
        let peers = self.roster.rows().filter(|row| sure && row.shares());
        let own = std::iter::once(self.setup.actor.node);
        own.chain(peers.map(|row| row.identity.actor.node)).collect()
    }

    /// Why the cluster does not admit this node, as long as that stands.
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

    /// How long a request waits for its reply when all nodes are well.
    pub fn request_timeout(&self) -> Duration {
        self.requests.usual_patience()
    }

    /// Timers, updates and payloads that wait inside.
    pub fn backlog(&self) -> usize {
        self.driver.timers() + self.driver.backlog() + self.pending_sends.len()
    }

    /// Counts of what was sent and received.
    pub fn traffic(&self) -> &DatagramCounts {
        &self.traffic
    }

    /// The limits' part of the machine, for tests.
    pub fn limit_sync(&self) -> &LimitSync {
        &self.limit_sync
    }

    /// Whether the peers hold all that this node knows of limits, so that it may leave.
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
            permits: self.permit_metrics(),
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

    /// Sends this node's changed description to all.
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
            self.update_permit_owners(now);
            self.roster_stale = true;
        }
        for to in self.peers() {
            self.send(now, Kind::Meta, to, &leaving.bytes(), Priority::Membership);
        }
    }

    /// Active members but this node.
    fn peers(&self) -> Vec<Identity> {
        self.roster.rows().filter(|row| row.state.active()).map(|row| row.identity).collect()
    }

    /// Sends a payload to a member; `false` when the traffic cap held it back.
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
            // The peer may have got its keys by now: a challenge tells.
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

    /// Compares this node's verdicts with those of its peers.
    fn diagnose_self(&mut self, now: Instant) {
        let used = self.deps.verdicts.used();
        let diagnosis =
            diagnose(now, self.verdict_sender.own(), used, &self.verdict_receiver.votes());
        let before = std::mem::replace(&mut self.diagnosis, diagnosis);
        match (before, diagnosis) {
            (before, diagnosis) if before == diagnosis => {}
            (_, SelfDiagnosis::Impaired) => {
                tracing::warn!("most backends are down to this node alone: it stops voting");
            }
            (SelfDiagnosis::Impaired, _) => {
                tracing::info!("peers agree with this node about its backends again");
            }
            (_, SelfDiagnosis::Doubtful) => {
                tracing::info!("what this node checks is down to it alone: it checks everything");
            }
            (_, SelfDiagnosis::Sound) => tracing::debug!("this node trusts its checks again"),
        }
    }
}

/// The cluster's size: `alive` members, those that `failed`, and for a node without peers those
/// that it remembers.
fn cluster_size(alive: usize, failed: usize, remembered: usize) -> ClusterSize {
    let known = alive + failed;
    ClusterSize { alive, known: if alive > 1 { known } else { known.max(1 + remembered) } }
}

#[cfg(test)]
mod tests;
