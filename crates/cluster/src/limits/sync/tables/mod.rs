//! The usage of the keys that this node owns, backs up or has a spare copy of, in one table for each
//! limit.
//!
//! A limit that this node lacks is counted with the reporter's parameters, so nodes with different
//! configurations still agree.

mod alignment;
mod keys;
pub(super) mod leased_keys;
pub(super) mod limit_tables;
mod moves;
mod plans;
pub(super) mod records;
mod resizes;
mod seen_usage;
pub(super) mod spares;
mod tiers;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::LevelSink;
use tidegate_limits::cluster_api::LimitCatalog;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::limiter::reload::former_usage::FormerUsage;
use tidegate_limits::limiter::ticks::ticks;

use self::alignment::Alignment;
use self::limit_tables::{ForeignLimits, LimitTable};
use self::moves::Moves;
use self::tiers::TierKeys;
use self::transfers::Transfers;
use crate::limits::LimitedKey;
use crate::limits::owner_table::{Reporter, TableTime};
use crate::limits::owners::Owners;
use crate::limits::reporters::Reporters;
use crate::limits::reset_log::ResetLog;

/// Keys of optimistic limits that refill sooner are not copied, because new reports replace them.
pub(super) const MIN_REFILL_TIME: Duration = Duration::from_secs(1);
/// Maximum number of keys scanned in one poll.
pub(super) const SCAN_STEP: usize = 4096;

/// All owner tables of a node, and the placement of keys among the nodes.
#[derive(Debug)]
pub struct OwnerTables {
    local: Actor,
    started_at: Instant,
    unix_ms: u64,
    hash_seed: u64,
    interval: Duration,
    owners: Owners,
    /// The node's limits, once they are loaded.
    catalog: Option<Arc<LimitCatalog>>,
    tables: BTreeMap<LimitId, LimitTable>,
    reporters: Reporters,
    foreign: ForeignLimits,
    former: FormerUsage,
    alignment: Alignment,
    moves: Moves,
    transfers: Transfers,
    resets: ResetLog,
    tier_keys: TierKeys,
    /// When each tier became one of the plans of its limit.
    plans_since: BTreeMap<LimitId, Instant>,
    /// The plans that have counted all current usage of their limit, also before a restart.
    complete_plans: BTreeSet<LimitId>,
    /// The keys that must be copied to another owner.
    forwards: Vec<(Actor, LimitedKey)>,
    /// The keys whose leases must be reviewed. `None` while no leases are offered.
    grown_keys: Option<Vec<LimitedKey>>,
    change_count: u64,
}

impl OwnerTables {
    pub(super) fn new(
        local: Actor,
        (now, unix_ms): (Instant, u64),
        hash_seed: u64,
        interval: Duration,
    ) -> Self {
        OwnerTables {
            local,
            started_at: now,
            unix_ms,
            hash_seed,
            interval,
            owners: Owners::new([local]),
            catalog: None,
            tables: BTreeMap::new(),
            reporters: Reporters::default(),
            foreign: ForeignLimits::default(),
            former: FormerUsage::default(),
            alignment: Alignment::default(),
            moves: Moves::default(),
            transfers: Transfers::default(),
            resets: ResetLog::default(),
            tier_keys: TierKeys::default(),
            plans_since: BTreeMap::new(),
            complete_plans: BTreeSet::new(),
            forwards: Vec::new(),
            grown_keys: None,
            change_count: 0,
        }
    }

    pub(super) fn local(&self) -> Actor {
        self.local
    }

    pub(super) fn started_at(&self) -> Instant {
        self.started_at
    }

    /// The maximum time between reports of a changing key.
    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    pub(super) fn catalog(&self) -> Option<&Arc<LimitCatalog>> {
        self.catalog.as_ref()
    }

    pub(super) fn resets(&self) -> &ResetLog {
        &self.resets
    }

    /// The limits that have a table.
    pub(super) fn limits(&self) -> impl Iterator<Item = LimitId> {
        self.tables.keys().copied()
    }

    pub(super) fn get(&self, limit: LimitId) -> Option<&LimitTable> {
        self.tables.get(&limit)
    }

    pub(super) fn get_mut(&mut self, limit: LimitId) -> Option<&mut LimitTable> {
        self.tables.get_mut(&limit)
    }

    /// The number by which rows refer to `actor`, or `None` if there are too many reporters.
    pub(super) fn reporter(&mut self, now: Instant, actor: Actor) -> Option<Reporter> {
        self.reporters.get_or_assign(now, actor)
    }

    pub(super) fn actor(&self, reporter: Reporter) -> Option<Actor> {
        self.reporters.actor(reporter)
    }

    /// Advances [`OwnerTables::change_count`].
    pub(super) fn record_change(&mut self) {
        self.change_count += 1;
    }

