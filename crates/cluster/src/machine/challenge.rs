//! The challenges that establish sessions between boots when gossip is encrypted.
//!
//! ```text
//!   A ── hello, nonce a ─────────────▶ B     neither boot knows the other
//!   A ◀── [a] hello, nonce b ───────── B     now B is known to A
//!   A ── [b] payloads that waited ───▶ B     now A is known to B
//! ```
//!
//! `[a]` is nonce a, echoed in an encrypted datagram. Payloads for B are queued unencrypted until B
//! is known, so a node sends only to boots that it knows are running. A datagram from any other
//! boot triggers a challenge and is otherwise ignored. When a new boot of a known node appears, the
//! known boot is challenged again. If both respond, two processes share a node ID.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::GossipMachine;
use crate::transport::peer_sessions::{DecryptedDatagram, SenderStatus};
use crate::wire::records::{Record, decode_records};
use crate::wire::{DatagramHeader, Kind, Reason};

/// Minimum interval between challenges to an unknown boot that keeps sending.
const MIN_CHALLENGE_INTERVAL: Duration = Duration::from_millis(100);
/// A boot that becomes known within this time of a join is sent the join again, now addressed to
/// it.
const JOIN_RESEND_WINDOW: Duration = Duration::from_secs(3);
/// Maximum number of members challenged in each review.
const MAX_CHALLENGES_PER_PASS: usize = 20;
/// The member with the lower ID challenges first. The other waits this long before it does.
const HIGHER_ID_CHALLENGE_DELAY: Duration = Duration::from_secs(1);

impl GossipMachine {
    /// Decrypts and handles a datagram, and returns its kind or the reason for dropping it. The
    /// payload is accepted only from a peer process (boot) that has echoed a challenge nonce, which
    /// rules out replays.
    pub(super) fn receive_encrypted(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: &DatagramHeader,
        bytes: &[u8],
    ) -> Result<Kind, Reason> {
        let sessions = self.datagrams.sessions.as_mut().ok_or(Reason::UnknownKey)?;
        if header.sender == self.setup.actor {
            return Err(Reason::FromSelf);
        }
        if sessions.needs_key_derivation(header)
            && !self.datagrams.receive_budget.admit_key_derivation(now)
        {
            return Err(Reason::RateLimited);
        }
        let decrypted = sessions.decrypt(now, from, header, bytes)?;
        let DecryptedDatagram { kind, sender, status, unaddressed, payload } = decrypted;
        let unknown_boot = matches!(status, SenderStatus::Unknown | SenderStatus::Failed);
        // A datagram that passes a challenge is accepted even if its sender is over budget.
        if !self.datagrams.receive_budget.admit(now, sender, !unknown_boot)
            && status != SenderStatus::Accepted
        {
            return Err(Reason::RateLimited);
        }
        if unaddressed && kind != Kind::Join {
            return Err(Reason::Unaddressed);
        }
        if unknown_boot {
            return self
                .receive_from_unknown(now, from, sender, status, kind, &payload)
                .map(|()| kind);
        }
        if status == SenderStatus::Confirmed {
            self.on_session_confirmed(now, sender);
        }
        let challenged = kind == Kind::Hello && self.receive_hello(now, sender, &payload)?;
        let sent_any =
            status == SenderStatus::Accepted && self.on_session_accepted(now, sender, from);
        // Every datagram to the sender echoes its nonce, so a separate response is needed only if
        // nothing else was just sent.
        if challenged && !sent_any {
            self.datagrams.respond_to_challenge(now, sender, from, None);
        }
        if kind != Kind::Hello {
            self.receive_payload(now, from, sender, kind, unaddressed, &payload)?;
        }
        Ok(kind)
    }

