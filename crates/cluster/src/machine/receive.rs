//! Validates, decodes and dispatches incoming datagrams.

use std::collections::HashSet;
use std::mem;
use std::net::SocketAddr;
use std::time::Instant;

use tidegate_base::common::Actor;

use super::GossipMachine;
use crate::MAX_MEMBERS;
use crate::membership::identity::Identity;
use crate::transport::budget::Priority;
use crate::wire::records::{Record, Zone, decode_records, with_zones};
use crate::wire::{DatagramHeader, Kind, PLAINTEXT, PlainDatagram, Reason};

impl GossipMachine {
    /// Handles a datagram, or returns the reason for dropping it.
    pub(super) fn receive_datagram(
        &mut self,
        now: Instant,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<(), Reason> {
        let header = DatagramHeader::decode(bytes)?;
        let kind = if header.key_id == PLAINTEXT {
            self.receive_plaintext(now, from, &header, bytes)?
        } else {
            self.receive_encrypted(now, from, &header, bytes)?
        };
        self.datagrams.traffic.record_received(kind, bytes.len());
        Ok(())
    }

    /// Handles an unencrypted datagram, and returns its kind or the reason for dropping it.
    fn receive_plaintext(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: &DatagramHeader,
        bytes: &[u8],
    ) -> Result<Kind, Reason> {
        let PlainDatagram { kind, sender, unaddressed, payload, .. } =
            self.datagrams.decode_plaintext(from, header, bytes)?;
        let is_member = self.roster.is_active(sender);
        if self.setup.only_known_peers && !is_member && !self.is_known_peer(from) {
            return Err(Reason::UnknownSender);
        }
        if !self.datagrams.receive_budget.admit(now, sender, is_member) {
            return Err(Reason::RateLimited);
        }
        self.receive_payload(now, from, sender, kind, unaddressed, payload)?;
        Ok(kind)
    }

    /// Handles the payload of a datagram that passed all checks of its sender. `unaddressed` means
    /// that the sender did not know this node's ID.
    pub(super) fn receive_payload(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        kind: Kind,
        unaddressed: bool,
        payload: &[u8],
    ) -> Result<(), Reason> {
        // A non-member is ignored until it is known to belong to this cluster.
        if !self.roster.is_active(sender) && !self.deps.quarantine.is_admitted(sender.node, from) {
            // A check takes a TLS handshake, which is wasted if gossip introduces the sender anyway.
            if kind == Kind::Join || !self.churn.joins.has_recent(self.schedule.last_input_at) {
                self.deps.quarantine.request_check(sender.node, from);
            }
            return Ok(());
        }
        self.ownership.unresponsive.record_contact(sender);
        self.roster.record_contact(now, sender);
        // A peer that has declared this node failed keeps sending joins.
        if kind != Kind::Join {
            self.reachability.record_contact(now, sender);
        }
        self.check_loopback_member(now, from, sender)?;
        if kind == Kind::Swim {
            return self.receive_swim(now, sender, payload);
        }
        if kind == Kind::Permits {
            self.ownership.routes.record_direct_message(sender);
        }
        let records = decode_records(payload).map_err(|_| Reason::Undecodable)?;
        if kind == Kind::View
            && let Ok(peer) = self.active_peer(sender)
        {
            self.compare_services(now, peer, &records);
        }
        let mut requested = HashSet::new();
        let mut result = Ok(());
        for (record, zone) in with_zones(records) {
            // Replies can be larger than requests, so one request per type limits amplification.
            if record.is_request() && !requested.insert(mem::discriminant(&record)) {
                return Err(Reason::Undecodable);
            }
            // A datagram that names no recipient may open a challenge, but never admits a node.
            let has_nonce = matches!(&record, Record::Join(join) if join.nonce != 0);
            if unaddressed && has_nonce {
                return Err(Reason::Unaddressed);
            }
            match self.receive_record(now, from, sender, kind, record, zone) {
                // One record from a node with a wrong clock must not block the others.
                Err(Reason::FutureGeneration) => result = Err(Reason::FutureGeneration),
                other => other?,
            }
        }
        result
    }

    /// Passes a SWIM membership message to the failure detector, and records the round-trip time if
    /// it acknowledges a probe. A full cluster rejects messages that mention new members.
    fn receive_swim(&mut self, now: Instant, sender: Actor, payload: &[u8]) -> Result<(), Reason> {
        let max_unix_ms = match self.active_peer(sender) {
            Ok(peer) => self.max_unix_ms_for_peer(now, peer),
            Err(_) => self.max_unix_ms(now),
        };
        if self.driver.membership().len() >= MAX_MEMBERS
            && self.driver.mentions_unknown_member(payload)
        {
            return Err(Reason::MembersFull);
        }
        let received = self.driver.receive(now, max_unix_ms, sender, payload);
        if let Some((peer, rtt)) = self.driver.probe_timer.take()
            && let Some(row) = self.roster.row_mut(peer)
        {
            row.round_trips.record(rtt);
            self.ownership.routes.set_rtt(peer, row.round_trips.median().unwrap_or(rtt));
        }
        // While the cluster lags, a missing direct ack says nothing about the link.
        if let Some(peer) = self.driver.take_indirect_ack()
            && self.driver.slowdown() == 1
        {
            self.ownership.routes.record_indirect_message(now, peer);
        }
        if let Err(reason) = received {
            if reason == Reason::FutureGeneration {
                self.on_future_generation(now, sender);
            }
            return Err(reason);
        }
        self.joining.peer_responded = true;
        Ok(())
    }

    /// Dispatches one record of a datagram. Records of the join handshake are accepted from any
    /// sender, heartbeats from any authenticated sender, and other records only from active members.
    fn receive_record(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        kind: Kind,
        record: Record,
        zone: Option<Zone>,
    ) -> Result<(), Reason> {
        match (kind, record) {
            (Kind::Join, Record::Join(join)) => self.receive_join(now, from, sender, join, zone),
            (Kind::Join, Record::Challenge(challenge)) => {
                self.receive_challenge(now, from, sender, challenge);
                Ok(())
            }
            (Kind::Join, Record::JoinRejection(rejection)) => {
                self.receive_join_rejection(now, rejection);
                Ok(())
            }
            (Kind::Join, Record::ClockSkew(skew)) => {
                self.receive_clock_skew(now, &skew);
                Ok(())
            }
            // Two holders must find each other before the membership has merged after a partition,
            // and a new process must keep its addresses while it rejoins.
            (Kind::Meta, record) if record.is_heartbeat_part() => self.dispatch(
                now,
                Identity { actor: sender, address: from, generation: 0 },
                &record,
            ),
            (Kind::Meta, Record::Relayed(relayed)) => {
                self.receive_relayed_heartbeat(now, sender, relayed)
            }
            (_, record) => {
                let peer = self.active_peer(sender)?;
                // Secrets travel only in `Tickets` datagrams, which are never plaintext.
                if record.is_secret() != (kind == Kind::Tickets) {
                    return Err(Reason::Undecodable);
                }
                self.receive_from_peer(now, peer, record, zone)
            }
        }
    }

    /// Returns the identity of `sender`, or an error unless it is an alive or suspect member.
    pub(super) fn active_peer(&self, sender: Actor) -> Result<Identity, Reason> {
        let row = self.roster.row(sender).filter(|row| row.state.is_active());
        row.map(|row| row.identity).ok_or(Reason::UnknownSender)
    }

    /// Dispatches a record from an active member. Membership, rate limit and ping records are
    /// handled here, and the rest are offered to the registered protocols.
    fn receive_from_peer(
        &mut self,
        now: Instant,
        peer: Identity,
        record: Record,
        zone: Option<Zone>,
    ) -> Result<(), Reason> {
        match record {
            Record::Meta(meta) if meta.actor == peer.actor => {
                self.receive_direct_metadata(meta, zone.as_ref());
            }
            Record::Leaving(leaving) if leaving.actor == peer.actor => {
                self.record_leaving(peer.actor);
                self.demote_leaving_peer(peer.actor);
                self.schedule.roster_stale = true;
            }
            Record::PullMeta => {
                let meta = self.encoded_metadata();
                self.send(now, Kind::Meta, peer, &meta, Priority::Membership);
            }
            Record::Reports(reports) => {
                self.limit_sync.receive_reports(now, peer.actor, &reports, &*self.deps.levels);
            }
            Record::Levels(levels) => {
                self.limit_sync.receive_levels(now, peer.actor, &levels, &*self.deps.levels);
            }
            // A node that has left must not acknowledge usage, because it cannot pass it on.
            Record::Usage(_) if self.has_left() => {}
            Record::Usage(message) => {
                self.limit_sync.receive_usage(
                    now,
                    peer.actor,
                    message,
                    &mut self.ownership.routes,
                    &*self.deps.usage,
                    &*self.deps.levels,
                );
            }
            Record::LowKeys(low_keys) => {
                self.limit_sync.receive_low_keys(now, peer.actor, &low_keys, &*self.deps.levels);
            }
            Record::ViewDigest(digest) => self.receive_view_digest(now, peer, digest),
            // `compare_services` has handled it.
            Record::ServiceDigests(_) => {}
            Record::ViewPart(part) => self.receive_view(now, peer, part),
            Record::PermitPing(ping) => {
                self.ownership.routes.receive_ping(now, peer.actor, None, ping.is_reply);
            }
            Record::BrokenLinks(report) => {
                self.diagnostics.link_reports.receive(now, peer.actor, report)
            }
            Record::Relayed(relayed) => self.receive_relayed(now, peer.actor, relayed)?,
            record => self.dispatch(now, peer, &record)?,
        }
        Ok(())
    }
}
