//! Rotation of session ticket secrets: when a new secret is generated, which node generates it, and
//! which secret encrypts.
//!
//! ```text
//!   epoch 7                              epoch 8                              epoch 9
//!   |-------------- half ---------------|-------------- half ---------------|------
//!   secret 7 encrypts                    8 encrypts, 7 decrypts               7 is removed
//!                  8 is generated and sent              9 is generated and sent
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

use tidegate_base::common::NodeId;
use tidegate_base::common::id::stable_hash;
use tidegate_net::tls::{TICKET_LIFETIME, TicketSecret, TicketSet};

/// Maximum secrets per epoch. The secrets with the smallest IDs are kept, so all nodes keep the
/// same set.
pub const MAX_SECRETS_PER_EPOCH: usize = 32;
/// Delay before a secret received during its own epoch is used for encryption, so that the other
/// nodes receive it first.
pub const PROPAGATION_DELAY: Duration = Duration::from_secs(10);
/// How long a node without a current secret waits for the cluster's before generating its own.
const MISSING_SECRET_TIMEOUT: Duration = Duration::from_secs(3);
/// Additional wait per rank before a missing secret is generated.
const DELAY_PER_RANK: Duration = Duration::from_secs(2);
/// Maximum rank that adds to the wait.
const MAX_DELAY_RANK: u32 = 20;
/// Each rank waits an additional `1 / RANK_DELAY_DIVISOR` of an epoch before generating the next
/// epoch's secret. This is five minutes, which exceeds the expected clock skew.
const RANK_DELAY_DIVISOR: u32 = 72;

/// Fills a slice with secure random bytes. Returns `false` if none are currently available.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) -> bool + Send + Sync>;

/// Returns the system's random source.
pub fn system_random() -> RandomSource {
    Arc::new(|bytes| aws_lc_rs::rand::fill(bytes).is_ok())
}

/// This node's rank among the nodes that could generate a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GeneratorRank {
    /// There are no other nodes.
    Alone,
    /// The number of nodes ranked ahead of this node.
    Behind(u32),
}

/// Returns how many of `nodes` rank ahead of `local` for generating the secret of `epoch`. Rendezvous
/// hashing gives all nodes the same order, and varies it between epochs.
pub fn rank(epoch: u64, local: NodeId, nodes: impl Iterator<Item = NodeId>) -> u32 {
    let score = |node: NodeId| (stable_hash(epoch, &node.0.to_be_bytes()), node);
    nodes.filter(|node| score(*node) > score(local)).count() as u32
}

/// Result of merging a peer's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeResult {
    /// The secret was stored.
    New,
    /// The secret is already known or expired, or its epoch has too many secrets.
    Ignored,
    /// The secret is for an epoch after the next one, which no correct clock would produce.
    TooEarly,
}

/// The secrets that a node knows. Times are in Unix milliseconds.
#[derive(Debug)]
pub struct Rotation {
    epoch_length_ms: u64,
    secrets: BTreeMap<u64, BTreeMap<[u8; 16], KnownSecret>>,
    active: Option<ActiveSecret>,
    /// When the current epoch's secret was first found to be missing.
    missing_since: Option<u64>,
    /// When the current epoch's secret was first found to be present.
    present_since: Option<u64>,
}

#[derive(Debug)]
struct KnownSecret {
    secret: TicketSecret,
    received_at: u64,
}

/// The secret that encrypts new tickets.
#[derive(Clone, Copy, Debug)]
struct ActiveSecret {
    epoch: u64,
    id: [u8; 16],
    since: u64,
}

