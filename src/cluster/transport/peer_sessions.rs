//! Sessions with peer boots: encrypts outgoing datagrams and decrypts incoming datagrams.
//!
//! ```text
//!            challenged                   answers with the nonce
//!   unknown ────────────▶ unknown, challenged ─────────────────▶ known ──▶ forgotten
//!   nothing counts        nothing counts                         each number counts once
//! ```
//!
//! A boot is accepted only after it returns a recent challenge nonce in an encrypted datagram.
//! Recorded datagrams therefore cannot be replayed, even after either node restarts, and no
//! synchronized clock is needed. A key derived for a sender is cached only after it has
//! authenticated a datagram.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::hkdf::Prk;
use rand::Rng;

use super::keyring::{KeyId, Keyring};
use super::replay::Replay;
use crate::base::{Actor, NodeId};
use crate::cluster::MOST_MEMBERS;
use crate::cluster::wire::{AssociatedData, Head, Kind, Reason, Seal};

/// Maximum known boots: the current and the previous boot of every member.
const MOST_KNOWN: usize = 2 * MOST_MEMBERS;
/// Maximum pending challenges. Only senders that have a cluster key are challenged.
const MOST_CHALLENGES: usize = MOST_MEMBERS;
/// How long a challenge remains valid.
const ANSWERABLE: Duration = Duration::from_secs(10);
/// How long a nonce is reused, so that a response in flight remains valid.
const SAME_NONCE: Duration = Duration::from_secs(5);
/// Idle timeout of a session. After it, the boot is challenged again when it next sends.
const FORGOTTEN: Duration = Duration::from_secs(3600);

/// Status of a datagram's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SenderStatus {
    /// A boot that passed its challenge earlier.
    Known,
    /// A known boot that passes another challenge with this datagram.
    Confirmed,
    /// A boot that passes its first challenge with this datagram.
    Accepted,
    /// An unknown boot. It has a cluster key, but the datagram may be a replay.
    Unknown,
    /// An unknown boot that sent a wrong nonce.
    Failed,
}

/// An authenticated datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedDatagram {
    /// The payload kind.
    pub kind: Kind,
    /// The boot that encrypted the datagram.
    pub sender: Actor,
    /// Status of the sender.
    pub status: SenderStatus,
    /// Whether the sender did not know the recipient's node id.
    pub anyone: bool,
    /// A foca message or records, depending on `kind`.
    pub payload: Vec<u8>,
}

/// A boot that passed its challenge.
#[derive(Debug)]
struct Session {
    seals: Vec<Seal>,
    replay: Replay,
    /// Sequence numbers up to this value were used before the challenge was passed. They are
    /// accepted only with the nonce, which proves that they were sent after the challenge.
    floor: u64,
    nonce: u64,
    address: SocketAddr,
    received: Instant,
    /// The nonce of the peer's challenge. Every datagram to the peer echoes it until the peer sends
    /// a datagram other than a hello.
    owed: Option<u64>,
}

/// A challenge that awaits a response.
#[derive(Debug)]
struct OpenChallenge {
    nonce: u64,
    made: Instant,
    sent: Instant,
}

/// The sessions with all known boots, the pending challenges, and the local cipher.
#[derive(Debug)]
pub struct PeerSessions {
    own: Actor,
    label: String,
    ring: Arc<Keyring>,
    roots: Vec<(KeyId, Prk)>,
    seal: Seal,
    counter: u64,
    sessions: HashMap<Actor, Session>,
    challenges: HashMap<Actor, OpenChallenge>,
}

impl PeerSessions {
    /// Creates an empty session table for boot `own` in the cluster named `label`.
    pub fn new(own: Actor, label: &str, ring: Arc<Keyring>) -> Self {
        let roots = roots(&ring);
        let seal = own_seal(&ring, label, own);
        let (sessions, challenges) = (HashMap::new(), HashMap::new());
        PeerSessions {
            own,
            label: label.to_owned(),
            ring,
            roots,
            seal,
            counter: 0,
            sessions,
            challenges,
        }
    }