    /// Whether this node has served claims for any limit.
    pub(super) fn has_exact_table(&self) -> bool {
        self.tables.values().any(|table| table.exact)
    }

    /// Returns the previous owners.
    pub(super) fn replace_owners(&mut self, owners: Owners) -> Owners {
        std::mem::replace(&mut self.owners, owners)
    }

    /// Returns whether `catalog` renames a limit that the previous catalog did not.
    pub(super) fn replace_catalog(&mut self, catalog: Arc<LimitCatalog>) -> bool {
        let previous = self.catalog.replace(Arc::clone(&catalog));
        catalog.aliases.iter().any(|(old, new)| {
            previous.as_ref().is_none_or(|previous| previous.aliases.get(old) != Some(new))
        })
    }

    /// Moves usage to the limits and tiers that count it after a load or reload.
    pub(super) fn follow_reload(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.adopt_node_usage(now, levels);
        self.move_keys(now, levels);
        self.sweep(now, levels);
        self.restore_former_usage(now, levels);
        self.follow_resizes(now, levels);
    }

    /// Does the work that is due at each poll.
    pub(super) fn advance(&mut self, now: Instant, levels: &dyn LevelSink) {
        self.continue_moves(now, levels);
        self.expire_moves(now);
        self.resets.expire(now);
    }

    /// Whether the usage of some keys has yet to follow them to another tier or limit.
    pub(super) fn has_pending_moves(&self) -> bool {
        !self.moves.is_done() || self.has_pending_transfers()
    }

    pub(super) fn has_forwards(&self) -> bool {
        !self.forwards.is_empty()
    }

    /// Takes the keys that must be copied, each with its recipient.
    pub(super) fn take_forwards(&mut self) -> Vec<(Actor, LimitedKey)> {
        std::mem::take(&mut self.forwards)
    }

    /// Queues a copy of the key's usage for its owners, other than this node and `except`.
    pub(super) fn forward_to_owners(&mut self, key: LimitedKey, except: Option<Actor>) {
        // The spare copies may lack the same usage.
        if let Some(table) = self.tables.get_mut(&key.0) {
            table.keys.mark_uncopied(key.1);
        }
        let plans = self.plan_tiers(key.0);
        let owners = self.owners.for_key(key.0, key.1).into_iter().flat_map(|owners| owners.iter());
        for owner in owners.filter(|owner| *owner != self.local && Some(*owner) != except) {
            let tiers = plans.iter().flat_map(|tiers| tiers.iter()).chain([&key.0]);
            self.forwards.extend(tiers.map(|tier| (owner, (*tier, key.1))));
        }
    }

    pub(super) fn is_primary(&self, (limit, key): LimitedKey) -> bool {
        self.owners.for_key(limit, key).is_some_and(|owners| owners.primary == self.local)
    }

    /// Whether `limit` is a metered limit of this node, or one of its tiers.
    pub(super) fn is_metered(&self, limit: LimitId) -> bool {
        self.catalog
            .as_ref()
            .is_some_and(|catalog| catalog.metered.contains(&self.owners.family(limit)))
    }

    /// Returns the ID of the table for a limit that a peer calls `id`.
    pub(super) fn resolve_limit_id(&self, id: u64) -> LimitId {
        let current = self.catalog.as_ref().and_then(|catalog| catalog.aliases.get(&LimitId(id)));
        current.copied().unwrap_or(LimitId(id))
    }

    /// A number that changes whenever usage is added to an owner table.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    pub(super) fn is_leaving(&self) -> bool {
        !self.owners.members().contains(&self.local)
    }

    /// Whether other nodes share the limits.
    pub(super) fn has_peers(&self) -> bool {
        self.owners.members().iter().any(|member| *member != self.local)
    }

    /// The owners of keys.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// The number of keys that this node owns or backs up, and the number of their rows.
    pub fn key_and_row_counts(&self) -> (usize, usize) {
        self.tables
            .values()
            .map(|table| table.keys.counts())
            .fold((0, 0), |sum, table_counts| (sum.0 + table_counts.0, sum.1 + table_counts.1))
    }

    /// Memory used by all owner tables, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.tables.values().map(|table| table.keys.memory_usage()).sum()
    }

    /// Reports that the owner tables had no room for, cumulative.
    pub fn untracked(&self) -> u64 {
        self.tables.values().map(|table| table.keys.untracked).sum()
    }

    /// The level of a key in this node's owner table.
    pub fn level(&self, now: Instant, limit: LimitId, key: KeyHash, meter: &Meter) -> Option<f64> {
        self.tables.get(&limit)?.keys.level_of(self.table_time(now), meter, key)
    }

    pub(super) fn table_time(&self, now: Instant) -> TableTime {
        TableTime::new(ticks(self.started_at, now))
    }
}
