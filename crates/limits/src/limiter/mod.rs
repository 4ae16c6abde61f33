//! One rate limit. It decides from its local table, or requires a token from the key's owner in
//! exact mode, and records its admissions for the owners that track cluster-wide usage.
//!
//! A limiter's state persists across reloads. Its successor shares the state, so a client that is
//! still queued in the old limiter takes tokens from the same buckets.

pub mod calendar;
mod clients;
pub(super) mod cluster;
pub(super) mod counts;
mod decision;
mod delegation;
pub(super) mod dirty_bits;
pub mod evicted;
mod keys;
mod limiter_set;
pub mod meter;
mod persistence;
pub(super) mod queue;
pub(super) mod registry;
mod rejections;
pub mod reload;
mod remaining;
pub(super) mod subject;
pub(super) mod table;
pub mod ticks;
pub mod tiers;
pub(super) mod waiting_line;

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use cluster::awaited_levels::AwaitedLevels;
use cluster::exact::ExactChannel;
use cluster::owner_client::{OwnerClient, OwnerReply, OwnerRequest};
use cluster::rate_share::FULL_RATE;
use cluster::urgent::UrgentLimits;
use counts::{LimitCounts, StripedCounters, add};
use decision::Bookings;
pub use decision::Decision;
pub(super) use decision::{Grant, LockedKey, Verdict};
use dirty_bits::DirtyBits;
pub use keys::parse_client;
use meter::Meter;
use parking_lot::Mutex;
use queue::{Queue, QueuePlace};
use reload::incoming::IncomingKeys;
pub(super) use remaining::Remaining;
use subject::LimitSubject;
use table::{Fetch, Table, TableKey, TableSpec};
use ticks::{Ticks, ticks, ticks_of};
use tiers::TierIndex;
use waiting_line::WaitingLines;

use super::access::set::NetworkSet;
use super::client_key::{ClientOptions, client_hash, client_key};
use super::cluster_api::{LimitIdentity, NoCluster, UsageReport};
use super::plan::{Action, LimitKey, LimitPlan};
use super::refusals::Refusals;
use tidegate_base::common::id::stable_hash;
use tidegate_base::common::{KeyHash, LimitId};

/// How long a table is reported as full after it last evicted a key with usage.
const FULL_TABLE_PERIOD: Duration = Duration::from_secs(600);