    /// Switches to another keyring. Existing sessions are kept.
    pub fn rekey(&mut self, ring: Arc<Keyring>) {
        self.roots = roots(&ring);
        self.seal = own_seal(&ring, &self.label, self.own);
        self.ring = ring;
        for session in self.sessions.values_mut() {
            session.seals.clear();
        }
    }

    /// Returns the local key IDs, primary key first.
    pub fn key_ids(&self) -> Vec<u8> {
        self.ring.ids()
    }

    /// Returns the ID of the primary key.
    pub fn first_key(&self) -> KeyId {
        self.ring.first().id
    }

    /// Returns the HKDF root of the key with wire ID `id`.
    pub fn root(&self, id: u8) -> Option<&Prk> {
        let named = |(key, _): &&(KeyId, Prk)| key.get() == id;
        self.roots.iter().find(named).map(|(_, root)| root)
    }

    /// How many boots are known.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether no boot is known.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Whether `actor` passed its challenge.
    pub fn knows(&self, actor: Actor) -> bool {
        self.sessions.contains_key(&actor)
    }

    /// Whether decrypting the datagram requires a key derivation, which is more expensive.
    pub fn needs_new_key(&self, head: &Head) -> bool {
        let session = self.sessions.get(&head.sender);
        !session.is_some_and(|session| session.seals.iter().any(|seal| seal.id().get() == head.key))
    }

    /// Encrypts a datagram for `to`, or for any node at the destination address if `to` is `None`.
    /// The datagram echoes the recipient's challenge nonce if a response is still due.
    pub fn seal(&mut self, kind: Kind, to: Option<Actor>, payload: &[u8]) -> Option<Vec<u8>> {
        let owed = to.and_then(|to| self.sessions.get(&to)?.owed);
        self.seal_answering(kind, to, owed, payload)
    }

    /// Encrypts a datagram that echoes the nonce `answer`.
    pub fn seal_answering(
        &mut self,
        kind: Kind,
        to: Option<Actor>,
        answer: Option<u64>,
        payload: &[u8],
    ) -> Option<Vec<u8>> {
        self.counter += 1;
        let to = to.map(|to| to.node);
        self.seal.datagram(AssociatedData { kind, to, counter: self.counter, answer }, payload)
    }

    /// Decrypts a datagram received from `from`. A rejected datagram changes no state.
    ///
    /// # Errors
    /// The datagram was not encrypted for this node with a known key, is a replay, or has an
    /// unknown kind.
    pub fn open(
        &mut self,
        now: Instant,
        from: SocketAddr,
        head: &Head,
        bytes: &[u8],
    ) -> Result<OpenedDatagram, Reason> {
        let sender = head.sender;
        let id = KeyId::new(head.key).ok_or(Reason::UnknownKey)?;
        let key = self.ring.key(id).ok_or(Reason::UnknownKey)?;
        let root = self.roots.iter().find(|(root, _)| *root == id).ok_or(Reason::UnknownKey)?;
        let session = self.sessions.get_mut(&sender);
        if session.as_ref().is_some_and(|session| !session.replay.may_be_new(head.counter)) {
            return Err(Reason::Replay);
        }
        let kept =
            session.as_ref().and_then(|session| session.seals.iter().find(|seal| seal.id() == id));
        let (derived, content) = match kept {
            Some(seal) => (None, seal.open(head, self.own.node, bytes)),
            None => {
                let seal = Seal::new(key, &root.1, &self.label, sender);
                let content = seal.open(head, self.own.node, bytes);
                (Some(seal), content)
            }
        };
        let mut payload = content.ok_or(Reason::BadSeal)?;
        let mut answer = None;
        if head.answers() {
            let nonce = payload.first_chunk::<8>().ok_or(Reason::Undecodable)?;
            answer = Some(u64::from_be_bytes(*nonce));
            payload.drain(..8);
        }
        let kind = Kind::of(head.kind).ok_or(Reason::UnknownType)?;
        let valid = |challenge: &OpenChallenge| {
            answer == Some(challenge.nonce)
                && now.saturating_duration_since(challenge.made) < ANSWERABLE
        };
        let passed = self.challenges.get(&sender).is_some_and(valid);
        let status = match (session, passed) {
            (Some(session), _) => {
                if head.counter <= session.floor && answer != Some(session.nonce) {
                    return Err(Reason::Replay);
                }
                session.replay.record(head.counter);
                session.seals.extend(derived);
                (session.received, session.address) = (now, from);
                // The peer has accepted this boot, or it would only send hellos.
                if kind != Kind::Hello && !head.anyone() {
                    session.owed = None;
                }
                if passed { SenderStatus::Confirmed } else { SenderStatus::Known }
            }
            (None, true) => {
                self.make_room();
                let mut replay = Replay::default();
                replay.record(head.counter);
                let session = Session {
                    seals: derived.into_iter().collect(),
                    replay,
                    floor: head.counter,
                    nonce: answer.unwrap_or_default(),
                    address: from,
                    received: now,
                    owed: None,
                };
                self.sessions.insert(sender, session);
                SenderStatus::Accepted
            }
            (None, false) if answer.is_some() => SenderStatus::Failed,
            (None, false) => SenderStatus::Unknown,
        };
        if passed {
            self.challenges.remove(&sender);
        }
        Ok(OpenedDatagram { kind, sender, status, anyone: head.anyone(), payload })
    }

