//! Connections in flight: sent to the peers, and received from them.

use std::time::Instant;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::GossipMachine;
use crate::base::Actor;
use crate::cluster::loads::exchange::{LoadReceiver, LoadSender, READ_EVERY};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::LoadRows;

/// Both directions of the exchange.
#[derive(Debug)]
pub(super) struct Loads {
    sender: LoadSender,
    receiver: LoadReceiver,
    next: Instant,
    rng: StdRng,
}

impl Loads {
    pub(super) fn new(now: Instant, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Loads { sender: LoadSender::new(now), receiver: LoadReceiver::default(), next: now, rng }
    }

    pub(super) fn receive(&mut self, now: Instant, actor: Actor, load: &LoadRows) {
        self.receiver.receive(now, actor, load);
    }

    /// The next round; a node without backends is not woken for it.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.receiver.is_empty()).then_some(self.next)
    }

    /// A new peer is there, and gets the loads soon.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.sender.resend_soon(now);
    }
}

impl GossipMachine {
    pub(super) fn sync_loads(&mut self, now: Instant) {
        if now < self.loads.next {
            return;
        }
        // Nodes that all sent at one moment would all decide alike until the next: chance keeps
        // them apart (Floyd, Jacobson 1994).
        self.loads.next = now + READ_EVERY.mul_f64(self.loads.rng.random_range(0.75..1.25));
        let all = self.deps.loads.entries();
        let roster = &self.roster;
        // A member that is about to leave counts as well: its connections end one by one.
        let there = |actor| roster.row(actor).is_some_and(|row| row.state.active());
        self.loads.receiver.refresh(now, &all, there);
        if self.left || !self.loads.sender.due(now) {
            return;
        }
        let peers = self.peers();
        if peers.is_empty() || !self.send_budget.admits_loads(now) {
            return;
        }
        let own: Vec<(u64, u32)> =
            all.iter().map(|backend| (backend.key.id(), backend.own)).collect();
        for record in self.loads.sender.round(now, &own, peers.len()) {
            let payload = record.bytes();
            for peer in &peers {
                self.send(now, Kind::Load, *peer, &payload, Priority::Counters);
            }
        }
    }
}
