//! The interface between a node's limiters and its cluster: reports out, levels in. Narrow on
//! purpose: which node keeps the level of a key, and how it is reached, is the cluster's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::limiter::meter::Meter;
use super::plan::Algorithm;
use crate::base::{KeyHash, LimitId};

/// What this node has admitted for a key. Reports merge by the largest `total`: losing, doubling
/// or reordering them is harmless.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UsageReport {
    /// The limit.
    pub limit: LimitId,
    /// The key.
    pub key: KeyHash,
    /// Tokens, cumulative, only grows while the process lives.
    pub total: u64,
    /// The part of `total` since the node began to track the key (again); stops at its maximum.
    pub tenure: u32,
    /// How many of the tokens still matter to a node that learns of the key for the first time, or
    /// after a silence; the others have long been refilled.
    pub recent: u32,
    /// The level as this node has it; `None` until the key's owner has answered once.
    pub level: Option<f32>,
}

/// The answer of a key's owner.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LevelUpdate {
    /// Tokens left over the whole cluster; below zero when more was admitted than there was.
    pub level: f32,
    /// The low bits of the newest `total` of this node's that is in `level`.
    pub acked: u32,
    /// Tokens per second that the other nodes take at present.
    pub remote: f32,
}

/// How many nodes share the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSize {
    /// Alive nodes, this one included.
    pub alive: usize,
    /// Nodes that are or should be there: those alive, those that failed and did not leave.
    pub known: usize,
}

impl ClusterSize {
    /// A node that never had a peer.
    pub const ALONE: ClusterSize = ClusterSize { alive: 1, known: 1 };

    /// No peer is alive, though there should be some.
    pub fn isolated(self) -> bool {
        self.alive <= 1 && self.known > 1
    }
}

/// Reports out: what this node admitted.
pub trait UsageSource: Send + Sync {
    /// Moves to `out` up to `most` reports that are urgent (a threshold of the limit was passed),
    /// or, when `all` is set, all that changed since they were last sent.
    fn drain(&self, now: Instant, all: bool, most: usize, out: &mut Vec<UsageReport>);

    /// The report of one key as it is now, when the key is tracked.
    fn report(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport>;

    /// Has `wake` called when a threshold is passed, once between two drains: on a worker's thread,
    /// so it must be quick. Without it, thresholds are noticed by the next drain.
    fn on_urgent(&self, _wake: Box<dyn Fn() + Send + Sync>) {}

    /// Moves the outcomes of requests under exact limits to `out`, oldest first.
    #[doc(hidden)]
    fn take_outcomes(&self, _out: &mut Vec<TokenOutcome>) {}

    /// A number that changes whenever any limit admits a request.
    #[doc(hidden)]
    fn admissions(&self) -> u64 {
        0
    }

    /// Passes the local buckets of all limits, of either scope, to `save` in batches.
    #[doc(hidden)]
    fn save_buckets(&self, _now: Instant, _save: &mut dyn FnMut(SavedBuckets)) {}
}

/// Levels in: what the cluster as a whole has left.
pub trait LevelSink: Send + Sync {
    /// The owner of a key has sent its level.
    fn apply_level(&self, now: Instant, limit: LimitId, key: KeyHash, update: LevelUpdate);

    /// The owner of a key has sent word that it runs low: from now on this node reports what it
    /// takes of it, however little. A key that was not tracked here is tracked from now on, at
    /// `level`.
    fn apply_low_level(&self, now: Instant, limit: LimitId, key: KeyHash, level: f32);

    /// The owner of a key has not answered for `during` more: what the other nodes take meanwhile,
    /// as far as it is known, is taken from the bucket.
    fn apply_owner_silence(&self, now: Instant, limit: LimitId, key: KeyHash, during: Duration);

    /// How many nodes share the limits from now on.
    fn set_cluster_size(&self, now: Instant, size: ClusterSize);

    /// How `limit` counts, its meter by ticks since `start`; `None` for a limit that this node does
    /// not have.
    fn limit_spec(&self, limit: LimitId, start: Instant) -> Option<LimitSpec>;

    /// Sets whether any peer is running. Unlike the cluster size, this includes peers that are leaving.
    #[doc(hidden)]
    fn set_has_peers(&self, _has_peers: bool) {}

    /// The limits with cluster scope. The pointer changes whenever the limits are replaced.
    #[doc(hidden)]
    fn catalog(&self) -> Option<Arc<LimitCatalog>> {
        None
    }

    /// Restores saved buckets. If no limits are loaded yet, they are restored at the first load.
    #[doc(hidden)]
    fn restore_buckets(&self, _saved: SavedBuckets) {}
}

/// How a request under an exact limit ended.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TokenOutcome {
    /// What happened to the token.
    pub token: TokenUse,
    /// The key's usage on this node, including this request if it was admitted.
    pub report: UsageReport,
}

/// What happened to a token of an exact limit.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenUse {
    /// The request was admitted with a reserved token.
    Taken,
    /// The request did not use its reserved token.
    Released,
    /// The request was admitted from the local table, because no owner responded.
    Unreserved,
}

/// The IDs of a node's limits with cluster scope.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitCatalog {
    /// Each limit's ID, and the ID by which older nodes know that limit.
    pub positional: BTreeMap<LimitId, LimitId>,
    /// Positional and previous IDs, and the current ID that each stands for.
    pub aliases: BTreeMap<LimitId, LimitId>,
}

/// Buckets from the local table of one limit.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq)]
pub struct SavedBuckets {
    /// The limit.
    pub limit: LimitId,
    /// The limit's algorithm when the buckets were saved.
    pub algorithm: Algorithm,
    /// The time that the other fields refer to.
    pub at: Instant,
    /// Time left in the fixed window. Zero for a token bucket.
    pub window_left: Duration,
    /// Tokens used by each key.
    pub used: Vec<(KeyHash, f32)>,
}

/// How a limit counts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LimitSpec {
    /// As configured.
    pub algorithm: Algorithm,
    /// As it counts at present: slower, perhaps, while members are lost.
    pub meter: Meter,
    /// Most keys that are tracked.
    pub keys: usize,
}

/// The cluster of a node without one: takes no reports and answers no requests.
#[derive(Clone, Copy, Debug)]
pub struct NoCluster;

impl UsageSource for NoCluster {
    fn drain(&self, _: Instant, _: bool, _: usize, _: &mut Vec<UsageReport>) {}

    fn report(&self, _: Instant, _: LimitId, _: KeyHash) -> Option<UsageReport> {
        None
    }
}

impl LevelSink for NoCluster {
    fn apply_level(&self, _: Instant, _: LimitId, _: KeyHash, _: LevelUpdate) {}

    fn apply_low_level(&self, _: Instant, _: LimitId, _: KeyHash, _: f32) {}

    fn apply_owner_silence(&self, _: Instant, _: LimitId, _: KeyHash, _: Duration) {}

    fn set_cluster_size(&self, _: Instant, _: ClusterSize) {}

    fn limit_spec(&self, _: LimitId, _: Instant) -> Option<LimitSpec> {
        None
    }
}