    /// Returns the nonce with which to challenge `actor`. A recent nonce is reused, because the
    /// response to it may be in flight.
    pub fn challenge(&mut self, now: Instant, actor: Actor, rng: &mut impl Rng) -> u64 {
        if let Some(challenge) = self.challenges.get_mut(&actor)
            && now.saturating_duration_since(challenge.made) < SAME_NONCE
        {
            challenge.sent = now;
            return challenge.nonce;
        }
        if self.challenges.len() >= MOST_CHALLENGES && !self.challenges.contains_key(&actor) {
            let oldest = self.challenges.iter().min_by_key(|(_, challenge)| challenge.made);
            oldest.map(|(actor, _)| *actor).map(|actor| self.challenges.remove(&actor));
        }
        let nonce = rng.next_u64();
        self.challenges.insert(actor, OpenChallenge { nonce, made: now, sent: now });
        nonce
    }

    /// Returns when `actor` was last challenged, if the challenge is still pending.
    pub fn challenged(&self, actor: Actor) -> Option<Instant> {
        self.challenges.get(&actor).map(|challenge| challenge.sent)
    }

    /// Records a challenge from a known boot. Every datagram to that boot echoes the nonce until it
    /// sends a datagram other than a hello.
    pub fn owe_answer(&mut self, actor: Actor, nonce: u64) {
        if let Some(session) = self.sessions.get_mut(&actor) {
            session.owed = Some(nonce);
        }
    }

    /// Known boots of the node `node`, and the addresses that they last sent from.
    pub fn of_node(&self, node: NodeId) -> Vec<(Actor, SocketAddr)> {
        let session = self.sessions.iter().filter(|(actor, _)| actor.node == node);
        session.map(|(actor, session)| (*actor, session.address)).collect()
    }

    /// The address that a known boot last sent from.
    pub fn address(&self, actor: Actor) -> Option<SocketAddr> {
        self.sessions.get(&actor).map(|session| session.address)
    }

    /// Removes a boot's session. The boot is challenged if it sends again.
    pub fn forget(&mut self, actor: Actor) {
        self.sessions.remove(&actor);
    }

    /// Removes idle sessions and expired challenges.
    pub fn expire(&mut self, now: Instant) {
        let since = |then: Instant| now.saturating_duration_since(then);
        self.sessions.retain(|_, session| since(session.received) < FORGOTTEN);
        self.challenges.retain(|_, challenge| since(challenge.made) < ANSWERABLE);
    }

    fn make_room(&mut self) {
        if self.sessions.len() >= MOST_KNOWN {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.received);
            oldest.map(|(actor, _)| *actor).map(|actor| self.sessions.remove(&actor));
        }
    }
}

fn roots(ring: &Keyring) -> Vec<(KeyId, Prk)> {
    ring.keys().map(|key| (key.id, key.root())).collect()
}

fn own_seal(ring: &Keyring, label: &str, own: Actor) -> Seal {
    Seal::new(ring.first(), &ring.first().root(), label, own)
}

#[cfg(test)]
mod tests;
