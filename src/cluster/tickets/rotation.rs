//! Rotation of the secrets of session tickets: when a new one is made, by which node, and which of
//! them seals.
//!
//! ```text
//!   epoch 7                              epoch 8                              epoch 9
//!   |-------------- half ---------------|-------------- half ---------------|------
//!   7's secret seals                     8's seals, 7's opens                 7's is forgotten
//!                  8's is made and sent                 9's is made and sent
//! ```
//!
//! Epochs follow the wall clock. The next epoch's secret is made half an epoch ahead, so that
//! clocks that differ by minutes do no harm: when the first node seals by it, all nodes have it.
//! Its maker follows from the members: the first in an order that each epoch shuffles; the others
//! wait for it, each longer than the one before. Should two be made all the same, all nodes seal by
//! the one with the smaller id, and all open both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::NodeId;
use crate::base::id::stable_hash;
use crate::net::tls::{TICKET_LIFETIME, TicketSecret, TicketSet};

/// Most secrets of one epoch; of more, those with the smallest ids are kept, on every node the
/// same.
pub const MOST_PER_EPOCH: usize = 32;
/// A secret that is received in its own epoch does not seal before it was known this long: the
/// other nodes shall receive it first.
pub const SETTLE: Duration = Duration::from_secs(10);
/// A node without a secret to seal by waits this long for the cluster's before it makes one.
const PATIENCE: Duration = Duration::from_secs(3);
/// Each node in the order waits longer than the one before by this.
const STAGGER: Duration = Duration::from_secs(2);
/// Most places in the order that add to the wait.
const MOST_WAITED: u32 = 20;
/// The wait for the next epoch's secret, per node before in the order, is this part of an epoch:
/// five minutes, more than clocks differ.
const PARTS: u32 = 72;

/// A source of secret random bytes, which fills a slice; `false`: there are none just now.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) -> bool + Send + Sync>;

/// The system's.
pub fn system_random() -> RandomSource {
    Arc::new(|bytes| aws_lc_rs::rand::fill(bytes).is_ok())
}

/// This node's place in the order of those that could make a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MakerRank {
    /// There are no other nodes.
    Alone,
    /// So many nodes come before it.
    Behind(u32),
}

/// How many of `nodes` come before `own` when a secret of `epoch` is to be made: rendezvous
/// hashing, so that all nodes agree which is first, and each is in turn.
pub fn rank(epoch: u64, own: NodeId, nodes: impl Iterator<Item = NodeId>) -> u32 {
    let score = |node: NodeId| (stable_hash(epoch, &node.0.to_be_bytes()), node);
    nodes.filter(|node| score(*node) > score(own)).count() as u32
}

/// Result of merging a peer's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// It is kept.
    New,
    /// It was known, or is over, or there are too many of its epoch.
    Nothing,
    /// Of a later epoch than the next: no honest clock is there.
    TooEarly,
}

/// The secrets that a node knows. Times are milliseconds since 1970.
#[derive(Debug)]
pub struct Rotation {
    span_ms: u64,
    known: BTreeMap<u64, BTreeMap<[u8; 16], KnownSecret>>,
    sealing: Option<Sealing>,
    /// Since when there is no secret of the present epoch.
    missing_since: Option<u64>,
    /// Since when there is one.
    present_since: Option<u64>,
}

#[derive(Debug)]
struct KnownSecret {
    secret: TicketSecret,
    since: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sealing {
    epoch: u64,
    id: [u8; 16],
    since: u64,
}

impl Rotation {
    /// Begins with the secrets that were `left` in use before a restart; epochs last `span`,
    /// usually [`TICKET_LIFETIME`].
    pub fn new(unix_ms: u64, span: Duration, left: &TicketSet) -> Rotation {
        let span_ms = (span.as_millis() as u64).max(1);
        let known = BTreeMap::new();
        let mut rotation =
            Rotation { span_ms, known, sealing: None, missing_since: None, present_since: None };
        for secret in &left.secrets {
            rotation.keep(unix_ms, left.since_ms, secret.clone());
        }
        let sealing = left.secrets.iter().find(|secret| Some(secret.id) == left.sealing);
        rotation.sealing = sealing.map(|secret| Sealing {
            epoch: secret.epoch,
            id: secret.id,
            since: left.since_ms,
        });
        rotation
    }

    /// The epoch at this time.
    pub fn epoch(&self, unix_ms: u64) -> u64 {
        unix_ms / self.span_ms
    }

    /// The epochs whose secrets are kept in `epoch`: the one before, itself, and the next.
    pub fn window(epoch: u64) -> std::ops::RangeInclusive<u64> {
        epoch.saturating_sub(1)..=epoch.saturating_add(1)
    }

    /// Merges a secret of a peer.
    pub fn merge(&mut self, unix_ms: u64, secret: TicketSecret) -> MergeResult {
        if secret.epoch > self.epoch(unix_ms).saturating_add(1) {
            return MergeResult::TooEarly;
        }
        if self.keep(unix_ms, unix_ms, secret) { MergeResult::New } else { MergeResult::Nothing }
    }

    fn keep(&mut self, unix_ms: u64, since: u64, secret: TicketSecret) -> bool {
        if !Self::window(self.epoch(unix_ms)).contains(&secret.epoch) {
            return false;
        }
        let all = self.known.entry(secret.epoch).or_default();
        if all.contains_key(&secret.id) {
            return false;
        }
        let id = secret.id;
        all.insert(id, KnownSecret { secret, since });
        if all.len() > MOST_PER_EPOCH {
            all.pop_last();
        }
        all.contains_key(&id)
    }