    /// Handles a datagram from a peer process that has no session yet. The payload is ignored
    /// unless it challenges this node. The sender is challenged in turn, so that it can establish a
    /// session.
    fn receive_from_unknown(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        status: SenderStatus,
        kind: Kind,
        payload: &[u8],
    ) -> Result<(), Reason> {
        let drop_reason =
            if status == SenderStatus::Failed { Reason::BadNonce } else { Reason::UnknownBoot };
        if kind == Kind::Hello {
            let challenges = decode_records(payload).map_err(|_| Reason::Undecodable)?;
            let nonce = challenges.into_iter().find_map(|record| self.nonce_if_challenged(&record));
            if let Some(nonce) = nonce {
                self.datagrams.respond_to_challenge(now, sender, from, Some(nonce));
                return Ok(());
            }
        }
        self.datagrams.challenge_if_due(now, sender, from, MIN_CHALLENGE_INTERVAL);
        // Every join starts this way, so it is not an error.
        if kind == Kind::Join && status == SenderStatus::Unknown {
            Ok(())
        } else {
            Err(drop_reason)
        }
    }

    /// Handles a session handshake datagram (hello) from a peer that already has a session. Returns
    /// whether the datagram contains a challenge that this node must respond to.
    fn receive_hello(
        &mut self,
        now: Instant,
        sender: Actor,
        payload: &[u8],
    ) -> Result<bool, Reason> {
        let hello_records = decode_records(payload).map_err(|_| Reason::Undecodable)?;
        let nonce = hello_records.iter().find_map(|record| self.nonce_if_challenged(record));
        if let (Some(nonce), Some(sessions)) = (nonce, &mut self.datagrams.sessions) {
            sessions.set_nonce_to_echo(sender, nonce);
        }
        for record in hello_records {
            if let Record::DuplicateId(duplicate) = record {
                self.receive_duplicate_id(now, duplicate);
            }
        }
        Ok(nonce.is_some())
    }

    /// Returns the nonce if `record` is a session challenge addressed to this process.
    fn nonce_if_challenged(&self, record: &Record) -> Option<u64> {
        match record {
            Record::SessionChallenge(hello) if hello.boot == self.setup.actor.boot => {
                Some(hello.nonce)
            }
            _ => None,
        }
    }

    /// Sends the payloads that were queued for the peer process `actor`, which has just established
    /// a session. Returns whether anything was sent.
    fn on_session_accepted(&mut self, now: Instant, actor: Actor, from: SocketAddr) -> bool {
        self.check_duplicates(now, actor);
        let mut sent_any = self.datagrams.release(now, actor);
        // The join went to a seed's address before its boot was known, so resend it to the boot.
        let is_member = self.roster.is_active(actor);
        let is_recent = |at: Instant| now.saturating_duration_since(at) < JOIN_RESEND_WINDOW;
        if !is_member && !self.has_left() && self.joining.last_join_at.is_some_and(is_recent) {
            self.send_join(now, Some(actor), from, 0);
            sent_any = true;
        }
        sent_any
    }

    /// Challenges a batch of members that have no session yet, so that sessions exist before urgent
    /// traffic needs them. Only one node of each pair starts.
    pub(super) fn challenge_members(&mut self, now: Instant) {
        let (Some(sessions), false) = (&self.datagrams.sessions, self.has_left()) else { return };
        let local = self.setup.actor;
        let elapsed = |then: Instant| now.saturating_duration_since(then);
        let without_session = self.roster.rows().filter(|row| {
            let actor = row.identity.actor;
            let may_initiate = local < actor || elapsed(row.since) >= HIGHER_ID_CHALLENGE_DELAY;
            let challenged = sessions
                .last_challenged(actor)
                .is_some_and(|at| elapsed(at) < HIGHER_ID_CHALLENGE_DELAY);
            row.state.is_active() && may_initiate && !challenged && !sessions.has_session(actor)
        });
        let without_session: Vec<_> = without_session
            .map(|row| (row.identity.actor, row.identity.address))
            .take(MAX_CHALLENGES_PER_PASS)
            .collect();
        for (actor, address) in without_session {
            self.datagrams.challenge_if_due(now, actor, address, HIGHER_ID_CHALLENGE_DELAY);
        }
    }
}
