//! The interface between a node's limiters and its cluster: limiters send reports and receive
//! levels. Owner selection and transport are deliberately left to the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use super::limiter::meter::Meter;
use super::plan::{Algorithm, Quota};
pub use super::usage_ids::LimitIdentity;
use super::usage_ids::UsageIds;
use super::{LeaseAck, LeaseGrant, LeaseSizes};
use tidegate_base::common::{KeyHash, LimitId};
#[doc(inline)]
pub use tidegate_base::pacing::UsageReport;

/// A level sent by a key's owner.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LevelUpdate {
    /// Tokens left across the cluster. Negative after over-admission.
    pub level: f32,
    /// The low bits of this node's latest `total` that `level` includes.
    pub acked: u32,
    /// Other nodes' current usage, in tokens per second.
    pub remote: f32,
}

/// How many nodes share the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterSize {
    /// Live nodes, including this one.
    pub alive: usize,
    /// Live nodes, plus nodes that failed without leaving.
    pub known: usize,
    /// The live nodes from which this node is cut off, but which it has not declared failed yet.
    pub unreachable: usize,
}

impl ClusterSize {
    /// A node that never had a peer.
    pub const ALONE: ClusterSize = ClusterSize::new(1, 1);

    /// The size of a cluster in which all `alive` nodes are reachable.
    pub const fn new(alive: usize, known: usize) -> Self {
        ClusterSize { alive, known, unreachable: 0 }
    }

    /// The number of nodes on this side of a partition, including this one.
    pub fn reachable(self) -> usize {
        self.alive.saturating_sub(self.unreachable).max(1)
    }

    /// Whether the node has known peers, but reaches none of them.
    pub fn isolated(self) -> bool {
        self.reachable() == 1 && self.known > 1
    }
}

/// The usage of a key according to a node's local table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SeenUsage {
    /// The tokens used across the cluster: the last level that the node has received, and its own
    /// admissions since then.
    pub used: f64,
    /// The low bits of the node's cumulative admissions.
    pub total: u32,
    /// The last admissions in `total` that the node's share of the rate has not refilled.
    pub recent: u32,
    /// The last admissions in `total` that no level from an owner has included.
    pub unacked: u32,
}

/// Supplies this node's usage reports to the cluster.
pub trait UsageSource: Send + Sync {
    /// Moves up to `max` urgent reports to `out`. A report is urgent once its key has passed a
    /// usage threshold. With `include_all`, every report that changed since it was last sent
    /// qualifies.
    fn drain(&self, now: Instant, include_all: bool, max: usize, out: &mut Vec<UsageReport>);

    /// The current report of one key, or `None` if the key is not tracked.
    fn report(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport>;

    /// Registers `wake`, which is called when a threshold is passed, at most once between drains.
    /// It is also called when an exact limit has an outcome to report. It runs on a worker thread,
    /// so it must be quick. Without it, the next drain notices passed thresholds.
    fn on_urgent(&self, _wake: Box<dyn Fn() + Send + Sync>) {}

    /// Registers `waker` for the outcomes of exact limits, in place of the callback of
    /// [`UsageSource::on_urgent`]. The worker that queues an outcome wakes it, unless
    /// [`UsageSource::defer_outcomes`] permits a delay.
    fn on_outcome(&self, _waker: Waker) {}

    /// Moves the outcomes of requests under exact limits to `out`, oldest first. Each outcome
    /// reports whether a token that the key's owner node reserved was used.
    fn take_outcomes(&self, _out: &mut Vec<TokenOutcome>) {}

    /// Promises to take the outcomes by the returned time, which is `until` unless a report is due
    /// earlier. Tokens from a lease then wake the caller only if they cannot wait that long.
    fn defer_outcomes(&self, until: Instant) -> Instant {
        until
    }

    /// The report that renews the lease of a key, unless the lease is unspent or was just reported.
    fn lease_report(&self, _now: Instant, _limit: LimitId, _key: KeyHash) -> Option<UsageReport> {
        None
    }

    /// A number that changes whenever any limit admits a request.
    fn admissions(&self) -> u64 {
        0
    }

    /// Passes the local buckets of all limits, of either scope, to `save` in batches.
    fn save_buckets(&self, _now: Instant, _save: &mut dyn FnMut(SavedBuckets)) {}
}

/// Receives cluster-wide levels from the owners of keys.
pub trait LevelSink: Send + Sync {
    /// Applies the cluster-wide number of tokens left for `key`, as sent by the node that owns it.
    fn apply_level(&self, now: Instant, limit: LimitId, key: KeyHash, update: LevelUpdate);

    /// Applies the owner's warning that a key runs low. This node then reports even small usage of
    /// the key. An untracked key is inserted at `level`.
    fn apply_low_level(&self, now: Instant, limit: LimitId, key: KeyHash, level: f32);

    /// Deducts other nodes' estimated usage from the bucket, because the key's owner has been
    /// silent for a further `duration`.
    fn apply_owner_silence(&self, now: Instant, limit: LimitId, key: KeyHash, duration: Duration);

