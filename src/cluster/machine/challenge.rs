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

use super::GossipMachine;
use crate::base::Actor;
use crate::cluster::transport::budget::Priority;
use crate::cluster::transport::peer_sessions::{OpenedDatagram, SenderStatus};
use crate::cluster::transport::pending_sends::SendQueued;
use crate::cluster::wire::records::{Record, SessionChallenge, records};
use crate::cluster::wire::{Head, Kind, Reason};

/// Minimum interval between challenges to an unknown boot that keeps sending.
const CHALLENGE: Duration = Duration::from_millis(100);
/// A boot that becomes known within this time of a join is sent the join again, now addressed to
/// it.
const JOINING: Duration = Duration::from_secs(3);
/// Maximum number of members challenged in each 100 ms maintenance pass.
const MET_AT_ONCE: usize = 20;
/// The member with the lower ID challenges first. The other waits this long before it does.
const OTHER_BEGINS: Duration = Duration::from_secs(1);
/// Interval between sweeps of expired sessions.
const TIDY: Duration = Duration::from_secs(10);

impl GossipMachine {
    /// Handles an encrypted datagram.
    pub(super) fn receive_sealed(
        &mut self,
        now: Instant,
        from: SocketAddr,
        head: &Head,
        bytes: &[u8],
    ) -> Result<Kind, Reason> {
        let sessions = self.sessions.as_mut().ok_or(Reason::UnknownKey)?;
        if head.sender == self.setup.actor {
            return Err(Reason::Own);
        }
        if sessions.needs_new_key(head) && !self.receive_budget.admit_trial(now) {
            return Err(Reason::RateLimited);
        }
        let opened = sessions.open(now, from, head, bytes)?;
        let OpenedDatagram { kind, sender, status, anyone, payload } = opened;
        let unknown_boot = matches!(status, SenderStatus::Unknown | SenderStatus::Failed);
        // A datagram that passes a challenge is accepted even if its sender is over budget.
        if !self.receive_budget.admit(now, sender, !unknown_boot)
            && status != SenderStatus::Accepted
        {
            return Err(Reason::RateLimited);
        }
        if anyone && kind != Kind::Join {
            return Err(Reason::Unaddressed);
        }
        if unknown_boot {
            return self
                .receive_from_unknown(now, from, sender, status, kind, &payload)
                .map(|()| kind);
        }
        if status == SenderStatus::Confirmed {
            self.session_confirmed(now, sender);
        }
        let challenged = kind == Kind::Hello && self.receive_hello(now, sender, &payload)?;
        let sent_some =
            status == SenderStatus::Accepted && self.session_accepted(now, sender, from);
        if challenged && !sent_some {
            self.answer_challenge(now, sender, from, None);
        }
        if kind != Kind::Hello {
            self.receive_content(now, from, sender, kind, anyone, &payload)?;
        }
        Ok(kind)
    }

    /// Handles a datagram from an unknown boot. Only a challenge in it is read, and the reply is a
    /// challenge.
    fn receive_from_unknown(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        status: SenderStatus,
        kind: Kind,
        payload: &[u8],
    ) -> Result<(), Reason> {
        let unknown =
            if status == SenderStatus::Failed { Reason::BadNonce } else { Reason::UnknownBoot };
        if kind == Kind::Hello {
            let challenges = records(payload).map_err(|_| Reason::Undecodable)?;
            let nonce = challenges.into_iter().find_map(|record| self.challenge_of_ours(&record));
            if let Some(nonce) = nonce {
                self.answer_challenge(now, sender, from, Some(nonce));
                return Ok(());
            }
        }
        let sessions = self.sessions.as_ref().ok_or(Reason::UnknownKey)?;
        let last = sessions.challenged(sender);
        if last.is_none_or(|at| now.saturating_duration_since(at) >= CHALLENGE) {
            self.challenge_boot(now, sender, from);
        }
        // Every join starts this way, so it is not an error.
        if kind == Kind::Join && status == SenderStatus::Unknown { Ok(()) } else { Err(unknown) }
    }

    /// Handles a known boot's hello, and returns whether it challenges this node.
    fn receive_hello(
        &mut self,
        now: Instant,
        sender: Actor,
        payload: &[u8],
    ) -> Result<bool, Reason> {
        let all = records(payload).map_err(|_| Reason::Undecodable)?;
        let nonce = all.iter().find_map(|record| self.challenge_of_ours(record));
        if let (Some(nonce), Some(sessions)) = (nonce, &mut self.sessions) {
            sessions.owe_answer(sender, nonce);
        }
        for record in all {
            if let Record::DuplicateId(cloned) = record {
                self.receive_duplicate_id(now, cloned);
            }
        }
        Ok(nonce.is_some())
    }

