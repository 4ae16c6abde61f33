//! Repeats an announcement to each peer until the peer acknowledges it.
//!
//! Unlike a periodic digest, this costs nothing once all peers agree, and it reaches a peer within
//! one interval of its return, however briefly it was away.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::seq::IteratorRandom;
use tidegate_base::common::Actor;

use super::Context;
use crate::membership::identity::Identity;
use crate::wire::Kind;
use crate::wire::records::Record;

/// Interval between announcements to a peer that has not acknowledged the current value.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of peers per call to [`Acknowledgements::announce`].
const MAX_PEERS_PER_ROUND: usize = 16;

/// The value that each peer last acknowledged.
#[derive(Debug)]
pub(crate) struct Acknowledgements<T> {
    peers: BTreeMap<Actor, PeerState<T>>,
}

#[derive(Debug, Default)]
struct PeerState<T> {
    acknowledged: Option<T>,
    last_sent: Option<Instant>,
}

impl<T: Copy + Default + PartialEq> Acknowledgements<T> {
    pub(crate) fn new() -> Self {
        Acknowledgements { peers: BTreeMap::new() }
    }

    /// Records that `peer` has `value`.
    pub(crate) fn record(&mut self, peer: Actor, value: T) {
        self.peers.entry(peer).or_default().acknowledged = Some(value);
    }

    /// The value that `peer` last acknowledged.
    pub(crate) fn get(&self, peer: Actor) -> Option<T> {
        self.peers.get(&peer)?.acknowledged
    }

    /// Makes the next round include `peer`, whatever it has acknowledged.
    pub(crate) fn reset(&mut self, peer: Actor) {
        self.peers.remove(&peer);
    }

    /// Forgets the peers that failed or left.
    pub(crate) fn remove_inactive(&mut self, cx: &Context<'_>) {
        self.peers.retain(|peer, _| cx.members.is_active(*peer));
    }

    /// Sends `record` to the peers that have not acknowledged `value` and are due for a retry.
    pub(crate) fn announce(&mut self, cx: &mut Context<'_>, value: T, kind: Kind, record: &Record) {
        let due = cx.members.rows().filter(|row| {
            let state = self.peers.get(&row.identity.actor);
            row.state.is_active() && state.is_none_or(|state| state.is_due(cx.now, value))
        });
        let due: Vec<Identity> = due.map(|row| row.identity).collect();
        for peer in due.into_iter().sample(cx.rng, MAX_PEERS_PER_ROUND) {
            self.peers.entry(peer.actor).or_default().last_sent = Some(cx.now);
            cx.outbox.send(kind, &[peer], record.to_bytes());
        }
    }
}

impl<T: PartialEq> PeerState<T> {
    fn is_due(&self, now: Instant, value: T) -> bool {
        self.acknowledged != Some(value)
            && self.last_sent.is_none_or(|at| now >= at + RETRY_INTERVAL)
    }
}