    /// Sets the number of nodes that share the limits.
    fn set_cluster_size(&self, now: Instant, size: ClusterSize);

    /// The spec of `limit`, with ticks counted from `start`. `None` if this node lacks the limit.
    fn limit_spec(&self, limit: LimitId, start: Instant) -> Option<LimitSpec>;

    /// The sizes of the leases of `limit`, or `None` if it uses no leases on this node.
    fn lease_sizes(&self, _limit: LimitId) -> Option<LeaseSizes> {
        None
    }

    /// Lets the workers use the leases of slow limits, or extends that permission.
    fn open_leases(&self, _grant: LeaseGrant) {}

    /// Ends that permission. When this returns, the outcomes of all leased tokens are queued.
    fn close_leases(&self) {}

    /// Like [`LevelSink::close_leases`] for one key, until `ttl_secs` have passed or its owner has
    /// renewed the lease.
    fn recall_lease(&self, _now: Instant, _key: (LimitId, KeyHash), _ttl_secs: u32) {}

    /// Applies an owner's response to a report of a slow limit.
    fn acknowledge_lease(&self, _now: Instant, _key: (LimitId, KeyHash), _ack: LeaseAck) {}

    /// Resizes the lease of a key for the level that its owner has announced. Returns the report
    /// that confirms this, unless the owner needs none.
    fn apply_announcement(
        &self,
        _now: Instant,
        _limit: LimitId,
        _key: KeyHash,
        _level: f32,
    ) -> Option<UsageReport> {
        None
    }

    /// Replaces the cached level of a key, if this node's cumulative admissions are still `total`.
    fn correct_level(&self, _now: Instant, _key: (LimitId, KeyHash), _level: f64, _total: u32) {}

    /// Sets whether any peer is running. Unlike the cluster size, this includes peers that are
    /// leaving.
    fn set_has_peers(&self, _has_peers: bool) {}

    /// The limits with cluster scope. The pointer changes whenever the limits are replaced.
    fn catalog(&self) -> Option<Arc<LimitCatalog>> {
        None
    }

    /// Restores saved buckets. If no limits are loaded yet, they are restored at the first load.
    fn restore_buckets(&self, _saved: SavedBuckets) {}

    /// The IDs of the tiers of all plans.
    fn plan_ids(&self) -> Vec<LimitId> {
        Vec::new()
    }

    /// Receives the [`LevelSink::plan_ids`] of the previous process, before its buckets.
    fn restore_plan_ids(&self, _saved: Vec<LimitId>) {}

    /// The identities of the HTTP limits, which are saved together with their usage.
    fn identities(&self) -> Vec<LimitIdentity> {
        Vec::new()
    }

    /// The salt and the list IDs, which are saved together with the usage. The salt's weight is current.
    fn weighed_usage_ids(&self) -> Option<UsageIds> {
        None
    }

    /// Sets the limits of the previous process, which this process continues as a reload would.
    /// Call it before [`LevelSink::restore_buckets`].
    fn restore_identities(&self, _saved: Vec<LimitIdentity>) {}

    /// Refills the local buckets of `key` in `limit` and its tiers, of either scope. Returns their
    /// longest period, or zero if this node lacks the limit.
    fn reset_key(&self, _now: Instant, _limit: LimitId, _key: KeyHash) -> Duration {
        Duration::ZERO
    }

    /// Raises the usage of `key` in the local table to the `used` tokens that its owner has counted.
    fn raise_usage(&self, _now: Instant, _limit: LimitId, _key: KeyHash, _used: f64) {}

    /// The usage of a key in the local table, or `None` if the key is not tracked.
    fn seen_usage(&self, _now: Instant, _key: (LimitId, KeyHash)) -> Option<SeenUsage> {
        None
    }

    /// The keys that have usage in the local table of `limit`.
    fn seen_keys(&self, _now: Instant, _limit: LimitId) -> Vec<KeyHash> {
        Vec::new()
    }

    /// Aligns the fixed windows of all limits to the wall clock, which shows `unix_ms` at `now`.
    /// Usage is kept, unless its window has ended by that clock.
    fn align_windows(&self, _now: Instant, _unix_ms: u64) {}

    /// Reports that the owner table of `limit` has evicted keys with usage.
    fn report_full_table(&self, _now: Instant, _limit: LimitId) {}

    /// Takes the keys that each reload since the last call has moved to another limit.
    fn take_moved_keys(&self) -> Vec<MovedKeys> {
        Vec::new()
    }

    /// The tier of `limit` that counts `key`, if the key has an override.
    fn override_tier(&self, _limit: LimitId, _key: KeyHash) -> Option<LimitId> {
        None
    }

    /// Takes the sets of open transfers that were set since the last call, oldest first.
    fn take_open_transfers(&self) -> Vec<OpenTransfers> {
        Vec::new()
    }

