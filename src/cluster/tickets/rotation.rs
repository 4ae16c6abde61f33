//! Rotation of session ticket secrets: when a new secret is generated, which node generates it, and
//! which secret encrypts.
//!
//! ```text
//!   epoch 7                              epoch 8                              epoch 9
//!   |-------------- half ---------------|-------------- half ---------------|------
//!   7's secret seals                     8's seals, 7's opens                 7's is forgotten
//!                  8's is made and sent                 9's is made and sent
//! ```
//!
//! Epochs follow the wall clock. The next epoch's secret is generated half an epoch ahead, so all
//! nodes have it before any node uses it, even with minutes of clock skew. The members are ranked
//! in an order that changes every epoch, and the first generates the secret. Each lower rank waits
//! longer before generating it instead. If two secrets are generated anyway, all nodes encrypt with
//! the secret that has the smaller ID, and decrypt with both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::NodeId;
use crate::base::id::stable_hash;
use crate::net::tls::{TICKET_LIFETIME, TicketSecret, TicketSet};

/// Maximum secrets per epoch. The secrets with the smallest IDs are kept, so all nodes keep the
/// same set.
pub const MOST_PER_EPOCH: usize = 32;
/// Delay before a secret received during its own epoch is used for encryption, so that the other
/// nodes receive it first.
pub const SETTLE: Duration = Duration::from_secs(10);
/// How long a node without a current secret waits for the cluster's before generating its own.
const PATIENCE: Duration = Duration::from_secs(3);
/// Additional wait per rank before a missing secret is generated.
const STAGGER: Duration = Duration::from_secs(2);
/// Maximum rank that adds to the wait.
const MOST_WAITED: u32 = 20;
/// Each rank waits an additional `1 / PARTS` of an epoch before generating the next epoch's secret.
/// This is five minutes, which exceeds the expected clock skew.
const PARTS: u32 = 72;

/// Fills a slice with secure random bytes. Returns `false` if none are currently available.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) -> bool + Send + Sync>;

/// Returns the system's random source.
pub fn system_random() -> RandomSource {
    Arc::new(|bytes| aws_lc_rs::rand::fill(bytes).is_ok())
}

/// This node's rank among the nodes that could generate a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MakerRank {
    /// There are no other nodes.
    Alone,
    /// The number of nodes ranked ahead of this node.
    Behind(u32),
}

/// Returns how many of `nodes` rank ahead of `own` for generating the secret of `epoch`. Rendezvous
/// hashing gives all nodes the same order, and varies it between epochs.
pub fn rank(epoch: u64, own: NodeId, nodes: impl Iterator<Item = NodeId>) -> u32 {
    let score = |node: NodeId| (stable_hash(epoch, &node.0.to_be_bytes()), node);
    nodes.filter(|node| score(*node) > score(own)).count() as u32
}

/// Result of merging a peer's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// The secret was stored.
    New,
    /// The secret is already known or expired, or its epoch has too many secrets.
    Nothing,
    /// The secret is for an epoch after the next one, which no correct clock would produce.
    TooEarly,
}

/// The secrets that a node knows. Times are milliseconds since 1970.
#[derive(Debug)]
pub struct Rotation {
    span_ms: u64,
    known: BTreeMap<u64, BTreeMap<[u8; 16], KnownSecret>>,
    sealing: Option<Sealing>,
    /// When the current epoch's secret was first found to be missing.
    missing_since: Option<u64>,
    /// When the current epoch's secret was first found to be present.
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
    /// Starts with the secrets that were `left` in use before a restart. `span` is the epoch
    /// length, usually [`TICKET_LIFETIME`].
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

    /// Returns the epochs whose secrets are kept during `epoch`: the previous, current and next.
    pub fn window(epoch: u64) -> std::ops::RangeInclusive<u64> {
        epoch.saturating_sub(1)..=epoch.saturating_add(1)
    }

    /// Merges a secret from a peer.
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

    /// Removes expired secrets and selects the encryption secret. Returns the epoch for which this
    /// node should generate a secret now, if any. `rank` gives this node's rank for an epoch.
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
        // A node that has just joined may not have received the existing secret yet.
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

    /// Selects the encryption secret: the settled secret of the current epoch with the smallest ID.
    /// If none has settled, it prefers the epoch's secret already in use, and then the smallest ID.
    /// If the epoch has no secret, the secret in use remains selected for as long as it is kept.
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

    /// Returns an order-independent digest of an epoch's secrets, or 0 if there are none.
    pub fn digest(&self, epoch: u64) -> u64 {
        let hashes = self.of(epoch).map(|secret| stable_hash(epoch, &secret.id));
        hashes.fold(0, u64::wrapping_add)
    }
}

/// Secret rotation for a standalone node, which shares its secrets with no other node.
pub struct LocalRotation {
    rotation: Rotation,
    random: RandomSource,
}

impl LocalRotation {
    /// Starts with the secrets that were `left` in use before a restart.
    pub fn new(unix_ms: u64, left: &TicketSet, random: RandomSource) -> LocalRotation {
        LocalRotation { rotation: Rotation::new(unix_ms, TICKET_LIFETIME, left), random }
    }

    /// Returns the secrets now in use. Call this every few seconds.
    pub fn advance(&mut self, unix_ms: u64) -> TicketSet {
        while let Some(epoch) = self.rotation.advance(unix_ms, |_| MakerRank::Alone) {
            let Some(secret) = generate(&self.random, epoch) else { break };
            self.rotation.merge(unix_ms, secret);
        }
        self.rotation.set(false)
    }
}

/// Generates a secret. Returns `None` if the random source fails.
pub(super) fn generate(random: &RandomSource, epoch: u64) -> Option<TicketSecret> {
    let mut secret = [0; 32];
    random(&mut secret).then(|| TicketSecret::new(epoch, secret))
}

#[cfg(test)]
mod tests;
