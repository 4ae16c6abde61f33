//! Shares each node's open connections per backend, for cluster-wide least-connections balancing.
//!
//! A node is the only writer of its own counts. It sends a count when it changes, and again in the
//! next round in case of loss. It also resends all non-zero counts periodically. An idle node sends
//! nothing.

mod exchange;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tidegate_base::balance::LoadTable;

use self::exchange::{LoadReceiver, LoadSender};
use crate::io::{MachineDeps, Setup};
use crate::membership::identity::Identity;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::Kind;
use crate::wire::records::Record;

/// Average interval between reads of the load table.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct LoadProtocol {
    table: Arc<LoadTable>,
    sender: LoadSender,
    receiver: LoadReceiver,
    next_sample: Instant,
    /// Whether the last sample found connections to backends on this node.
    has_connections: bool,
    rng: StdRng,
}

impl Protocol for LoadProtocol {
    fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        LoadProtocol {
            table: Arc::clone(&deps.loads),
            sender: LoadSender::new(now),
            receiver: LoadReceiver::default(),
            next_sample: now,
            has_connections: false,
            rng: StdRng::seed_from_u64(setup.rng_seed),
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        let Record::Load(load) = record else { return Received::Unrecognized };
        self.receiver.receive(cx.now, from.actor, load);
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::Alive(_) = event {
            self.sender.resend_soon(cx.now);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if cx.now >= self.next_sample {
            // Nodes that send in lockstep would all pick the same backend until the next round.
            // Jitter keeps them apart (Floyd and Jacobson, 1994).
            self.next_sample = cx.now + SAMPLE_INTERVAL.mul_f64(self.rng.random_range(0.75..1.25));
            self.exchange_connection_counts(cx);
        }
        // Without connections, the samples can wait for the maintenance timer.
        self.has_connections.then_some(self.next_sample)
    }
}

impl LoadProtocol {
    /// Refreshes the peers' per-backend connection counts, then sends this node's counts if they
    /// are due and the gossip budget allows it.
    fn exchange_connection_counts(&mut self, cx: &mut Context<'_>) {
        let backends = self.table.entries();
        self.has_connections = backends.iter().any(|backend| backend.own > 0);
        // A leaving member still counts, because its connections close gradually.
        self.receiver.refresh(cx.now, &backends, |actor| cx.members.is_active(actor));
        if cx.local.has_left || !self.sender.is_due(cx.now) {
            return;
        }
        let peers = cx.peers();
        if peers.is_empty() || !cx.outbox.budget.has_room_for_connection_counts(cx.now) {
            return;
        }
        let counts: Vec<(u64, u32)> =
            backends.iter().map(|backend| (backend.key.id(), backend.own)).collect();
        for record in self.sender.next_round(cx.now, &counts, peers.len()) {
            cx.outbox.send_admitted(Kind::Load, &peers, record.to_bytes());
        }
    }
}
