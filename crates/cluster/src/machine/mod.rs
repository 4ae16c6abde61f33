//! The gossip machine: all of a node's cluster logic, without sockets, clocks or tasks. Each input
//! carries its arrival time and outputs are polled, so one test can run a thousand machines.

mod absent;
mod broken_links;
mod calls;
mod challenge;
mod churn;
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
mod schedule;
mod startup;
mod status;
mod tick;
mod zones;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tidegate_base::health::CheckerZones;
use tidegate_limits::{ClusterSize, OwnerRequest, TokenTerms};

use crate::calls::pending::PendingCalls;
use crate::limits::requests::PendingRequests;
use crate::limits::sync::LimitSync;
use crate::membership::driver::Driver;
use crate::membership::identity::Identity;
use crate::membership::reachability::Reachability;
use crate::membership::rejoin::RejoinSchedule;
use crate::membership::roster::Roster;
use crate::ownership::Ownership;
use crate::pace::Pace;
use crate::protocol::MemberEvent;
use crate::protocol::anti_entropy::AntiEntropy;
use crate::transport::budget::Priority;
use crate::transport::datagrams::Datagrams;
use crate::transport::peer_sessions::PeerSessions;
use crate::wire::Kind;
use crate::wire::records::{Leaving, Meta, Record};

pub use absent::AbsentPeer;
pub use startup::StartupSync;

pub use crate::calls::pending::CallId;
pub use crate::io::{Input, MachineDeps, Output, RouteLookup, Setup, StreamEvent};

/// One node's part of the cluster.
pub struct GossipMachine {
    setup: Setup,
    deps: MachineDeps,
    phase: Phase,
    clock: clock::Clock,
    schedule: schedule::Schedule,
    churn: churn::Churn,
    rng: StdRng,
    outputs: VecDeque<Output>,
    /// The messages about limits have been packed since the last input.
    has_packed: bool,
    /// When each kind of repeated log line was last written.
    last_logged: HashMap<&'static str, Instant>,

    // Transport
    datagrams: Datagrams,
    push_pulls: push_pull::PushPulls,
    calls: PendingCalls,

    // Membership
    driver: Driver,
    roster: Roster,
    reachability: Reachability,
    joining: join::Joining,
    rejoin: RejoinSchedule,
    member_sync: AntiEntropy,
    forgotten: forget::Forgotten,
    persisted: persisted::PersistedState,
    pending_arrivals: Vec<events::Arrival>,
    meta_seq: u64,
    cluster_size: ClusterSize,

    // Shared state
    limit_sync: LimitSync,
    requests: PendingRequests,
    protocols: protocols::Protocols,
    ownership: Ownership,
    checker_zones: Option<Arc<CheckerZones>>,

    diagnostics: status::Diagnostics,
}

