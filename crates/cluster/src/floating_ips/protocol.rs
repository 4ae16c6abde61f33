//! Sends and receives the heartbeats of the elections.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, NodeName};

use super::detours::Detours;
use super::election::{HEARTBEAT_INTERVAL, STANDBY_INTERVAL, TAKEOVER_TIMEOUT, UPGRADE_TIMEOUT};
use super::shared::{FloatingIps, Sender, State};
use super::tenure::{Cause, Holding};
use crate::io::{MachineDeps, Setup};
use crate::membership::identity::Identity;
use crate::membership::roster::MemberState;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::records::{
    Condition, Heartbeat, HeartbeatDetails, HeartbeatRow, MAX_FLOATING_IPS, PoolReport, Record,
};
use crate::wire::usage::Relay;
use crate::wire::{Kind, Reason};

/// Interval between heartbeats to members that have never sent one.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Silence after which a sender that is not a member is forgotten.
const SENDER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct FloatingIpProtocol {
    shared: Arc<FloatingIps>,
    /// The content of the last heartbeat that was sent.
    sent_rows: Vec<(HeartbeatRow, Condition)>,
    sent_upgrading: bool,
    /// The details of the heartbeat that is about to be received.
    details: Option<(Actor, HeartbeatDetails)>,
    /// The pool reports of that heartbeat.
    reports: Vec<(Actor, PoolReport)>,
    /// The tenures of which the node was last notified, and whether each needs objections.
    holdings: Vec<(Option<Holding>, bool)>,
    next_poll: Option<Instant>,
    next_heartbeat: Instant,
    /// When failed members next get a heartbeat, so that the end of a partition is noticed without
    /// waiting for the membership protocol.
    next_probe: Instant,
    next_discovery: Instant,
    /// Until then, every heartbeat goes to all members. After an upgrade, the standbys expect
    /// heartbeats before this process has heard from them.
    broadcast_until: Instant,
}