impl Rotation {
    /// Starts with the `previous` secrets, which were in use before a restart. `epoch_length` is
    /// usually [`TICKET_LIFETIME`].
    pub fn new(unix_ms: u64, epoch_length: Duration, previous: &TicketSet) -> Rotation {
        let epoch_length_ms = (epoch_length.as_millis() as u64).max(1);
        let secrets = BTreeMap::new();
        let mut rotation = Rotation {
            epoch_length_ms,
            secrets,
            active: None,
            missing_since: None,
            present_since: None,
        };
        for secret in &previous.secrets {
            rotation.insert_secret(unix_ms, previous.since_ms, secret.clone());
        }
        let active = previous.secrets.iter().find(|secret| Some(secret.id) == previous.sealing);
        rotation.active = active.map(|secret| ActiveSecret {
            epoch: secret.epoch,
            id: secret.id,
            since: previous.since_ms,
        });
        rotation
    }

    /// Returns the epoch that contains `unix_ms`.
    pub fn epoch(&self, unix_ms: u64) -> u64 {
        unix_ms / self.epoch_length_ms
    }

    /// Returns the epochs whose secrets are kept during `epoch`: the previous, current and next.
    pub fn retained_epochs(epoch: u64) -> std::ops::RangeInclusive<u64> {
        epoch.saturating_sub(1)..=epoch.saturating_add(1)
    }

    /// Merges a secret from a peer.
    pub fn merge(&mut self, unix_ms: u64, secret: TicketSecret) -> MergeResult {
        if secret.epoch > self.epoch(unix_ms).saturating_add(1) {
            return MergeResult::TooEarly;
        }
        if self.insert_secret(unix_ms, unix_ms, secret) {
            MergeResult::New
        } else {
            MergeResult::Ignored
        }
    }

    /// Stores a secret, and returns whether it is new and was kept.
    fn insert_secret(&mut self, unix_ms: u64, received_at: u64, secret: TicketSecret) -> bool {
        if !Self::retained_epochs(self.epoch(unix_ms)).contains(&secret.epoch) {
            return false;
        }
        let epoch_secrets = self.secrets.entry(secret.epoch).or_default();
        if epoch_secrets.contains_key(&secret.id) {
            return false;
        }
        let id = secret.id;
        epoch_secrets.insert(id, KnownSecret { secret, received_at });
        if epoch_secrets.len() > MAX_SECRETS_PER_EPOCH {
            epoch_secrets.pop_last();
        }
        epoch_secrets.contains_key(&id)
    }

    /// Removes expired secrets and selects the encryption secret. Returns the epoch for which this
    /// node should generate a secret now, if any. `rank` gives this node's rank for an epoch.
    pub fn advance(&mut self, unix_ms: u64, rank: impl Fn(u64) -> GeneratorRank) -> Option<u64> {
        let epoch = self.epoch(unix_ms);
        self.secrets.retain(|secret_epoch, _| Self::retained_epochs(epoch).contains(secret_epoch));
        self.select_active(unix_ms, epoch);
        let ms = |time: Duration| time.as_millis() as u64;
        // Each rank waits longer, so that normally only one node generates the missing secret.
        if !self.has_secret(epoch) {
            self.present_since = None;
            let since = *self.missing_since.get_or_insert(unix_ms);
            let timeout_ms = match rank(epoch) {
                GeneratorRank::Alone => 0,
                GeneratorRank::Behind(nodes_ahead) => {
                    ms(MISSING_SECRET_TIMEOUT + DELAY_PER_RANK * nodes_ahead.min(MAX_DELAY_RANK))
                }
            };
            return (unix_ms.saturating_sub(since) >= timeout_ms).then_some(epoch);
        }
        self.missing_since = None;
        let since = *self.present_since.get_or_insert(unix_ms);
        if self.has_secret(epoch + 1) {
            return None;
        }
        // A node that has just joined may not have received the existing secret yet.
        let midpoint =
            epoch.saturating_mul(self.epoch_length_ms).saturating_add(self.epoch_length_ms / 2);
        let earliest = midpoint.max(since.saturating_add(ms(PROPAGATION_DELAY)));
        let wait = match rank(epoch + 1) {
            GeneratorRank::Alone => 0,
            GeneratorRank::Behind(nodes_ahead) => {
                self.epoch_length_ms / u64::from(RANK_DELAY_DIVISOR)
                    * u64::from(nodes_ahead.min(MAX_DELAY_RANK))
            }
        };
        (unix_ms >= earliest.saturating_add(wait)).then_some(epoch + 1)
    }

