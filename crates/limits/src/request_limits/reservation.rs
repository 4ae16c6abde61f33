//! Settles the tokens that an admitted request holds under a metered limit.

use std::sync::Arc;
use std::time::Instant;

use super::plans::PlanIndex;
use super::{RequestKeys, RequestLimit, RequestLimits};
use crate::cluster_api::DelegatedCharge;
use crate::limiter::table::TableKey;
use tidegate_base::common::{KeyHash, time};

/// Maximum cost of one request. Peers can order only totals that are less than 2³¹ apart.
pub const MAX_CHARGE: u32 = 1_000_000_000;

/// The tokens that one request holds. If it is dropped without a settlement, they count as used.
#[derive(Debug)]
pub struct Reservation {
    limit: Arc<RequestLimit>,
    /// `None` if a plan or an override exempts the request, so that its cost is only reported.
    key: Option<TableKey>,
    plan: PlanIndex,
    tokens: u32,
    is_settled: bool,
}

impl RequestLimits {
    /// Whether any limit takes the cost of a request from its response.
    pub fn is_metered(&self) -> bool {
        self.is_metered
    }

    /// Returns the reservations of a request. Call it exactly once after each admission of `keys`,
    /// because nothing else releases the held tokens.
    pub fn take_reservations(&self, keys: &RequestKeys) -> Vec<Reservation> {
        let reservation = |(index, limit): (usize, &Arc<RequestLimit>)| {
            let (key, plan, tokens) = (keys.hashes[index], keys.plans[index], limit.reserve()?);
            if key.is_none() && !plan.is_unlimited() {
                return None;
            }
            Some(Reservation { limit: Arc::clone(limit), key, plan, tokens, is_settled: false })
        };
        self.limits.iter().enumerate().filter_map(reservation).collect()
    }
}

impl Reservation {
    /// The limit that admitted the request.
    pub fn limit(&self) -> &RequestLimit {
        &self.limit
    }

    /// The number of held tokens.
    pub fn reserved(&self) -> u32 {
        self.tokens
    }

    /// Releases the held tokens, and adds `cost`, up to [`MAX_CHARGE`], to the key's usage.
    pub fn settle(mut self, cost: u64, now: Instant) {
        self.finish(cost.min(MAX_CHARGE.into()) as u32, now);
    }

    /// Charges the final `cost` to the key and releases the reserved tokens. An exempt request has
    /// no key, and changes no usage.
    fn finish(&mut self, cost: u32, now: Instant) {
        self.is_settled = true;
        let Reservation { limit, key, plan, tokens, .. } = &*self;
        let (Some(key), Some(accounts)) = (key, limit.accounts()) else { return };
        // A reload may have given the key another quota since its admission.
        let current = limit.active_successor();
        let name = limit.plan().plans.as_ref().and_then(|plans| plans.name(*plan));
        let mut account = accounts.lock(*key);
        if cost > 0 {
            current.as_ref().unwrap_or(limit).charge(KeyHash(key.hash()), name, cost, now);
        }
        account.release(*tokens);
        limit.limiter_in_plan(*key, *plan).lock(*key, now).with_cost(*tokens).end_hold();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !self.is_settled {
            self.finish(self.tokens, time::now());
        }
    }
}

impl RequestLimit {
    /// Adds `cost` to the usage of `key`, for a request with the plan named `plan`. After an
    /// upgrade, the cost goes to the new process.
    pub fn charge(self: &Arc<Self>, key: KeyHash, plan: Option<&str>, cost: u32, now: Instant) {
        let index = self.plan().plans.as_ref().map(|plans| plans.find(|name| Some(name) == plan));
        let table_key = TableKey::new(key.0);
        let limiter = self.limiter_in_plan(table_key, index.unwrap_or_default());
        // An upgrade exports the table under this lock, so each cost is either exported or sent.
        let locked = limiter.lock(table_key, now).with_cost(cost);
        let Some(delegate) = limiter.active_delegate() else {
            locked.charge();
            return self.mirror(limiter, key, cost, now);
        };
        drop(locked);
        let (limit, limiter) = (Arc::clone(self), Arc::clone(limiter));
        let on_failure = move || {
            limiter.lock(table_key, time::now()).with_cost(cost).charge();
            limit.mirror(&limiter, key, cost, time::now());
        };
        let charge = DelegatedCharge {
            limit: self.plan().limit.id,
            key,
            plan: plan.map(str::to_owned),
            cost,
        };
        delegate.forward_charge(charge, Box::new(on_failure));
    }
}