    fn challenge_of_ours(&self, record: &Record) -> Option<u64> {
        match record {
            Record::SessionChallenge(hello) if hello.of == self.setup.actor.boot => {
                Some(hello.nonce)
            }
            _ => None,
        }
    }

    /// Challenges `actor` at `address`.
    pub(super) fn challenge_boot(&mut self, now: Instant, actor: Actor, address: SocketAddr) {
        let Some(sessions) = &mut self.sessions else { return };
        let nonce = sessions.challenge(now, actor, &mut self.rng);
        let hello = Record::SessionChallenge(SessionChallenge { nonce, of: actor.boot }).bytes();
        let sealed = sessions.seal(Kind::Hello, Some(actor), &hello);
        self.queue_datagram(now, Kind::Hello, address, sealed, Priority::Membership);
    }

    /// Responds to a challenge. For an unknown boot, echoes `answer` and adds a new challenge.
    fn answer_challenge(
        &mut self,
        now: Instant,
        to: Actor,
        address: SocketAddr,
        answer: Option<u64>,
    ) {
        let Some(sessions) = &mut self.sessions else { return };
        let sealed = match answer {
            None => sessions.seal(Kind::Hello, Some(to), &[]),
            Some(answer) => {
                let nonce = sessions.challenge(now, to, &mut self.rng);
                let hello =
                    Record::SessionChallenge(SessionChallenge { nonce, of: to.boot }).bytes();
                sessions.seal_answering(Kind::Hello, Some(to), Some(answer), &hello)
            }
        };
        self.queue_datagram(now, Kind::Hello, address, sealed, Priority::Membership);
    }

    /// Sends the queued payloads to a boot that passed its first challenge. Returns whether
    /// anything was sent.
    fn session_accepted(&mut self, now: Instant, actor: Actor, from: SocketAddr) -> bool {
        self.check_duplicates(now, actor);
        let released = self.pending_sends.release(actor);
        let mut sent_some = released.is_some();
        if let Some((address, payloads)) = released {
            for (kind, payload) in payloads {
                self.send_to(now, kind, Some(actor), address, &payload, Priority::Membership);
            }
        }
        // The join went to a seed's address before its boot was known, so resend it to the boot.
        let member = self.roster.is_active(actor);
        let joining = |at: Instant| now.saturating_duration_since(at) < JOINING;
        if !member && !self.left && self.joining.is_some_and(joining) {
            self.send_join(now, Some(actor), from, 0);
            sent_some = true;
        }
        sent_some
    }

    /// Queues a payload for an unknown boot, and challenges that boot.
    pub(super) fn send_when_known(
        &mut self,
        now: Instant,
        kind: Kind,
        to: Actor,
        address: SocketAddr,
        payload: &[u8],
    ) -> bool {
        match self.pending_sends.push(now, to, address, kind, payload) {
            SendQueued::First => self.challenge_boot(now, to, address),
            SendQueued::Appended => {}
            SendQueued::Dropped => return false,
        }
        true
    }

    /// Challenges a batch of members that have no session yet, so that sessions exist before urgent
    /// traffic needs them. Only one node of each pair starts.
    fn challenge_members(&mut self, now: Instant) {
        let (Some(sessions), false) = (&self.sessions, self.left) else { return };
        let own = self.setup.actor;
        let since = |then: Instant| now.saturating_duration_since(then);
        let unknown = self.roster.rows().filter(|row| {
            let actor = row.identity.actor;
            let turn = own < actor || since(row.since) >= OTHER_BEGINS;
            let challenged = sessions.challenged(actor).is_some_and(|at| since(at) < OTHER_BEGINS);
            row.state.active() && turn && !challenged && !sessions.knows(actor)
        });
        let unknown: Vec<_> = unknown
            .map(|row| (row.identity.actor, row.identity.address))
            .take(MET_AT_ONCE)
            .collect();
        for (actor, address) in unknown {
            self.challenge_boot(now, actor, address);
        }
    }

    /// Repeats challenges that are due, and expires sessions.
    pub(super) fn maintain_sessions(&mut self, now: Instant) {
        for (actor, address) in self.pending_sends.due(now) {
            self.challenge_boot(now, actor, address);
        }
        self.challenge_members(now);
        self.probe_duplicates(now);
        if let Some(sessions) = &mut self.sessions
            && now.saturating_duration_since(self.tidied) >= TIDY
        {
            self.tidied = now;
            sessions.expire(now);
        }
    }
}