/// One rate limit, shared by all workers. It is local to the process unless it is registered with a
/// [`LimiterRegistry`](super::LimiterRegistry), which connects it to other nodes.
///
/// ```
/// use std::time::{Duration, Instant};
///
/// # mod tidegate { pub use {tidegate_base::common as base, tidegate_limits as traffic}; }
/// use tidegate::base::{LimitId, RuleName};
/// use tidegate::traffic::{
///     Action, Algorithm, Decision, LimitKey, LimitPlan, LimitScope, LimitSubject, Limiter, Quota,
///     Sharing,
/// };
///
/// let plan = LimitPlan {
///     id: LimitId::of_rule(&RuleName::from("logins")),
///     algorithm: Algorithm::TokenBucket(Quota::new(10.0, 2.0).expect("a rate above zero")),
///     scope: LimitScope::Node,
///     key: LimitKey::Identity,
///     action: Action::Reject,
///     ipv6_prefix: 64,
///     exempt: Vec::new(),
///     shadow: false,
///     max_keys: 1024,
///     sharing: Sharing::default(),
/// };
/// let now = Instant::now();
/// // Keep both numbers secret: they decide which clients share memory.
/// let limiter = Limiter::new(plan, 1, 2, now);
/// let subject =
///     |identity| LimitSubject { address: [192, 0, 2, 1].into(), identity: Some(identity) };
///
/// assert_eq!(limiter.admit(subject("client.a"), now), Decision::Admit);
/// assert_eq!(limiter.admit(subject("client.a"), now), Decision::Admit);
/// let Decision::Refuse { retry_after } = limiter.admit(subject("client.a"), now) else {
///     panic!("over the burst");
/// };
/// assert!(retry_after <= Duration::from_millis(100));
/// assert_eq!(limiter.admit(subject("client.b"), now), Decision::Admit);
/// assert_eq!(limiter.admit(subject("client.a"), now + retry_after), Decision::Admit);
/// ```
pub struct Limiter {
    plan: LimitPlan,
    spec: TableSpec,
    exempt: NetworkSet,
    clients: ClientOptions,
    salt: u64,
    /// A separate salt for identities, so that their keys differ from address keys.
    identity_salt: u64,
    secret: u64,
    state: Arc<LimiterState>,
    /// Notified when a report becomes urgent. Not set for limits with node scope.
    urgent_limits: OnceLock<Arc<UrgentLimits>>,
    owner_client: OnceLock<Arc<dyn OwnerClient>>,
    /// Decides in place of this limiter while `is_delegating` is set.
    delegate: OnceLock<Arc<dyn OwnerClient>>,
    is_delegating: AtomicBool,
    /// The number of live nodes that share the limit, including this one.
    nodes: AtomicU32,
    /// The share of the rate that currently applies, in 1/65,536 units. 0 rejects everything.
    rate_share: AtomicU32,
    /// Set for limits with cluster scope.
    exact: OnceLock<Arc<ExactChannel>>,
    /// [`LimitCatalog::lease_digest`](crate::cluster_api::LimitCatalog::lease_digest) of the last load
    /// that included this limiter, or 0 if it has no slow leases.
    lease_digest: AtomicU64,
    /// Set for the limits of HTTP rules and routes.
    alternate_ids: OnceLock<AlternateIds>,
    /// Set for the limit of a TCP or UDP rule: the ID that follows from the rule's current name.
    rule_id: Option<LimitId>,
    queue: Queue,
    /// Whether some keys count the failed logins of an address.
    counts_logins: bool,
    /// Whether responses to admitted requests state the remaining quota.
    advertises_quota: bool,
    /// Keys whose usage this limiter takes over when it is registered.
    incoming: Mutex<IncomingKeys>,
    /// Set for a tier: the limit that has the override.
    parent: Option<LimitId>,
    /// Directs saved usage to the tiers of this limit.
    tier_index: Mutex<Option<TierIndex>>,
    accounting: Accounting,
}

/// The features of an HTTP limit that change how its limiters count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Accounting {
    pub(super) is_metered: bool,
    pub(super) has_plans: bool,
}

/// The other IDs of a limit that is part of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AlternateIds {
    pub(super) identity: LimitIdentity,
    /// The configured ID, which follows from the limit's position in the list.
    pub(super) positional: LimitId,
    /// The ID that the limit had before a reload changed it.
    pub(super) previous: Option<LimitId>,
    /// The IDs under which a usage file without identities may have the same quota. They are not
    /// aliases for peers, which may be running a separate limit under such an ID.
    pub(super) saved_as: [LimitId; 4],
}

/// The state that persists across reloads.
struct LimiterState {
    origin: ClockOrigin,
    /// Replaces `origin.unix_ms` for the alignment of windows, which follows clock corrections.
    aligned_unix_ms: AtomicU64,
    table: Table,
    /// The spec that the table currently uses.
    spec: Mutex<TableSpec>,
    /// Sets with unreported usage.
    dirty: DirtyBits,
    /// Sets with usage that should be reported immediately.
    urgent: DirtyBits,
    /// Whether the limit has been added to [`UrgentLimits`] since its last drain.
    is_listed: AtomicBool,
    /// Reports of evicted keys that wait for the next drain.
    evicted: Mutex<Vec<UsageReport>>,
    /// A limit and its overrides share their counters.
    counts: Arc<StripedCounters>,
    /// Until when, in ticks, the limit is reported as having a full table.
    full_until: AtomicU64,
    bookings: Bookings,
    waiting_lines: WaitingLines,
    awaited_levels: Arc<AwaitedLevels>,
    /// Recently rejected clients.
    refusals: Refusals,
    /// The number of metered costs and refunds.
    charges: AtomicU64,
    /// Identifies the current or next period in which the limit has node scope.
    node_period: AtomicU64,
}

