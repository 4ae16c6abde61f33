//! Validates, decodes and dispatches incoming datagrams.

use std::collections::HashSet;
use std::mem;
use std::net::SocketAddr;
use std::time::Instant;

use super::{GossipMachine, Output};
use crate::base::Actor;
use crate::cluster::MOST_MEMBERS;
use crate::cluster::membership::identity::Identity;
use crate::cluster::transport::budget::Priority;
use crate::cluster::transport::public_ip::is_public;
use crate::cluster::wire::records::{Record, records};
use crate::cluster::wire::{Head, Kind, PLAINTEXT, PlainDatagram, Reason};

impl GossipMachine {
    /// Handles a datagram, or returns the reason for dropping it.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        from: SocketAddr,
        bytes: &[u8],
    ) -> Result<(), Reason> {
        let head = Head::read(bytes)?;
        let kind = if head.key == PLAINTEXT {
            self.receive_plain(now, from, &head, bytes)?
        } else {
            self.receive_sealed(now, from, &head, bytes)?
        };
        self.traffic.received(kind, bytes.len());
        Ok(())
    }

    fn receive_plain(
        &mut self,
        now: Instant,
        from: SocketAddr,
        head: &Head,
        bytes: &[u8],
    ) -> Result<Kind, Reason> {
        // Once a boot has proved that it has a key, plaintext from it is rejected.
        let sealed = self.sessions.as_ref().is_some_and(|sessions| sessions.knows(head.sender));
        if !self.plaintext || sealed {
            return Err(Reason::Plaintext);
        }
        if !self.setup.public && is_public(from.ip()) {
            return Err(Reason::PublicAddress);
        }
        let PlainDatagram { kind, sender, anyone, payload, .. } = self.plain_codec.decode(bytes)?;
        // Anyone could have read or forged a secret sent in plaintext.
        if kind == Kind::Tickets {
            return Err(Reason::Plaintext);
        }
        let member = self.roster.is_active(sender);
        if !self.receive_budget.admit(now, sender, member) {
            return Err(Reason::RateLimited);
        }
        self.receive_content(now, from, sender, kind, anyone, payload)?;
        Ok(kind)
    }

    /// Handles the payload of a datagram that passed all checks of its sender.
    pub(super) fn receive_content(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        kind: Kind,
        anyone: bool,
        payload: &[u8],
    ) -> Result<(), Reason> {
        self.ownership.unresponsive.record_contact(sender);
        self.roster.record_contact(now, sender);
        self.check_member(now, from, sender)?;
        if kind == Kind::Swim {
            return self.receive_swim(now, sender, payload);
        }
        let mut requested = HashSet::new();
        let mut result = Ok(());
        for record in records(payload).map_err(|_| Reason::Undecodable)? {
            if record.is_request() && !requested.insert(mem::discriminant(&record)) {
                return Err(Reason::Undecodable);
            }
            // A datagram that names no recipient may open a challenge, but never admits a node.
            let answer = matches!(&record, Record::Join(join) if join.nonce != 0);
            if anyone && answer {
                return Err(Reason::Unaddressed);
            }
            match self.receive_record(now, from, sender, kind, record) {
                // One record from a node with a wrong clock must not block the others.
                Err(Reason::FutureGeneration) => result = Err(Reason::FutureGeneration),
                other => other?,
            }
        }
        result
    }

    fn receive_swim(&mut self, now: Instant, sender: Actor, payload: &[u8]) -> Result<(), Reason> {
        let latest = match self.peer(sender) {
            Ok(peer) => self.latest_from(now, peer),
            Err(_) => self.latest(now),
        };
        if self.driver.membership().len() >= MOST_MEMBERS && self.driver.names_strangers(payload) {
            return Err(Reason::MembersFull);
        }
        let received = self.driver.receive(now, latest, sender, payload);
        if let Some((peer, took)) = self.driver.stopwatch.take()
            && let Some(row) = self.roster.row_mut(peer)
        {
            row.round_trips.record(took);
        }
        if let Err(reason) = received {
            if reason == Reason::FutureGeneration {
                self.doubt_clock(now, sender);
            }
            return Err(reason);
        }
        self.roster_stale = true;
        self.answered = true;
        Ok(())
    }

    fn receive_record(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        kind: Kind,
        record: Record,
    ) -> Result<(), Reason> {
        // Non-members may send only join records.
        match (kind, record) {
            (Kind::Join, Record::Join(join)) => self.receive_join(now, from, sender, join),
            (Kind::Join, Record::Challenge(challenge)) => {
                self.receive_challenge(now, from, sender, challenge);
                Ok(())
            }
            (Kind::Join, Record::Refused(refused)) => {
                self.receive_refused(now, refused);
                Ok(())
            }
            (Kind::Join, Record::OtherTime(other)) => {
                self.receive_other_time(now, &other);
                Ok(())
            }
            (_, record) => {
                let peer = self.peer(sender)?;
                // Secrets travel only in `Tickets` datagrams, which are never plaintext.
                if record.is_secret() != (kind == Kind::Tickets) {
                    return Err(Reason::Undecodable);
                }
                self.receive_from_peer(now, peer, record)
            }
        }
    }

    pub(super) fn peer(&self, sender: Actor) -> Result<Identity, Reason> {
        let row = self.roster.row(sender).filter(|row| row.state.active());
        row.map(|row| row.identity).ok_or(Reason::UnknownSender)
    }

    fn receive_from_peer(
        &mut self,
        now: Instant,
        peer: Identity,
        record: Record,
    ) -> Result<(), Reason> {
        match record {
            Record::Meta(meta) if meta.actor == peer.actor => {
                if self.roster.receive_meta(meta) {
                    self.outputs.push_back(Output::Members);
                    self.outputs.push_back(Output::Votes);
                }
            }
            Record::Leaving(leaving) if leaving.actor == peer.actor => {
                self.record_leaving(peer.actor);
                self.forget_peer(peer.actor);
                self.roster_stale = true;
            }
            Record::PullMeta => {
                let meta = Record::Meta(self.meta()).bytes();
                self.send(now, Kind::Meta, peer, &meta, Priority::Membership);
            }
            Record::Reports(reports) => {
                self.limit_sync.receive_reports(now, peer.actor, &reports, &*self.deps.levels);
            }
            Record::Levels(levels) => {
                self.limit_sync.receive_levels(now, peer.actor, &levels, &*self.deps.levels);
            }
            Record::KeyRecords(records) => {
                self.limit_sync.receive_key_records(now, &records, &*self.deps.levels);
            }
            Record::TokenRequest(request) => {
                self.limit_sync.receive_token_request(now, peer.actor, request, &*self.deps.levels);
            }
            Record::TokenReply(reply) => {
                self.limit_sync.receive_token_reply(now, peer.actor, reply)
            }
            // A node that has left must not acknowledge usage, because it cannot pass it on.
            Record::Usage(_) if self.left => {}
            Record::Usage(message) => {
                self.limit_sync.receive_usage(now, peer.actor, message, &*self.deps.levels);
            }
            Record::LowKeys(low_keys) => {
                self.limit_sync.receive_low_keys(now, peer.actor, &low_keys, &*self.deps.levels);
            }
            Record::ViewDigest(digest) => self.receive_view_digest(now, peer, digest),
            Record::ViewPart(part) => self.receive_view(now, peer, part),
            Record::PermitPing(ping) => self.ownership.receive_ping(peer.actor, ping),
            record => self.dispatch(now, peer, &record)?,
        }
        Ok(())
    }
}