impl Protocol for FloatingIpProtocol {
    fn new(_setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        FloatingIpProtocol {
            shared: Arc::clone(&deps.floating_ips),
            sent_rows: Vec::new(),
            sent_upgrading: false,
            details: None,
            reports: Vec::new(),
            holdings: Vec::new(),
            next_poll: Some(now),
            next_heartbeat: now,
            next_probe: now,
            next_discovery: now,
            broadcast_until: now + UPGRADE_TIMEOUT,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        if !record.is_heartbeat_part() {
            return Received::Unrecognized;
        }
        // Plaintext is rejected from a boot that has a session, so a session proves authenticity.
        // A node that rejects all plaintext needs none with the origin of a relayed heartbeat.
        if !cx.encrypts_to(from.actor) {
            return Received::Rejected(Reason::Plaintext);
        }
        // Details and pool reports precede their heartbeat, so they are kept until it arrives.
        match record {
            Record::HeartbeatDetails(details) => self.details = Some((from.actor, details.clone())),
            Record::PoolReport(report) => {
                self.reports
                    .retain(|(actor, known)| (*actor, known.seq) == (from.actor, report.seq));
                if self.reports.len() < MAX_FLOATING_IPS {
                    self.reports.push((from.actor, report.clone()));
                }
            }
            Record::Heartbeat(heartbeat) => self.receive_heartbeat(cx, from, heartbeat),
            _ => {}
        }
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if matches!(event, MemberEvent::Alive(_)) && !self.sent_rows.is_empty() {
            (self.next_poll, self.next_discovery) = (Some(cx.now), cx.now);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        let is_due = self.next_poll.is_some_and(|at| cx.now >= at);
        if self.shared.needs_poll.swap(false, SeqCst) || is_due {
            self.next_poll = self.run(cx);
        }
        self.next_poll
    }
}

impl FloatingIpProtocol {
    /// Applies a peer's heartbeat to every election, together with the details and pool reports
    /// that preceded it. Duplicate and reordered heartbeats are ignored.
    fn receive_heartbeat(&mut self, cx: &Context<'_>, from: Identity, heartbeat: &Heartbeat) {
        let (mut state, node) = (self.shared.state.lock(), from.actor.node);
        let known = state.senders.get(&node).filter(|sender| sender.actor == from.actor);
        let is_delayed = known.is_some_and(|sender| sender.seq >= heartbeat.seq);
        if is_delayed || state.elections.is_empty() || node == cx.local.actor.node {
            return;
        }
        let details = match self.details.take() {
            Some((actor, details)) if (actor, details.seq) == (from.actor, heartbeat.seq) => {
                details
            }
            // The details of a large heartbeat have their own datagram, which can be lost.
            _ => known.map(|sender| sender.details.clone()).unwrap_or_default(),
        };
        // This is the first heartbeat from the peer's process, so reply without delay.
        if known.is_none() {
            self.next_heartbeat = cx.now;
            state.elections.values_mut().for_each(|election| election.peer_restarted(cx.now, node));
        }
        let timeout = if heartbeat.upgrading { UPGRADE_TIMEOUT } else { TAKEOVER_TIMEOUT };
        for (address, election) in &mut state.elections {
            election.connectivity.record_heartbeat(cx.now, from.address.ip());
            match heartbeat.rows.iter().position(|row| row.address == *address) {
                Some(index) => {
                    let row = (heartbeat.rows[index], details.conditions.get(index).copied());
                    election.receive(cx.now, node, row, timeout);
                }
                // The peer does not have this address in its configuration.
                None => election.remove_peer(cx.now, node, Cause::Vacant),
            }
        }
        for (actor, report) in &self.reports {
            if (*actor, report.seq) == (from.actor, heartbeat.seq)
                && let Some(election) = state.elections.get_mut(&report.address)
            {
                election.receive_pools(cx.now, node, report);
            }
        }
        let sender = Sender {
            actor: from.actor,
            name: NodeName::from(heartbeat.name.as_str()),
            seq: heartbeat.seq,
            heard_at: cx.now,
            is_upgrading: heartbeat.upgrading,
            sync_address: cx.members.row(from.actor).and_then(|row| row.meta.as_ref()?.sync),
            gossip_address: from.address,
            details,
        };
        state.senders.insert(node, sender);
        self.next_poll = Some(cx.now);
    }

    /// Advances the elections and sends the heartbeats that are due. Returns the next deadline.
    fn run(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        let (shared, now) = (Arc::clone(&self.shared), cx.now);
        let mut state = shared.state.lock();
        cx.ownership.detected_exits.append(&mut state.exits);
        // Elections require encrypted gossip. After the last address is removed, one more heartbeat
        // is sent so that the peers learn of the removal.
        if cx.sessions.is_none() || (state.elections.is_empty() && self.sent_rows.is_empty()) {
            return None;
        }
        let peers = || cx.members.rows().filter(|row| row.identity.actor != cx.local.actor);
        let alive = peers().filter(|row| row.state == MemberState::Alive).count();
        let known = peers().filter(|row| row.state != MemberState::Left).count();
        state.elections.values_mut().for_each(|election| election.members = (alive, known));
        let turn = state.poll_elections(now);
        let holdings: Vec<_> = state
            .elections
            .values()
            .map(|election| (election.holding(), election.must_object(now)))
            .collect();
        if holdings != self.holdings {
            self.holdings = holdings;
            shared.changed.notify_one();
        }
        let rows: Vec<_> = state
            .elections
            .values()
            .map(|election| (election.row(now), election.condition(now)))
            .collect();
        let has_changed = rows != self.sent_rows || state.is_upgrading != self.sent_upgrading;
        if has_changed || now >= self.next_heartbeat.min(self.next_discovery) {
            self.send(cx, &mut state, rows);
        }
        let next_poll = self.next_heartbeat.min(now + HEARTBEAT_INTERVAL);
        Some(turn.map_or(next_poll, |turn| turn.min(next_poll)))
    }

    /// Sends a heartbeat and schedules the next one. Peers that have sent heartbeats themselves get
    /// every heartbeat, while other members and failed members get them less often.
    fn send(
        &mut self,
        cx: &mut Context<'_>,
        state: &mut State,
        rows: Vec<(HeartbeatRow, Condition)>,
    ) {
        let now = cx.now;
        let holds = rows.iter().any(|(row, _)| row.holds);
        self.next_heartbeat = now + if holds { HEARTBEAT_INTERVAL } else { STANDBY_INTERVAL };
        let discovers = take_if_due(&mut self.next_discovery, now, DISCOVERY_INTERVAL);
        // A standby that receives nothing sees all peers as failed, and must still report that.
        let probes = !holds || take_if_due(&mut self.next_probe, now, 2 * HEARTBEAT_INTERVAL);
        let broadcasts = now < self.broadcast_until;
        if discovers {
            forget_departed_senders(cx, state);
        }
        let recipients = cx.members.rows().filter(|member| {
            let sender = state.senders.get(&member.identity.actor.node);
            let is_talking = sender.is_some_and(|sender| now < sender.heard_at + UPGRADE_TIMEOUT);
            let is_due = match member.state {
                MemberState::Failed => is_talking || (probes && (discovers || sender.is_some())),
                state => state.is_active() && (discovers || broadcasts || sender.is_some()),
            };
            is_due && cx.encrypts_to(member.identity.actor)
        });
        let recipients: Vec<Identity> = recipients.map(|member| member.identity).collect();
        (self.sent_rows, self.sent_upgrading) = (rows, state.is_upgrading);
        state.detours = plan_detours(cx, state, &recipients);
        let payloads = state.next_heartbeat(now);
        let copies = state.detours.copies(state.seq, &payloads);
        for payload in payloads {
            // Throttling a heartbeat would move the address, so it is exempt from the traffic cap.
            cx.outbox.send_admitted(Kind::Meta, &recipients, payload);
        }
        for (via, payload) in copies {
            cx.outbox.send_admitted(Kind::Meta, &[via], payload);
        }
        // Record the recipients for the thread that sends heartbeats while this one is busy.
        let peers = cx.members.rows().map(|member| member.identity).filter(|peer| {
            state.senders.get(&peer.actor.node).is_some_and(|sender| sender.actor == peer.actor)
        });
        let peers = peers.collect();
        state.audience = cx.sessions.map(|sessions| (sessions.encryptor.clone(), peers));
    }
}

/// Chooses the recipients that also get the heartbeat through a third node. A standby sends copies
/// only to the holder if it knows one, so that their number grows linearly with the cluster.
fn plan_detours(cx: &Context<'_>, state: &State, recipients: &[Identity]) -> Detours {
    let holders: Vec<_> =
        state.elections.values().map(|election| election.remote_holder(cx.now)).collect();
    let mut detours = Detours::default();
    for peer in recipients {
        if holders.contains(&None) || holders.contains(&Some(peer.actor.node)) {
            detours.ends.push(Relay { from: cx.local.actor, to: peer.actor });
        }
    }
    for member in cx.members.rows().filter(|member| member.state.is_active()) {
        if cx.sessions.is_some_and(|sessions| sessions.has_session(member.identity.actor)) {
            detours.relays.push(member.identity);
        }
    }
    detours
}

/// Returns whether `deadline` has passed, and if so sets the next one.
fn take_if_due(deadline: &mut Instant, now: Instant, interval: Duration) -> bool {
    let is_due = now >= *deadline;
    if is_due {
        *deadline = now + interval;
    }
    is_due
}

/// Removes peers from all elections once they are no longer members and have sent no heartbeat for
/// `SENDER_TIMEOUT`.
fn forget_departed_senders(cx: &Context<'_>, state: &mut State) {
    state.senders.retain(|node, sender| {
        let stays =
            cx.members.row(sender.actor).is_some() || cx.now < sender.heard_at + SENDER_TIMEOUT;
        if !stays {
            for election in state.elections.values_mut() {
                election.remove_peer(cx.now, *node, Cause::Vacant);
            }
        }
        stays
    });
}