/// The start of a limiter's clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockOrigin {
    /// The time on the monotonic clock.
    pub at: Instant,
    /// The same time in Unix milliseconds, which aligns fixed windows.
    pub unix_ms: u64,
}

impl From<Instant> for ClockOrigin {
    /// Aligns fixed windows to `at` instead of the wall clock.
    fn from(at: Instant) -> Self {
        ClockOrigin { at, unix_ms: 0 }
    }
}

impl fmt::Debug for Limiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limiter").field("plan", &self.plan).finish_non_exhaustive()
    }
}

impl Limiter {
    /// Creates a limiter. `salt` is cluster-wide, so a client has the same key on every node.
    /// `secret` is private to this node, and prevents others from choosing which clients share a
    /// table set.
    pub fn new(plan: LimitPlan, salt: u64, secret: u64, origin: impl Into<ClockOrigin>) -> Self {
        let origin = origin.into();
        let spec = TableSpec::new(&plan, origin, 0);
        let table = Table::new(&spec, secret);
        let state = LimiterState {
            origin,
            aligned_unix_ms: AtomicU64::new(origin.unix_ms),
            dirty: DirtyBits::new(table.dirty_bit_count()),
            urgent: DirtyBits::new(table.dirty_bit_count()),
            table,
            spec: Mutex::new(spec),
            is_listed: AtomicBool::new(false),
            evicted: Mutex::default(),
            counts: Arc::default(),
            full_until: AtomicU64::new(0),
            bookings: Bookings::default(),
            waiting_lines: WaitingLines::default(),
            awaited_levels: Arc::default(),
            refusals: Refusals::default(),
            charges: AtomicU64::new(0),
            node_period: AtomicU64::new(stable_hash(secret, &origin.unix_ms.to_le_bytes())),
        };
        Limiter::with_state(plan, spec, (salt, secret), Arc::new(state))
    }

    /// Creates the limiter that replaces this one when it is passed to
    /// [`LimiterRegistry::replace`](super::LimiterRegistry::replace). Usage is preserved if both
    /// plans key clients in the same way.
    pub fn succeed(&self, plan: LimitPlan, origin: impl Into<ClockOrigin>) -> Self {
        let (origin, old) = (origin.into(), &self.plan);
        let same_keys = plan.key == old.key
            && (plan.key == LimitKey::Rule || plan.ipv6_prefix == old.ipv6_prefix);
        if !same_keys {
            return self.successor_without_usage(plan, origin);
        }
        // The shared state determines the alignment of windows.
        let spec = TableSpec::new(&plan, self.state.origin, self.ticks(origin.at));
        Limiter::with_state(plan, spec, (self.salt, self.secret), Arc::clone(&self.state))
    }

    /// Like [`Limiter::succeed`], but starts with no usage, for a plan that keys clients
    /// differently.
    pub(super) fn successor_without_usage(
        &self,
        plan: LimitPlan,
        origin: impl Into<ClockOrigin>,
    ) -> Self {
        let fetch = self.state.table.prefetch_fn();
        Limiter::new(plan, self.salt, self.secret, origin).fetching(fetch)
    }

    /// Creates the limiter for the keys of an override. It hashes keys like this limiter, and adds
    /// to the same counters.
    pub(super) fn for_override(&self, plan: LimitPlan, origin: ClockOrigin) -> Self {
        let mut limiter = self.successor_without_usage(plan, origin);
        if let Some(state) = Arc::get_mut(&mut limiter.state) {
            state.counts = Arc::clone(&self.state.counts);
        }
        limiter
    }

    /// Marks this limiter as a tier of `parent`.
    pub(super) fn with_parent(self, parent: &Limiter) -> Self {
        Limiter { parent: Some(parent.plan.id), ..self }
            .with_accounting(parent.accounting)
            .advertising_quota(parent.advertises_quota)
            .with_clients(parent.clients.clone())
    }

