//! Metered limits, where a request's cost is known only when the request ends.
//!
//! Usage counters only increase, so admission takes no tokens. It **holds** the reservation
//! instead, which keeps other requests from using those tokens. Settlement adds the real cost and
//! ends the hold. Usage is therefore always the sum of the settled costs.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Decision, Grant, LockedKey, finite_or_zero};
use crate::cluster_api::TokenUse;
use crate::limiter::table::{Entry, Insertion, TableKey};
use crate::{Limiter, OwnerReply};
use tidegate_base::common::KeyHash;

/// The wait of a request that lacks only held tokens. Any hold may end at any time.
pub(super) const HOLD_RETRY: Duration = Duration::from_millis(100);

impl Limiter {
    /// Checks whether `reserve` tokens are free for a request in another process, which holds them
    /// itself.
    pub(in crate::limiter) async fn check_delegated(
        &self,
        key: KeyHash,
        reserve: u32,
        now: impl Fn() -> Instant,
    ) -> OwnerReply {
        let lock = || self.lock(TableKey::new(key.0), now()).with_cost(reserve);
        let decision = lock().check();
        let reply = match decision {
            Decision::Ask(request) => self.asker().ask_tokens(request, reserve).await,
            Decision::Admit | Decision::Refuse { .. } => OwnerReply::Nobody,
        };
        let mut key = lock().without_owner();
        match reply {
            // The other process holds the tokens, so return the reservation to the key's owner.
            OwnerReply::Granted { .. } => key.report(TokenUse::Released),
            OwnerReply::Refused { .. } => {}
            // Without a reply from the owner, the local table decides.
            OwnerReply::Nobody if key.check() == Decision::Admit => {
                return OwnerReply::Granted { level: key.level() };
            }
            OwnerReply::Nobody => return OwnerReply::Refused { level: key.level() },
        }
        reply
    }
}

impl LockedKey<'_> {
    /// Checks whether the request may be admitted, without taking tokens. The `held` tokens, which
    /// this node's requests in flight have reserved, count as unavailable.
    #[inline(never)]
    pub(crate) fn check_with_holds(&mut self, held: u64) -> Decision {
        let (decision, meter) = (self.check(), *self.shard.meter());
        let entry = self.shard.find(self.location, self.key);
        let used = entry.map_or(meter.full(self.now), |entry| entry.slot.used);
        if decision == Decision::Admit
            && meter.tokens_left(used, self.now) < held + u64::from(self.cost)
        {
            return Decision::Refuse { retry_after: HOLD_RETRY };
        }
        decision
    }

    /// Admits a request, and reports its hold to the key's owner.
    #[inline(never)]
    pub(crate) fn start_hold(mut self, grant: Option<&Grant>) {
        if let Some(grant) = grant {
            let meter = *self.shard.meter();
            self.cache_level(&meter, meter.at_level(finite_or_zero(grant.level), grant.granted_at));
        }
        self.report(TokenUse::HoldStarted { was_granted: grant.is_some() });
        self.finish(Decision::Admit);
    }

    pub(crate) fn end_hold(mut self) {
        self.report(TokenUse::HoldEnded);
    }

    /// Adds the cost to the key's usage, even beyond its quota. The report to the owners is
    /// acknowledged in either mode, so that no cost is lost.
    pub(crate) fn charge(mut self) {
        let (limiter, location, key, now) = (self.limiter, self.location, self.key, self.now);
        let (meter, cost) = (*self.shard.meter(), self.cost);
        let entry = self.debit();
        limiter.record_exact((TokenUse::Unreserved, cost), (key, entry), &meter, (location, now));
        limiter.state.charges.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts tokens that the key has used under another plan. That plan's limiter reports them.
    pub(crate) fn mirror(mut self) {
        let (meter, now) = (*self.shard.meter(), self.now);
        let before = self.shard.find(self.location, self.key).map(|entry| entry.slot.used);
        let slot = self.debit().slot;
        slot.used = meter.without_new_debt(before.unwrap_or_default(), slot.used, now);
    }

    /// Deducts the cost from the key's bucket, which is inserted if needed.
    fn debit(&mut self) -> Entry<'_> {
        let (limiter, location, key, now) = (self.limiter, self.location, self.key, self.now);
        let (meter, cost) = (*self.shard.meter(), f64::from(self.cost));
        let full = meter.full(now);
        let initial = meter.debit(full, now, cost);
        match limiter.state.table.find_or_insert(&mut self.shard, (location, key), initial, full) {
            Insertion::Found(entry) => {
                entry.slot.used = meter.debit(entry.slot.used, now, cost);
                entry
            }
            Insertion::New(entry, evicted) => {
                limiter.init_slot(entry.slot, evicted, &meter, now);
                entry
            }
        }
    }

    /// Reports an outcome that adds no usage.
    fn report(&mut self, token: TokenUse) {
        let (limiter, meter) = (self.limiter, *self.shard.meter());
        let report = match self.shard.find(self.location, self.key) {
            Some(Entry { slot, reports }) => {
                limiter.build_report(self.key, slot, reports, &meter, self.now)
            }
            None => self.empty_report(),
        };
        limiter.report_outcome((token, self.cost), report);
    }
}