/// The stages of a node's departure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// The node has announced that it will leave, and hands over its keys.
    Leaving,
    /// Peers ignore what the node sends.
    Left,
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
        let schedule = schedule::Schedule::new(now);
        let driver = Driver::new(identity, setup.profile, StdRng::seed_from_u64(rng.next_u64()))
            .aligned_to(schedule.grid());
        deps.levels.set_cluster_size(now, compute_cluster_size(1, 0, usize::from(setup.has_seeds)));
        let mut machine = GossipMachine {
            phase: Phase::Running,
            clock: clock::Clock::new(now, setup.unix_ms),
            schedule,
            churn: churn::Churn::default(),
            outputs: VecDeque::from([Output::MembersChanged]),
            has_packed: false,
            last_logged: HashMap::new(),
            datagrams: Datagrams::new(&setup, &mut rng, now),
            push_pulls: push_pull::PushPulls::new(now),
            calls: PendingCalls::default(),
            driver,
            roster: Roster::default(),
            reachability: Reachability::new(now, setup.profile),
            joining: join::Joining::new(secret),
            rejoin: RejoinSchedule::new(now),
            member_sync: AntiEntropy::new(member_sync::TIMING, now),
            forgotten: forget::Forgotten::default(),
            persisted: persisted::PersistedState::new(setup.state.clone()),
            pending_arrivals: Vec::new(),
            meta_seq: 1,
            cluster_size: ClusterSize::ALONE,
            limit_sync: LimitSync::new(
                setup.actor,
                now,
                setup.unix_ms,
                secret,
                setup.report_interval,
            ),
            requests: PendingRequests::default(),
            protocols: protocols::Protocols::new(&setup, &deps, now),
            ownership: Ownership::new(now, setup.actor),
            checker_zones: None,
            diagnostics: status::Diagnostics::new(now),
            rng,
            deps,
            setup,
        };
        machine.restore_peers(now);
        machine.restore_inactive(now);
        machine
    }

    /// Handles an input. Afterwards poll the outputs, then the timeout.
    pub fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.schedule.last_input_at = now;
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
                self.joining.peer_reachable |= received.is_ok();
                let reject_reason =
                    received.err().filter(|reason| isolation::may_cause_isolation(*reason));
                self.diagnostics.absent_peers.record(now, from, reject_reason);
                if let Err(reason) = received {
                    self.datagrams.traffic.record_dropped(reason);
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
                self.diagnostics.own_address.seeds.clone_from(&addresses);
                self.update_address(now);
                self.set_seeds(&addresses);
                self.request_join(now, &addresses);
            }
            Input::UnresolvedSeeds(errors) => self.diagnostics.isolation.unresolved = errors,
            Input::Clock(unix_ms) => self.set_clock(now, unix_ms),
            Input::ConfigDigest(digest) => {
                if self.setup.config_digest != digest {
                    self.setup.config_digest = digest;
                    self.announce_meta(now);
                }
            }
            Input::Zone(zone) => self.set_zone(now, zone),
            Input::Keys(keyring) => {
                if let Some(sessions) = &mut self.datagrams.sessions {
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
                self.phase = Phase::Left;
            }
        }
        if needs_tick {
            self.tick(now);
        }
    }

    /// Returns the next action to perform.
    pub fn poll_output(&mut self) -> Option<Output> {
        // Messages about limits are packed last, so that they share as few datagrams as possible.
        if let Some(output) = self.take_output() {
            return Some(output);
        }
        if std::mem::take(&mut self.has_packed) {
            return None;
        }
        self.send_rate_limit_messages(self.schedule.last_input_at);
        self.send_owner_batches(self.schedule.last_input_at);
        let output = self.take_output();
        self.has_packed = output.is_some();
        output
    }

    /// The latest time for the next [`Input::Tick`].
    pub fn poll_timeout(&self) -> Instant {
        let earliest = self
            .schedule
            .next_deadline()
            .min(self.limit_sync.next_deadline())
            .min(self.rejoin.next_deadline())
            .min(self.push_pulls.next_deadline());
        let optional = [
            self.driver.next_deadline(),
            self.requests.next_deadline(),
            self.ownership.routes.next_deadline(),
        ];
        optional.into_iter().flatten().fold(earliest, Instant::min)
    }

    /// How much this node stretches the timers of its background work.
    pub fn pace(&self) -> Pace {
        let now = self.schedule.last_input_at;
        Pace::new(self.driver.active_count(), self.driver.slowdown())
            .growing(self.churn.joins.is_wave(now))
            .with_many_suspects(self.churn.suspicions.is_wave(now))
    }

    /// Tells the agent that the member list has changed, and makes reviews frequent.
    fn report_members_changed(&mut self) {
        self.schedule.record_change();
        self.outputs.push_back(Output::MembersChanged);
    }

    fn take_output(&mut self) -> Option<Output> {
        let datagram = self.datagrams.take_outgoing();
        datagram.map(|(to, bytes)| Output::Send { to, bytes }).or_else(|| self.outputs.pop_front())
    }

    /// Whether this node has announced that it is leaving, or has left.
    fn is_leaving(&self) -> bool {
        self.phase != Phase::Running
    }

    fn has_left(&self) -> bool {
        self.phase == Phase::Left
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
        self.datagrams.sessions.as_ref().map(PeerSessions::key_ids).unwrap_or_default()
    }

    /// Broadcasts this node's changed metadata.
    fn announce_meta(&mut self, now: Instant) {
        self.meta_seq += 1;
        let item = self.encoded_metadata();
        self.driver.broadcast(&item);
        self.driver.gossip(now);
        self.report_members_changed();
    }

    /// Notifies all peers that this node is about to leave. The first call also starts transferring
    /// the limit keys that this node owns to other nodes.
    fn announce_leaving(&mut self, now: Instant) {
        let leaving = Record::Leaving(Leaving { actor: self.setup.actor });
        if !self.is_leaving() {
            self.phase = Phase::Leaving;
            self.driver.broadcast(&leaving.to_bytes());
            self.driver.gossip(now);
            self.update_key_owners(now);
            // The handover must start now, or the node could exit before the next roster refresh.
            self.update_limit_owners(now);
            self.schedule.roster_stale = true;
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
        self.datagrams.send(now, kind, actor, to.address, payload, priority)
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
    ClusterSize::new(alive, if alive > 1 { known } else { known.max(1 + remembered) })
}

#[cfg(test)]
mod tests;