    pub(super) fn with_accounting(self, accounting: Accounting) -> Self {
        let spec = TableSpec { meter: self.spec.meter.metered(accounting.is_metered), ..self.spec };
        Limiter { spec, accounting, ..self }
    }

    pub(super) fn accounting(&self) -> Accounting {
        self.accounting
    }

    /// Whether the limit takes the cost of a request from its response.
    #[doc(hidden)]
    pub fn is_metered(&self) -> bool {
        self.accounting.is_metered
    }

    pub(super) fn set_tier_index(&self, index: TierIndex) {
        *self.tier_index.lock() = Some(index);
    }

    /// The ID of the limit that this limiter belongs to: its parent's for a tier, or else its own.
    fn family(&self) -> LimitId {
        self.parent.unwrap_or(self.plan.id)
    }

    pub(super) fn counting_logins(self, counts_logins: bool) -> Self {
        Limiter { counts_logins, ..self }
    }

    pub(super) fn advertising_quota(self, advertises_quota: bool) -> Self {
        Limiter { advertises_quota, ..self }
    }

    pub(super) fn advertises_quota(&self) -> bool {
        self.advertises_quota
    }

    /// Builds a limiter around `state`, which is either new or shared with the limiter it replaces.
    fn with_state(
        plan: LimitPlan,
        spec: TableSpec,
        (salt, secret): (u64, u64),
        state: Arc<LimiterState>,
    ) -> Self {
        let queue_size = match plan.action {
            Action::Delay { queue, .. } => queue,
            Action::Reject | Action::Drop => 0,
        };
        Limiter {
            exempt: plan.exempt.clone().into(),
            clients: ClientOptions::default(),
            plan,
            spec,
            salt,
            identity_salt: stable_hash(salt, b"identity"),
            secret,
            state,
            urgent_limits: OnceLock::new(),
            owner_client: OnceLock::new(),
            delegate: OnceLock::new(),
            is_delegating: AtomicBool::new(false),
            nodes: AtomicU32::new(1),
            rate_share: AtomicU32::new(FULL_RATE),
            exact: OnceLock::new(),
            lease_digest: AtomicU64::new(0),
            alternate_ids: OnceLock::new(),
            rule_id: None,
            queue: Queue::new(queue_size),
            counts_logins: false,
            advertises_quota: false,
            incoming: Mutex::default(),
            parent: None,
            tier_index: Mutex::default(),
            accounting: Accounting::default(),
        }
    }

    /// Sets the function that prefetches table memory for a decision.
    #[doc(hidden)]
    pub fn fetching(mut self, fetch: Fetch) -> Self {
        if let Some(state) = Arc::get_mut(&mut self.state) {
            state.table.set_prefetch_fn(fetch);
        }
        self
    }