    /// Takes the usage of the limits that have changed from node scope to cluster scope.
    fn take_node_usage(&self) -> Vec<NodeUsage> {
        Vec::new()
    }
}

/// The keys whose override one reload has changed, each with the limit that counts it now. Keys
/// that make the same move share one path.
pub type MovedKeys = BTreeMap<(KeyHash, LimitId), Arc<MovePath>>;

/// The source and the target of each [transfer](crate::usage_layout::UsageTransfer) whose edit some
/// node has yet to make.
pub type OpenTransfers = BTreeSet<(LimitId, LimitId)>;

/// The limits between which a key moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePath {
    /// The limit that counted the key before the reload, followed by the plans that also did.
    pub from: Vec<LimitId>,
    /// The limit that counts the key now.
    pub to: LimitId,
}

/// The admissions of one key that this node counted while their limit had node scope.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NodeUsage {
    /// The key.
    pub key: KeyHash,
    /// Identifies the period of node scope. The usage of different periods adds up.
    pub period: u64,
    /// A limit or tier that counts the key now.
    pub limit: LimitId,
    /// If set, the usage belongs to the tier of `limit` with this quota, which the key had earlier.
    pub former_quota: Option<Quota>,
    /// The admitted tokens.
    pub total: u32,
    /// The part of `total` that still counts in `limit`.
    pub used: f64,
}

/// How a request under an exact limit ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TokenOutcome {
    /// Whether and how the token was used.
    pub token: TokenUse,
    /// The number of tokens that the request needed.
    pub cost: u32,
    /// The key's usage on this node, including this request if it was admitted.
    pub report: UsageReport,
}

/// How a request used its token of an exact limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenUse {
    /// The request was admitted with a reserved token.
    Taken,
    /// The request was admitted from the lease of a slow limit.
    Leased {
        /// When to report the tokens.
        report_at: Instant,
        /// A response waits for the key's level, so the owner must get its report immediately.
        is_awaited: bool,
    },
    /// The request did not use its reserved token.
    Released,
    /// The request was admitted from the local table, because no owner responded. Metered costs
    /// are reported in the same way.
    Unreserved,
    /// A metered limit has admitted the request, which holds its tokens until it ends.
    HoldStarted {
        /// The key's owner had reserved the tokens.
        was_granted: bool,
    },
    /// The request no longer holds its tokens.
    HoldEnded,
    /// The request was admitted earlier, and returns its tokens because no backend has received it.
    Refunded,
}

impl TokenUse {
    /// Whether the tokens count as used.
    pub fn adds_usage(self) -> bool {
        matches!(self, TokenUse::Taken | TokenUse::Leased { .. } | TokenUse::Unreserved)
    }
}

/// The cost of a request that has ended in an old process after an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DelegatedCharge {
    /// The metered limit.
    pub limit: LimitId,
    /// The key.
    pub key: KeyHash,
    /// The name of the request's plan.
    pub plan: Option<String>,
    /// The tokens to add.
    pub cost: u32,
}

/// The IDs of a node's limits with cluster scope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitCatalog {
    /// All shared limits and their tiers.
    pub configured: BTreeSet<LimitId>,
    /// The IDs from before a reload or from the previous process, and the current ID of each.
    pub aliases: BTreeMap<LimitId, LimitId>,
    /// The limits that are not tiers.
    pub base_limits: BTreeSet<LimitId>,
    /// The ID of each override tier, and of the limit that it belongs to.
    pub parents: BTreeMap<LimitId, LimitId>,
    /// The metered limits and their tiers.
    pub metered: BTreeSet<LimitId>,
    /// The limits with `consistency: strict`, and their tiers.
    pub strict: BTreeSet<LimitId>,
    /// The limits that count failed logins. Nodes check logins against their local tables.
    pub login_limits: BTreeSet<LimitId>,
    /// For each limit with plans: its own ID, and the IDs of its plans' tiers.
    pub plans: BTreeMap<LimitId, Arc<[LimitId]>>,
    /// The limits with node scope. Owner tables can still have their usage with cluster scope.
    pub node_limits: BTreeSet<LimitId>,
    /// The burst of each slow limit or tier that has leases.
    pub slow_leases: BTreeMap<LimitId, u32>,
    /// A digest of those limits, their plans and their overrides. It is never 0.
    pub lease_digest: u64,
}

/// Buckets from the local table of one limit.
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
    pub used: Vec<(KeyHash, f64)>,
    /// If set, `used` lists only the admissions in this period of node scope, for the limit and all
    /// its tiers. They are part of the buckets that were saved before them, and do not refill.
    pub node_period: Option<u64>,
}

/// The parameters of a limit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LimitSpec {
    /// The configured algorithm.
    pub algorithm: Algorithm,
    /// The current meter, whose rate may be reduced while members are unreachable.
    pub meter: Meter,
    /// Maximum number of tracked keys.
    pub keys: usize,
}

/// A no-op implementation for a node without a cluster.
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
