//! Sends permit and bandwidth messages directly or through a third node, and relays these messages
//! and floating IP heartbeats for peers.

use std::time::Instant;

use tidegate_base::common::Actor;

use super::GossipMachine;
use crate::routes::Ping;
use crate::transport::budget::Priority;
use crate::wire::permits::PermitPing;
use crate::wire::records::{MAX_RELAYED_PAYLOAD, Record, Relayed, decode_records};
use crate::wire::usage::Relay;
use crate::wire::{Kind, MAX_PAYLOAD, Reason};

impl GossipMachine {
    /// Sends the messages that the protocols have batched, and the pings that test their routes.
    pub(super) fn send_owner_batches(&mut self, now: Instant) {
        let peers = self.roster.rows().filter(|row| row.state.is_active());
        let pings = self.ownership.routes.take_pings(now, peers.map(|row| row.identity.actor));
        for Ping { to, via, is_reply } in pings {
            self.send_on_route(
                now,
                to,
                via,
                Record::PermitPing(PermitPing { is_reply }).to_bytes(),
            );
        }
        for (to, batch) in self.ownership.take_batches() {
            let via = self.ownership.routes.relay(to);
            let max_size = if via.is_some() { MAX_RELAYED_PAYLOAD } else { MAX_PAYLOAD };
            for payload in batch.into_payloads(max_size) {
                self.send_on_route(now, to, via, payload);
            }
        }
    }

    /// Handles the records in `relayed` if they are for this node, and otherwise forwards them.
    pub(super) fn receive_relayed(
        &mut self,
        now: Instant,
        sender: Actor,
        relayed: Relayed,
    ) -> Result<(), Reason> {
        let Relay { from, to } = relayed.ends;
        if relayed.payload.len() > MAX_RELAYED_PAYLOAD {
            return Err(Reason::TooLong);
        }
        if to != self.setup.actor {
            // Only the first hop relays, so a message cannot loop.
            if from == sender {
                self.send_on_route(now, to, None, Record::Relayed(relayed).to_bytes());
            }
            return Ok(());
        }
        // The relay may know of a new member before this node does.
        let Ok(origin) = self.active_peer(from) else { return Ok(()) };
        let records = decode_records(&relayed.payload).map_err(|_| Reason::Undecodable)?;
        if !records.iter().all(Record::is_relayable) {
            return Err(Reason::Undecodable);
        }
        self.ownership.unresponsive.record_contact(from);
        self.ownership.routes.record_indirect_message(now, from);
        for record in records {
            match record {
                Record::PermitPing(ping) => {
                    self.ownership.routes.receive_ping(now, from, Some(sender), ping.is_reply);
                }
                record => self.dispatch(now, origin, &record)?,
            }
        }
        Ok(())
    }

    /// Handles or forwards the copy of a heartbeat. Both hops must be authenticated. Copies also
    /// travel while the direct link works, so they do not affect the routes of limits.
    pub(super) fn receive_relayed_heartbeat(
        &mut self,
        now: Instant,
        sender: Actor,
        relayed: Relayed,
    ) -> Result<(), Reason> {
        if !self.datagrams.has_session(sender) {
            return Err(Reason::Plaintext);
        }
        if relayed.payload.len() > MAX_RELAYED_PAYLOAD {
            return Err(Reason::TooLong);
        }
        let Relay { from, to } = relayed.ends;
        if to != self.setup.actor {
            if from == sender
                && let Ok(recipient) = self.active_peer(to)
            {
                // This priority exempts the copy from the traffic cap, like the heartbeat itself.
                let payload = Record::Relayed(relayed).to_bytes();
                self.send(now, Kind::Meta, recipient, &payload, Priority::Counters);
            }
            return Ok(());
        }
        let Ok(origin) = self.active_peer(from) else { return Ok(()) };
        let records = decode_records(&relayed.payload).map_err(|_| Reason::Undecodable)?;
        if !records.iter().all(Record::is_heartbeat_part) {
            return Err(Reason::Undecodable);
        }
        records.iter().try_for_each(|record| self.dispatch(now, origin, record))
    }

    /// A payload that exceeds the traffic budget is dropped, and retried like any lost datagram.
    fn send_on_route(&mut self, now: Instant, to: Actor, via: Option<Actor>, mut payload: Vec<u8>) {
        let Ok(next_hop) = self.active_peer(via.unwrap_or(to)) else { return };
        if via.is_some() {
            let ends = Relay { from: self.setup.actor, to };
            payload = Record::Relayed(Relayed { ends, payload }).to_bytes();
        }
        self.send(now, Kind::Permits, next_hop, &payload, Priority::Views);
    }
}