    /// Decides whether `client`, an address or a [`LimitSubject`], may connect, and takes a token
    /// if so. Blocks only on the lock of one table shard, and allocates only when the shard grows.
    /// In shadow mode, every client is admitted.
    pub fn admit<'a>(&self, client: impl Into<LimitSubject<'a>>, now: Instant) -> Decision {
        let client = client.into();
        let decision = self.decide(client, now);
        if self.plan.shadow && matches!(decision, Decision::Refuse { .. }) {
            self.record_refusal(client, now);
        }
        self.finish(decision)
    }

    /// Like [`Limiter::admit`] for a shadow limit, but returns whether it would have rejected `client`.
    #[doc(hidden)]
    pub fn would_reject(&self, client: LimitSubject<'_>, now: Instant) -> bool {
        let is_rejected = matches!(self.decide(client, now), Decision::Refuse { .. });
        if is_rejected {
            self.record_refusal(client, now);
            self.count_rejection();
        }
        is_rejected
    }

    /// The client for querying the owner after [`Decision::Ask`].
    #[doc(hidden)]
    pub fn asker(&self) -> &dyn OwnerClient {
        let owner_client = || self.owner_client.get().map(|owner_client| &**owner_client);
        self.active_delegate().or_else(owner_client).unwrap_or(&NoCluster)
    }

    /// Completes a `Decision::Ask` with the reply from the node that owns the key. If no node
    /// replied, the local table decides this request.
    #[doc(hidden)]
    pub fn answered(&self, request: OwnerRequest, reply: OwnerReply, now: Instant) -> Decision {
        self.finish(self.apply_reply((request, 1), reply, now))
    }

    /// Counts rejections, and turns them into admissions in shadow mode.
    fn finish(&self, decision: Decision) -> Decision {
        if !matches!(decision, Decision::Refuse { .. }) {
            return decision;
        }
        if self.plan.shadow {
            self.count_rejection();
            return Decision::Admit;
        }
        // With `Action::Delay`, the queue counts the rejection if it becomes final.
        if !matches!(self.plan.action, Action::Delay { .. }) {
            self.count_rejection();
        }
        decision
    }

    /// Enters the queue after a rejection by a limit with [`Action::Delay`]. Returns `None` and
    /// counts a rejection if the queue is full. The caller sleeps, retries with
    /// [`QueuePlace::admit`], and gives up after the action's `max`.
    #[doc(hidden)]
    pub fn enter_queue(self: &Arc<Self>) -> Option<QueuePlace> {
        if !self.queue.try_enter() {
            self.count_rejection();
            return None;
        }
        add(&self.state.counts.stripe().delayed, 1);
        Some(QueuePlace::new(Arc::clone(self)))
    }

    /// The limit's plan.
    pub fn plan(&self) -> &LimitPlan {
        &self.plan
    }

    /// Cumulative counters, including those inherited across reloads.
    pub fn counts(&self) -> LimitCounts {
        LimitCounts { keys: self.state.table.key_count(), ..self.state.counts.sum() }
    }

    /// Whether the local table or the owner table recently had to evict a key with usage.
    #[doc(hidden)]
    pub fn has_full_table(&self, now: Instant) -> bool {
        self.ticks(now) < self.state.full_until.load(Ordering::Relaxed)
    }

    /// Makes `has_full_table` return `true` for the next `FULL_TABLE_PERIOD`.
    fn record_full_table(&self, now: Ticks) {
        // Rounding avoids a write to a shared cache line for each key of a flood.
        let until =
            (now + ticks_of(FULL_TABLE_PERIOD)).next_multiple_of(ticks_of(Duration::from_secs(1)));
        if self.state.full_until.load(Ordering::Relaxed) < until {
            self.state.full_until.store(until, Ordering::Relaxed);
        }
    }

    /// The table's memory usage in bytes. It grows with the number of tracked keys.
    pub fn bytes(&self) -> usize {
        self.state.table.bytes()
    }

    /// The key of `client`, the same on every node; `None` when its address is exempt.
    pub fn key<'a>(&self, client: impl Into<LimitSubject<'a>>) -> Option<KeyHash> {
        self.key_of(client.into())
    }

    /// Hashes the attribute that the plan limits by: rule, identity or address. Returns `None` if
    /// the client is exempt.
    fn key_of(&self, client: LimitSubject<'_>) -> Option<KeyHash> {
        (!self.is_exempt(client.address)).then(|| KeyHash(self.table_key(client).hash()))
    }

    /// The key of `client`, even if it is exempt.
    pub(super) fn table_key(&self, client: LimitSubject<'_>) -> TableKey {
        let hash = match (self.plan.key, client.identity) {
            (LimitKey::Rule, _) => stable_hash(self.salt, b"rule"),
            (LimitKey::Identity, Some(name)) => stable_hash(self.identity_salt, name.as_bytes()),
            // A client without a certificate is keyed by its address.
            _ if self.clients.has_groups() => self.group_hash(client.address),
            (LimitKey::Client | LimitKey::Identity, _) => {
                client_hash(client_key(client.address, self.plan.ipv6_prefix), self.salt).0
            }
        };
        TableKey::new(hash)
    }

    /// Whether clients with this address are neither limited nor tracked.
    pub(super) fn is_exempt(&self, address: IpAddr) -> bool {
        self.exempt.contains(address)
    }

    /// The key of a client identified by `value`, with a salt from [`Limiter::salt_for`].
    pub(super) fn key_of_value(&self, salt: u64, value: &[u8]) -> TableKey {
        TableKey::new(stable_hash(salt, value))
    }

    /// Returns a salt for one kind of value, so its keys differ from addresses and from other
    /// kinds.
    pub(super) fn salt_for(&self, kind: &str) -> u64 {
        stable_hash(self.salt, kind.as_bytes())
    }

    /// The order in which limiters' shards must be locked, lowest first. A rule-wide limit comes
    /// last, so that its single bucket is locked for the shortest time.
    pub(super) fn lock_order(&self) -> (bool, usize) {
        (self.plan.key == LimitKey::Rule, Arc::as_ptr(&self.state).addr())
    }

    /// Sets the client for querying key owners.
    pub(super) fn set_owner_client(&self, owner_client: &Arc<dyn OwnerClient>) {
        let _ = self.owner_client.set(Arc::clone(owner_client));
    }

    /// The ID that the configuration gave this limit, which depends on its position in a list.
    #[doc(hidden)]
    pub fn configured_id(&self) -> LimitId {
        self.alternate_ids().map(|ids| ids.positional).or(self.rule_id).unwrap_or(self.plan.id)
    }

    /// Sets the [`Limiter::configured_id`] of a limit that is not part of a list.
    #[doc(hidden)]
    pub fn configured_as(self, id: LimitId) -> Self {
        Limiter { rule_id: Some(id), ..self }
    }

    /// The salt with which this limiter hashes keys.
    #[doc(hidden)]
    pub fn salt(&self) -> u64 {
        self.salt
    }

    /// The other IDs by which peers may know this limit. Only HTTP limits have them.
    pub(super) fn alternate_ids(&self) -> Option<AlternateIds> {
        self.alternate_ids.get().copied()
    }

    /// This limit's ID, and the ID that it had before a reload changed it.
    fn ids(&self) -> [LimitId; 2] {
        [self.plan.id, self.alternate_ids().and_then(|ids| ids.previous).unwrap_or(self.plan.id)]
    }

    pub(super) fn set_alternate_ids(&self, ids: AlternateIds) {
        let _ = self.alternate_ids.set(ids);
    }

    /// Whether both limiters use the same table and counters.
    pub(super) fn shares_state_with(&self, other: &Limiter) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }

    /// Converts `now` to ticks since the start of the limiter's clock.
    fn ticks(&self, now: Instant) -> Ticks {
        ticks(self.state.origin.at, now)
    }

    /// Makes the cumulative admission counts of new keys start at `floor` or above, so that peers
    /// do not ignore their reports as outdated.
    pub(super) fn raise_total_floor(&self, floor: u64) {
        self.state.table.raise_total_floor(floor);
    }

    /// An upper bound on the cumulative admission count that any key has had.
    pub(super) fn highest_total(&self) -> u64 {
        self.state.table.highest_total()
    }

    /// Maximum number of tracked keys.
    pub(super) fn max_keys(&self) -> usize {
        self.spec.max_keys
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.queue
    }

    pub(super) fn count_rejection(&self) {
        add(&self.state.counts.stripe().rejected, 1);
    }
}

impl TableSpec {
    /// The spec for `plan`, effective from `since`, with ticks counted from `origin`.
    fn new(plan: &LimitPlan, origin: ClockOrigin, since: Ticks) -> Self {
        let keys = match plan.key {
            LimitKey::Client | LimitKey::Identity => plan.max_keys as usize,
            LimitKey::Rule => 1,
        };
        TableSpec {
            meter: Meter::new(plan.algorithm, origin.unix_ms),
            effective_at: since,
            max_keys: keys,
        }
    }
}

#[cfg(test)]
mod slow_refill_tests;
#[cfg(test)]
mod tests;
