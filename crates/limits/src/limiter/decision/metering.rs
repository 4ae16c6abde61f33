//! Metered limits, where a request's cost is known only when the request ends.
//!
//! Usage counters only increase, so admission takes no tokens. It **holds** the reservation
//! instead, which keeps other requests from using those tokens. Settlement adds the real cost and
//! ends the hold. Usage is therefore always the sum of the settled costs.

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::{Grant, HOLD_RETRY, LockedKey, Verdict};
use crate::cluster_api::TokenUse;
use crate::limiter::table::{Entry, TableKey};
use crate::{Limiter, OwnerReply, TokenTerms};
use tidegate_base::common::KeyHash;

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
        let verdict = lock().check();
        let reply = match verdict {
            Verdict::QueryOwner(request) => {
                self.asker().ask_tokens(request, TokenTerms::immediate(reserve)).await
            }
            Verdict::Admit | Verdict::Delay(_) | Verdict::Reject(_) => OwnerReply::Nobody,
        };
        let mut key = lock();
        key.skip_owner();
        match reply {
            // The other process holds the tokens, so return the reservation to the key's owner.
            OwnerReply::Granted { .. } => key.report(TokenUse::Released),
            OwnerReply::Refused { .. } => {}
            // Without a reply from the owner, the local table decides.
            OwnerReply::Nobody if key.check() == Verdict::Admit => {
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
    pub(crate) fn check_with_holds(&mut self, held: u64) -> Verdict {
        let (verdict, meter) = (self.check(), *self.shard.meter());
        let entry = self.shard.find(self.location, self.key);
        let used = entry.map_or(meter.full(self.now), |entry| entry.slot.used);
        if verdict == Verdict::Admit
            && meter.tokens_left(used, self.now) < held + u64::from(self.cost)
        {
            return Verdict::Reject(HOLD_RETRY);
        }
        verdict
    }

    /// Admits a request, and reports its hold to the key's owner.
    #[inline(never)]
    pub(crate) fn start_hold(&mut self, grant: Option<&Grant>) {
        if let Some(grant) = grant {
            self.cache_level(self.granted_state(grant));
        }
        self.report(TokenUse::HoldStarted { was_granted: grant.is_some() });
        self.count_admission();
    }

    pub(crate) fn end_hold(mut self) {
        self.report(TokenUse::HoldEnded);
    }

    /// Adds the cost to the key's usage, even beyond its quota. The report to the owners is
    /// acknowledged in either mode, so that no cost is lost.
    pub(crate) fn charge(mut self) {
        self.debit();
        self.report_admission(TokenUse::Unreserved);
        self.limiter.state.charges.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts tokens that the key has used under another plan. That plan's limiter reports them.
    pub(crate) fn mirror(mut self) {
        let (meter, now) = (*self.shard.meter(), self.now);
        let before = self.shard.find(self.location, self.key).map(|entry| entry.slot.used);
        let Entry { slot, reports } = self.debit();
        slot.used = meter.without_new_debt(before.unwrap_or_default(), slot.used, now);
        // The owner may lack these tokens, so a key uses the lease of only one plan at a time.
        reports.end_lease(now);
    }

    /// Reports an outcome that adds no usage.
    fn report(&mut self, token: TokenUse) {
        let report = self.current_report();
        self.limiter.report_outcome(token, self.cost, report);
    }
}
