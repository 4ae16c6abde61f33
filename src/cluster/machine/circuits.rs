//! Stances on backends whose circuits open and close: sent to the peers, and received from them.

use std::time::Instant;

use super::GossipMachine;
use crate::base::Actor;
use crate::cluster::circuits::exchange::{CircuitReceiver, CircuitSender};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::{CircuitRows, Record};

/// Both directions of the exchange.
#[derive(Debug, Default)]
pub(super) struct Circuits {
    pub(super) sender: CircuitSender,
    receiver: CircuitReceiver,
}

impl GossipMachine {
    pub(super) fn receive_circuits(&mut self, now: Instant, from: Actor, circuits: &CircuitRows) {
        let (table, receiver) = (&self.deps.circuits, &mut self.circuits.receiver);
        receiver.receive(now, from, circuits, |backend| table.find(backend).is_some());
        for row in &circuits.rows {
            if let Some(circuit) = table.find(row.backend) {
                circuit.set_peers(receiver.stances(row.backend));
            }
        }
    }

    /// Exchanges stances, ten times a second.
    pub(super) fn sync_circuits(&mut self, now: Instant) {
        let all = self.deps.circuits.all();
        let roster = &self.roster;
        let there = |actor| roster.row(actor).is_some_and(|row| row.state.active());
        self.circuits.receiver.expire(now, there);
        // A node that may be at fault itself accuses no backend.
        let muted = self.impaired() || self.driver.health.muted();
        let mut own = Vec::new();
        for (backend, circuit) in all {
            let peers = self.circuits.receiver.stances(backend);
            let stance = circuit.with(|circuit| circuit.stance(now));
            let news = stance.failed.or(stance.cured).is_some();
            if !muted && (news || stance.uses && !peers.is_empty()) {
                own.push((backend, stance));
            }
            circuit.set_peers(peers);
        }
        if self.left {
            return;
        }
        let peers = self.peers();
        let records = self.circuits.sender.round(now, own, peers.len());
        for payload in records.iter().map(Record::bytes) {
            for peer in &peers {
                self.send(now, Kind::Health, *peer, &payload, Priority::Views);
            }
        }
    }
}
