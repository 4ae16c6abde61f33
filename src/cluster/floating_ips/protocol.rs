//! Sends and receives the heartbeats of the elections.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use super::election::{
    Cause, Election, HEARTBEAT_INTERVAL, Holding, STANDBY_INTERVAL, TAKEOVER_TIMEOUT,
    UPGRADE_TIMEOUT,
};
use super::shared::{FloatingIps, Sender, State};
use crate::base::NodeName;
use crate::cluster::io::{MachineDeps, Setup};
use crate::cluster::membership::identity::Identity;
use crate::cluster::membership::roster::MemberState;
use crate::cluster::protocol::{Context, MemberEvent, Protocol, Received};
use crate::cluster::wire::records::{Heartbeat, HeartbeatRow, Record};
use crate::cluster::wire::{Kind, Reason};

/// Interval between heartbeats to members that have never sent one, such as older versions.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Silence after which a sender that is not a member is forgotten.
const SENDER_TIMEOUT: Duration = Duration::from_secs(10);

pub(in crate::cluster) struct FloatingIpProtocol {
    shared: Arc<FloatingIps>,
    name: NodeName,
    /// The last heartbeat that was sent.
    sent: Heartbeat,
    /// The tenures of which the node was last notified.
    holdings: Vec<Option<Holding>>,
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
    fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        let name = setup.name.to_string();
        FloatingIpProtocol {
            shared: Arc::clone(&deps.floating_ips),
            name: setup.name.clone(),
            sent: Heartbeat { seq: 0, name, upgrading: false, rows: Vec::new() },
            holdings: Vec::new(),
            next_poll: Some(now),
            next_heartbeat: now,
            next_probe: now,
            next_discovery: now,
            broadcast_until: now + UPGRADE_TIMEOUT,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        let Record::Heartbeat(heartbeat) = record else { return Received::Unrecognized };
        // Plaintext is rejected from a boot that has a session, so a session proves authenticity.
        if !cx.sessions.is_some_and(|sessions| sessions.has_session(from.actor)) {
            return Received::Rejected(Reason::Plaintext);
        }
        let (mut state, node) = (self.shared.state.lock(), from.actor.node);
        let known = state.senders.get(&node).filter(|sender| sender.actor == from.actor);
        let is_delayed = known.is_some_and(|sender| sender.seq >= heartbeat.seq);
        if is_delayed || state.elections.is_empty() || node == cx.local.actor.node {
            return Received::Handled;
        }
        if known.is_none() {
            self.next_heartbeat = cx.now;
        }
        let sender = Sender {
            actor: from.actor,
            name: NodeName::from(heartbeat.name.as_str()),
            seq: heartbeat.seq,
            heard_at: cx.now,
            sync_address: cx.members.row(from.actor).and_then(|row| row.meta.as_ref()?.sync),
        };
        state.senders.insert(node, sender);
        let timeout = if heartbeat.upgrading { UPGRADE_TIMEOUT } else { TAKEOVER_TIMEOUT };
        for (address, election) in &mut state.elections {
            match heartbeat.rows.iter().find(|row| row.address == *address) {
                Some(row) => election.receive(cx.now, node, *row, timeout),
                None => election.remove_peer(cx.now, node, Cause::Vacant),
            }
        }
        self.next_poll = Some(cx.now);
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if matches!(event, MemberEvent::Alive(_)) && !self.sent.rows.is_empty() {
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
    /// Advances the elections and sends the heartbeats that are due. Returns the next deadline.
    fn run(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        let (shared, now) = (Arc::clone(&self.shared), cx.now);
        let mut state = shared.state.lock();
        if cx.sessions.is_none() || (state.elections.is_empty() && self.sent.rows.is_empty()) {
            return None;
        }
        let turn = state.elections.values_mut().filter_map(|election| election.poll(now)).min();
        let holdings: Vec<_> = state.elections.values().map(Election::holding).collect();
        if holdings != self.holdings {
            self.holdings = holdings;
            shared.changed.notify_one();
        }
        let rows: Vec<_> = state.elections.values().map(|election| election.row(now)).collect();
        let has_changed = rows != self.sent.rows || state.is_upgrading != self.sent.upgrading;
        if has_changed || now >= self.next_heartbeat.min(self.next_discovery) {
            self.send(cx, &mut state, rows);
        }
        let next_poll = self.next_heartbeat.min(now + HEARTBEAT_INTERVAL);
        Some(turn.map_or(next_poll, |turn| turn.min(next_poll)))
    }

    fn send(&mut self, cx: &mut Context<'_>, state: &mut State, rows: Vec<HeartbeatRow>) {
        let now = cx.now;
        let holds = rows.iter().any(|row| row.holds);
        self.next_heartbeat = now + if holds { HEARTBEAT_INTERVAL } else { STANDBY_INTERVAL };
        let discovers = take_if_due(&mut self.next_discovery, now, DISCOVERY_INTERVAL);
        let probes = holds && take_if_due(&mut self.next_probe, now, 2 * HEARTBEAT_INTERVAL);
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
        let (seq, name) = (self.sent.seq + 1, self.name.to_string());
        self.sent = Heartbeat { seq, name, upgrading: state.is_upgrading, rows };
        // Throttling a heartbeat would move the address, so it is exempt from the traffic cap.
        let payload = Record::Heartbeat(self.sent.clone()).to_bytes();
        cx.outbox.send_admitted(Kind::Meta, &recipients, payload);
    }
}

/// Returns whether `deadline` has passed, and if so sets the next one.
fn take_if_due(deadline: &mut Instant, now: Instant, interval: Duration) -> bool {
    let is_due = now >= *deadline;
    if is_due {
        *deadline = now + interval;
    }
    is_due
}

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