    /// Forgets what is over and chooses what seals; returns the epoch whose secret this node should
    /// make now, if any. `rank` is this node's place in the order for an epoch.
    pub fn advance(&mut self, unix_ms: u64, rank: impl Fn(u64) -> MakerRank) -> Option<u64> {
        let epoch = self.epoch(unix_ms);
        self.known.retain(|of, _| Self::window(epoch).contains(of));
        self.choose(unix_ms, epoch);
        let ms = |time: Duration| time.as_millis() as u64;
        if !self.has(epoch) {
            self.present_since = None;
            let since = *self.missing_since.get_or_insert(unix_ms);
            let patience = match rank(epoch) {
                MakerRank::Alone => 0,
                MakerRank::Behind(before) => ms(PATIENCE + STAGGER * before.min(MOST_WAITED)),
            };
            return (unix_ms.saturating_sub(since) >= patience).then_some(epoch);
        }
        self.missing_since = None;
        let since = *self.present_since.get_or_insert(unix_ms);
        if self.has(epoch + 1) {
            return None;
        }
        // A node that has just come may not have received yet the one that there is.
        let half = epoch.saturating_mul(self.span_ms).saturating_add(self.span_ms / 2);
        let from = half.max(since.saturating_add(ms(SETTLE)));
        let wait = match rank(epoch + 1) {
            MakerRank::Alone => 0,
            MakerRank::Behind(before) => {
                self.span_ms / u64::from(PARTS) * u64::from(before.min(MOST_WAITED))
            }
        };
        (unix_ms >= from.saturating_add(wait)).then_some(epoch + 1)
    }

    /// Chooses the secret that seals: of the present epoch the smallest that is settled. One that
    /// is not settled seals only for want of a better one: the one in use, or at a start. Without
    /// any of this epoch the one in use goes on as long as it is known.
    fn choose(&mut self, unix_ms: u64, epoch: u64) {
        let settle = SETTLE.as_millis() as u64;
        let in_use = self.sealing;
        let all = self.known.get(&epoch).filter(|all| !all.is_empty());
        let chosen = match all {
            Some(all) => {
                let settled = |known: &&KnownSecret| unix_ms.saturating_sub(known.since) >= settle;
                let settled = all.values().find(settled).map(|known| known.secret.id);
                let kept = in_use.map(|sealing| sealing.id).filter(|id| all.contains_key(id));
                let id = settled.or(kept).or_else(|| all.keys().next().copied());
                id.map(|id| (epoch, id))
            }
            None => in_use.map(|sealing| (sealing.epoch, sealing.id)).filter(|(epoch, id)| {
                self.known.get(epoch).is_some_and(|all| all.contains_key(id))
            }),
        };
        self.sealing = chosen.map(|(epoch, id)| match in_use {
            Some(sealing) if sealing.id == id => sealing,
            _ => Sealing { epoch, id, since: unix_ms },
        });
    }

    fn has(&self, epoch: u64) -> bool {
        self.known.get(&epoch).is_some_and(|all| !all.is_empty())
    }

    /// All secrets in use.
    pub fn set(&self, shared: bool) -> TicketSet {
        let secrets = self.known.values().flat_map(|all| all.values());
        TicketSet {
            secrets: secrets.map(|known| known.secret.clone()).collect(),
            sealing: self.sealing.map(|sealing| sealing.id),
            since_ms: self.sealing.map_or(0, |sealing| sealing.since),
            shared,
        }
    }

    /// Secrets of an epoch.
    pub fn of(&self, epoch: u64) -> impl Iterator<Item = &TicketSecret> {
        self.known.get(&epoch).into_iter().flat_map(|all| all.values()).map(|known| &known.secret)
    }

    /// Digest of an epoch's secrets, the same in any order; 0: there are none.
    pub fn digest(&self, epoch: u64) -> u64 {
        let hashes = self.of(epoch).map(|secret| stable_hash(epoch, &secret.id));
        hashes.fold(0, u64::wrapping_add)
    }
}

/// The secrets of a node without a cluster, which no other node receives.
pub struct LocalRotation {
    rotation: Rotation,
    random: RandomSource,
}

impl LocalRotation {
    /// Begins with the secrets that were `left` in use before a restart.
    pub fn new(unix_ms: u64, left: &TicketSet, random: RandomSource) -> LocalRotation {
        LocalRotation { rotation: Rotation::new(unix_ms, TICKET_LIFETIME, left), random }
    }

    /// The secrets in use now; to be called every few seconds.
    pub fn advance(&mut self, unix_ms: u64) -> TicketSet {
        while let Some(epoch) = self.rotation.advance(unix_ms, |_| MakerRank::Alone) {
            let Some(secret) = generate(&self.random, epoch) else { break };
            self.rotation.merge(unix_ms, secret);
        }
        self.rotation.set(false)
    }
}

/// A new secret, if there is randomness for it.
pub(super) fn generate(random: &RandomSource, epoch: u64) -> Option<TicketSecret> {
    let mut secret = [0; 32];
    random(&mut secret).then(|| TicketSecret::new(epoch, secret))
}

#[cfg(test)]
mod tests;
