//! The workers' side of batches: tokens of a busy key that its owner has reserved in advance.
//!
//! The cluster agent adds and withdraws the tokens through a [`BatchHandle`], and workers spend them
//! without waiting. Batches are kept outside the table, because the table evicts the keys whose
//! buckets are full.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::common::KeyHash;

use super::coordination::Coordination;
use crate::limiter::Limiter;
use crate::limiter::table::TableKey;
use crate::limiter::ticks::Ticks;
use crate::plan::{Action, Consistency};

/// The number of maps, which reduces lock contention between workers.
const STRIPES: usize = 16;

/// The cluster agent's access to the batch of one key. Dropping it withdraws the batch.
#[doc(hidden)]
#[derive(Debug)]
pub struct BatchHandle {
    limiter: Arc<Limiter>,
    key: TableKey,
}

/// The state of a key according to its owner.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OwnerView {
    /// The tokens that are not reported as used.
    pub level: f64,
    /// The low bits of this node's cumulative admissions that `level` includes.
    pub acked: u32,
    /// The part of `level` that other nodes have reserved, and may have spent.
    pub reserved_elsewhere: u32,
}

/// The batches of one limit. An entry changes only while the shard of its key is locked, so it
/// cannot change between a check and a take.
#[derive(Debug, Default)]
pub(in crate::limiter) struct Batches(OnceLock<Box<[Stripe; STRIPES]>>);

type Stripe = Mutex<HashMap<u64, BatchState>>;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::limiter) struct BatchState {
    tokens: u32,
    expires_at: Ticks,
    /// Response headers omit these tokens.
    pub(in crate::limiter) reserved_elsewhere: u32,
}

impl BatchHandle {
    /// Whether responses to admitted requests state the remaining quota.
    pub fn advertises_quota(&self) -> bool {
        self.limiter.advertises_quota
    }

    /// Adds `tokens`, and lets the workers spend the whole batch until `expires_at`.
    pub fn extend(&self, tokens: u32, expires_at: Instant) {
        self.change(|batch| {
            batch.tokens = batch.tokens.saturating_add(tokens);
            batch.expires_at = self.limiter.ticks(expires_at);
        });
    }

    /// Takes back the unspent tokens, and returns their number. The outcomes of all other tokens
    /// are already queued.
    pub fn withdraw(&self) -> u32 {
        self.change(|batch| std::mem::take(&mut batch.tokens))
    }

    /// Sets the local bucket to the owner's level, minus the admissions that the owner has not seen.
    pub fn apply_view(&self, now: Instant, view: OwnerView) {
        let mut key = self.limiter.lock(self.key, now);
        key.cache_owner_view(view);
        let mut batches = self.limiter.state.batches.stripe(self.key);
        batches.entry(self.key.hash()).or_default().reserved_elsewhere = view.reserved_elsewhere;
    }

    /// Records that the owner has granted further `tokens` to other nodes.
    pub fn add_reserved_elsewhere(&self, tokens: u32) {
        self.change(|batch| {
            batch.reserved_elsewhere = batch.reserved_elsewhere.saturating_add(tokens);
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut BatchState) -> T) -> T {
        let state = &self.limiter.state;
        let _shard = state.table.lock(state.table.locate(self.key));
        change(state.batches.stripe(self.key).entry(self.key.hash()).or_default())
    }
}

impl Drop for BatchHandle {
    fn drop(&mut self) {
        let state = &self.limiter.state;
        let _shard = state.table.lock(state.table.locate(self.key));
        state.batches.stripe(self.key).remove(&self.key.hash());
    }
}

impl Batches {
    pub(in crate::limiter) fn get(&self, key: TableKey) -> Option<BatchState> {
        // A limit that has never had a batch allocates nothing.
        self.0.get()?;
        self.stripe(key).get(&key.hash()).copied()
    }

    pub(in crate::limiter) fn covers(&self, key: TableKey, cost: u32, now: Ticks) -> bool {
        self.get(key).is_some_and(|batch| cost <= batch.tokens && now < batch.expires_at)
    }

    /// Takes tokens that the batch [covers](Batches::covers).
    pub(in crate::limiter) fn spend(&self, key: TableKey, cost: u32) {
        if let Some(batch) = self.stripe(key).get_mut(&key.hash()) {
            batch.tokens = batch.tokens.saturating_sub(cost);
        }
    }

    fn stripe(&self, key: TableKey) -> MutexGuard<'_, HashMap<u64, BatchState>> {
        self.0.get_or_init(Box::default)[key.hash() as usize % STRIPES].lock()
    }
}

impl Limiter {
    /// Returns a handle for the batch of `key`, or `None` if the limit uses no batches.
    pub(in crate::limiter) fn batch_handle(self: &Arc<Self>, key: KeyHash) -> Option<BatchHandle> {
        let meter = self.scale_to_share(self.spec.meter);
        if !self.allows_batches() || self.coordination(&meter) != Coordination::Exact {
            return None;
        }
        Some(BatchHandle { limiter: Arc::clone(self), key: TableKey::new(key.0) })
    }

    /// A metered request holds tokens instead of spending them, and a batch would let new requests
    /// overtake delayed ones.
    pub(in crate::limiter) fn allows_batches(&self) -> bool {
        self.plan.sharing.consistency == Consistency::Auto
            && !self.is_metered()
            && !matches!(self.plan.action, Action::Delay { .. })
            && self.active_delegate().is_none()
    }
}