    /// Selects the encryption secret: the current epoch's secret with the smallest ID that has had
    /// time to propagate. Failing that, it prefers the epoch's secret already in use, and then the
    /// smallest ID. If the epoch has no secret, the secret in use stays selected while it is kept.
    fn select_active(&mut self, unix_ms: u64, epoch: u64) {
        let Some(secrets) = self.secrets.get(&epoch).filter(|secrets| !secrets.is_empty()) else {
            if let Some(active) = self.active
                && !self
                    .secrets
                    .get(&active.epoch)
                    .is_some_and(|kept| kept.contains_key(&active.id))
            {
                self.active = None;
            }
            return;
        };
        let propagation_ms = PROPAGATION_DELAY.as_millis() as u64;
        let propagated = secrets
            .values()
            .find(|entry| unix_ms.saturating_sub(entry.received_at) >= propagation_ms);
        let active_id = self.active.map(|active| active.id);
        let chosen_id = match propagated {
            Some(entry) => Some(entry.secret.id),
            None if active_id.is_some_and(|id| secrets.contains_key(&id)) => active_id,
            None => secrets.keys().next().copied(),
        };
        if chosen_id != active_id {
            self.active = chosen_id.map(|id| ActiveSecret { epoch, id, since: unix_ms });
        }
    }

    fn has_secret(&self, epoch: u64) -> bool {
        self.secrets.get(&epoch).is_some_and(|epoch_secrets| !epoch_secrets.is_empty())
    }

    /// Returns all known secrets, and the ID of the one that encrypts new tickets. `shared` is
    /// whether the secrets are shared with other nodes.
    pub fn ticket_set(&self, shared: bool) -> TicketSet {
        let secrets = self.secrets.values().flat_map(|epoch_secrets| epoch_secrets.values());
        TicketSet {
            secrets: secrets.map(|entry| entry.secret.clone()).collect(),
            sealing: self.active.map(|active| active.id),
            since_ms: self.active.map_or(0, |active| active.since),
            shared,
        }
    }

    /// Secrets of an epoch.
    pub fn secrets_of(&self, epoch: u64) -> impl Iterator<Item = &TicketSecret> {
        self.secrets
            .get(&epoch)
            .into_iter()
            .flat_map(|epoch_secrets| epoch_secrets.values())
            .map(|entry| &entry.secret)
    }

    /// Returns an order-independent digest of an epoch's secrets, or 0 if there are none.
    pub fn digest(&self, epoch: u64) -> u64 {
        let hashes = self.secrets_of(epoch).map(|secret| stable_hash(epoch, &secret.id));
        hashes.fold(0, u64::wrapping_add)
    }
}

/// Secret rotation for a standalone node, which shares its secrets with no other node.
pub struct LocalRotation {
    rotation: Rotation,
    random: RandomSource,
}

impl LocalRotation {
    /// Starts with the `previous` secrets, which were in use before a restart.
    pub fn new(unix_ms: u64, previous: &TicketSet, random: RandomSource) -> LocalRotation {
        LocalRotation { rotation: Rotation::new(unix_ms, TICKET_LIFETIME, previous), random }
    }

    /// Returns the secrets now in use. Call this every few seconds.
    pub fn advance(&mut self, unix_ms: u64) -> TicketSet {
        while let Some(epoch) = self.rotation.advance(unix_ms, |_| GeneratorRank::Alone) {
            let Some(secret) = generate(&self.random, epoch) else { break };
            self.rotation.merge(unix_ms, secret);
        }
        self.rotation.ticket_set(false)
    }
}

/// Generates a secret. Returns `None` if the random source fails.
pub(super) fn generate(random: &RandomSource, epoch: u64) -> Option<TicketSecret> {
    let mut secret = [0; 32];
    random(&mut secret).then(|| TicketSecret::new(epoch, secret))
}

#[cfg(test)]
mod tests;
