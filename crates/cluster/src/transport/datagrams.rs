//! The datagram layer: encrypts payloads, holds them back until their recipient has a session, and
//! enforces the traffic cap.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use tidegate_base::common::Actor;

use super::budget::{Priority, ReceiveBudget, SendBudget};
use super::peer_sessions::PeerSessions;
use super::pending_sends::{PendingSends, SendQueued};
use super::public_ip::is_public;
use crate::io::Setup;
use crate::metrics::DatagramCounts;
use crate::pace::Pace;
use crate::wire::records::{Record, SessionChallenge};
use crate::wire::{DatagramHeader, Kind, PlainCodec, PlainDatagram, Reason};

/// Minimum interval between challenges to an unknown boot while both plaintext and encrypted gossip
/// are in use.
const UPGRADE_CHALLENGE_INTERVAL: Duration = Duration::from_secs(1);
/// The [`Pace::delay`] between two challenges to the same boot.
const CHALLENGE_PAUSE: Duration = Duration::from_millis(50);
/// Interval between sweeps of expired sessions.
const SESSION_SWEEP_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Datagrams {
    /// Sessions with the boots of peers, or `None` if gossip is not encrypted.
    pub(crate) sessions: Option<PeerSessions>,
    pub(crate) send_budget: SendBudget,
    pub(crate) receive_budget: ReceiveBudget,
    pub(crate) traffic: DatagramCounts,
    plain_codec: PlainCodec,
    /// Whether plaintext is sent and accepted, either during a migration or for lack of keys.
    plaintext: bool,
    plaintext_until: u64,
    allow_public: bool,
    pending_sends: PendingSends,
    pace: Pace,
    last_session_sweep: Instant,
    /// Generates the nonces of challenges.
    rng: StdRng,
    outgoing: VecDeque<(SocketAddr, Vec<u8>)>,
}

impl Datagrams {
    pub(crate) fn new(setup: &Setup, rng: &mut StdRng, now: Instant) -> Self {
        let new_sessions = |keyring| PeerSessions::new(setup.actor, &setup.label, keyring);
        Datagrams {
            sessions: setup.keys.clone().map(new_sessions),
            send_budget: SendBudget::new(setup.traffic_cap, now),
            receive_budget: ReceiveBudget::new(now),
            traffic: DatagramCounts::default(),
            plain_codec: PlainCodec::new(&setup.label, setup.actor),
            plaintext: setup.keys.is_none() || setup.unix_ms < setup.plaintext_until,
            plaintext_until: setup.plaintext_until,
            allow_public: setup.allow_public,
            pending_sends: PendingSends::default(),
            pace: Pace::FULL,
            last_session_sweep: now,
            rng: StdRng::from_rng(rng),
            outgoing: VecDeque::new(),
        }
    }

    /// Whether plaintext is sent and accepted.
    pub(crate) fn uses_plaintext(&self) -> bool {
        self.plaintext
    }

    pub(crate) fn has_session(&self, peer: Actor) -> bool {
        self.sessions.as_ref().is_some_and(|sessions| sessions.has_session(peer))
    }

    /// Whether this node may contact `address`. Without gossip keys, public addresses require
    /// `cluster.insecure`.
    pub(crate) fn may_contact(&self, address: SocketAddr) -> bool {
        self.sessions.is_some() || self.allow_public || !is_public(address.ip())
    }

    /// Checks that `sender` may send plaintext from the address `from`. Once a boot has proved that
    /// it has a key, plaintext from it is rejected.
    pub(crate) fn check_plaintext(&self, sender: Actor, from: SocketAddr) -> Result<(), Reason> {
        if !self.plaintext || self.has_session(sender) {
            return Err(Reason::Plaintext);
        }
        if !self.allow_public && is_public(from.ip()) {
            return Err(Reason::PublicAddress);
        }
        Ok(())
    }

