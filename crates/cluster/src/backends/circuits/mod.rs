//! Shares circuit breaker state between nodes.
//!
//! Nothing is sent while no backend fails. A node whose requests to a backend fail reports that to
//! all peers. Every node that uses the backend then reports its own view of it, until a probe has
//! succeeded and all nodes know. A change is sent immediately, twice more in case of loss, and then
//! periodically.

mod exchange;

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::health::CircuitTable;

use self::exchange::{CircuitReceiver, CircuitSender};
use crate::io::{MachineDeps, Setup};
use crate::membership::identity::Identity;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::Kind;
use crate::wire::records::Record;

pub(crate) struct CircuitProtocol {
    table: Arc<CircuitTable>,
    sender: CircuitSender,
    receiver: CircuitReceiver,
}

impl Protocol for CircuitProtocol {
    fn new(_setup: &Setup, deps: &MachineDeps, _now: Instant) -> Self {
        CircuitProtocol {
            table: Arc::clone(&deps.circuits),
            sender: CircuitSender::default(),
            receiver: CircuitReceiver::default(),
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        let Record::Circuits(circuits) = record else { return Received::Unrecognized };
        let is_known = |backend| self.table.find(backend).is_some();
        self.receiver.receive(cx.now, from.actor, circuits, is_known);
        for row in &circuits.rows {
            if let Some(circuit) = self.table.find(row.backend) {
                circuit.set_peers(self.receiver.states(row.backend));
            }
        }
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::Alive(_) = event {
            self.sender.resend_soon(cx.now);
        }
    }

    /// Expires the peers' circuit breaker states, passes the remaining ones to the local breakers,
    /// and sends this node's states if they are due.
    fn maintain(&mut self, cx: &mut Context<'_>) {
        self.receiver.expire(cx.now, |actor| cx.members.is_active(actor));
        // A node that may itself be the problem does not report backend failures.
        let muted = cx.local.impaired || cx.local.degraded;
        let mut local = Vec::new();
        for (backend, circuit) in self.table.all() {
            let remote = self.receiver.states(backend);
            let state = circuit.with(|circuit| circuit.stance(cx.now));
            let changed = state.failed.or(state.cured).is_some();
            // Report a backend that has failed or recovered here. Also report one that this node
            // uses while peers report on it, so that they learn this node's view.
            if !muted && (changed || state.uses && !remote.is_empty()) {
                local.push((backend, state));
            }
            circuit.set_peers(remote);
        }
        if cx.local.has_left {
            return;
        }
        for record in self.sender.next_round(cx.now, local, cx.local.cluster_size - 1) {
            cx.outbox.send(Kind::Health, &cx.peers(), record.to_bytes());
        }
    }
}