    /// Decodes an unencrypted datagram, or returns the reason for dropping it.
    pub(crate) fn decode_plaintext<'a>(
        &self,
        from: SocketAddr,
        header: &DatagramHeader,
        bytes: &'a [u8],
    ) -> Result<PlainDatagram<'a>, Reason> {
        self.check_plaintext(header.sender, from)?;
        let datagram = self.plain_codec.decode(bytes)?;
        // Anyone could have read or forged a secret sent in plaintext.
        if datagram.kind == Kind::Tickets {
            return Err(Reason::Plaintext);
        }
        Ok(datagram)
    }

    /// Sends a payload to the process `to` at `address`, or to any node there if `to` is `None`. If
    /// the recipient has no encrypted session yet, the payload is sent in plaintext where that is
    /// allowed, and otherwise queued until the session exists. Returns `false` if it was dropped.
    pub(crate) fn send(
        &mut self,
        now: Instant,
        kind: Kind,
        to: Option<Actor>,
        address: SocketAddr,
        payload: &[u8],
        priority: Priority,
    ) -> bool {
        let unknown = to.filter(|to| !self.has_session(*to));
        if self.plaintext && (to.is_none() || unknown.is_some()) {
            let allowed = self.allow_public || !is_public(address.ip());
            if allowed {
                let bytes = self.plain_codec.encode(kind, to.map(|to| to.node), payload);
                if !self.queue(now, kind, address, Some(bytes), priority) {
                    return false;
                }
            }
            // The peer may have received keys by now, which a challenge detects.
            if let Some(unknown) = unknown
                && self.sessions.is_some()
            {
                self.challenge_if_due(now, unknown, address, UPGRADE_CHALLENGE_INTERVAL);
                return allowed;
            }
        }
        let Some(sessions) = &mut self.sessions else { return true };
        let Some(unknown) = unknown else {
            let datagram = sessions.encrypt(kind, to, payload);
            return self.queue(now, kind, address, datagram, priority);
        };
        match self.pending_sends.push(now, unknown, address, kind, payload) {
            SendQueued::First => self.challenge_if_due(now, unknown, address, Duration::ZERO),
            SendQueued::Appended => {}
            SendQueued::Dropped => return false,
        }
        true
    }

    /// Sends a nonce to the peer process `actor` at `address`. The peer establishes or confirms its
    /// session by echoing the nonce in an encrypted datagram.
    pub(crate) fn challenge(&mut self, now: Instant, actor: Actor, address: SocketAddr) {
        let Some(sessions) = &mut self.sessions else { return };
        let nonce = sessions.challenge(now, actor, &mut self.rng);
        let hello =
            Record::SessionChallenge(SessionChallenge { nonce, boot: actor.boot }).to_bytes();
        let datagram = sessions.encrypt(Kind::Hello, Some(actor), &hello);
        self.queue(now, Kind::Hello, address, datagram, Priority::Membership);
    }

    /// Like [`Datagrams::challenge`], unless the last challenge was less than `interval` ago. A
    /// large cluster waits longer.
    pub(crate) fn challenge_if_due(
        &mut self,
        now: Instant,
        actor: Actor,
        address: SocketAddr,
        interval: Duration,
    ) {
        let last = self.sessions.as_ref().and_then(|sessions| sessions.last_challenged(actor));
        if last.is_none_or(|at| now >= at + interval + self.pace.delay(CHALLENGE_PAUSE)) {
            self.challenge(now, actor, address);
        }
    }

    /// Responds to a peer's session challenge. If the peer has no session yet, `echo_nonce` is its
    /// nonce, and the response also challenges it. Otherwise the session supplies the nonce to
    /// echo.
    pub(crate) fn respond_to_challenge(
        &mut self,
        now: Instant,
        to: Actor,
        address: SocketAddr,
        echo_nonce: Option<u64>,
    ) {
        let Some(sessions) = &mut self.sessions else { return };
        let datagram = match echo_nonce {
            None => sessions.encrypt(Kind::Hello, Some(to), &[]),
            Some(echo_nonce) => {
                let nonce = sessions.challenge(now, to, &mut self.rng);
                let hello =
                    Record::SessionChallenge(SessionChallenge { nonce, boot: to.boot }).to_bytes();
                sessions.encrypt_with_echo(Kind::Hello, Some(to), Some(echo_nonce), &hello)
            }
        };
        self.queue(now, Kind::Hello, address, datagram, Priority::Membership);
    }

    /// Sends the payloads that have waited for the session with `actor`. Returns whether there were
    /// any.
    pub(crate) fn release(&mut self, now: Instant, actor: Actor) -> bool {
        let Some((address, payloads)) = self.pending_sends.release(actor) else { return false };
        for (kind, payload) in payloads {
            self.send(now, kind, Some(actor), address, &payload, Priority::Membership);
        }
        true
    }

    /// Ends a migration from plaintext at its deadline, repeats challenges and expires sessions.
    pub(crate) fn maintain(&mut self, now: Instant, unix_ms: u64, pace: Pace) {
        self.pace = pace;
        self.plaintext &= self.sessions.is_none() || unix_ms < self.plaintext_until;
        for (actor, address) in self.pending_sends.poll_challenges(now) {
            self.challenge_if_due(now, actor, address, Duration::ZERO);
        }
        if let Some(sessions) = &mut self.sessions
            && now >= self.last_session_sweep + SESSION_SWEEP_INTERVAL
        {
            self.last_session_sweep = now;
            sessions.expire(now);
        }
    }

    /// The number of payloads that wait for a session.
    pub(crate) fn backlog(&self) -> usize {
        self.pending_sends.len()
    }

    /// Takes the next datagram to send, with its destination.
    pub(crate) fn take_outgoing(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outgoing.pop_front()
    }

    /// Queues a datagram, and returns whether it was queued. It is dropped if the send budget has no
    /// room, or if `bytes` is `None` because encryption failed.
    fn queue(
        &mut self,
        now: Instant,
        kind: Kind,
        to: SocketAddr,
        bytes: Option<Vec<u8>>,
        priority: Priority,
    ) -> bool {
        let Some(bytes) = bytes else { return false };
        if !self.send_budget.try_consume(now, bytes.len(), priority) {
            return false;
        }
        self.traffic.record_sent(kind, bytes.len());
        self.outgoing.push_back((to, bytes));
        true
    }
}
