//! Rate limits across a binary upgrade. The old process hands its buckets to the new process, and
//! from then on requests each token from it, so that both processes share one quota.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::cluster::owner_client::{OwnerClient, OwnerReply, TokenTerms};
use super::table::TableKey;
use super::{Decision, Limiter};
use tidegate_base::common::KeyHash;

impl Limiter {
    /// Makes `delegate` decide every request, as the owner of a key does for an exact limit. A
    /// limiter keeps its first delegate. A shadow limit never waits, so it stays local.
    pub(super) fn start_delegating(&self, delegate: &Arc<dyn OwnerClient>) {
        let _ = self.delegate.set(Arc::clone(delegate));
        self.is_delegating.store(!self.plan.shadow, Ordering::SeqCst);
    }

    pub(super) fn stop_delegating(&self) {
        self.is_delegating.store(false, Ordering::SeqCst);
    }

    /// The process that decides in place of this limiter, if any.
    pub(crate) fn active_delegate(&self) -> Option<&dyn OwnerClient> {
        let is_delegating = self.is_delegating.load(Ordering::Relaxed);
        is_delegating.then(|| self.delegate.get()).flatten().map(|delegate| &**delegate)
    }

    /// Takes `cost` tokens of `key` for a request in another process. `now` is called again after a query
    /// to the key's owner. The other process counts a rejection, and this process an admission.
    #[doc(hidden)]
    pub async fn grant_delegated(
        &self,
        key: KeyHash,
        cost: u32,
        now: impl Fn() -> Instant,
    ) -> OwnerReply {
        if self.is_metered() {
            return self.check_delegated(key, cost, now).await;
        }
        let key = TableKey::new(key.0);
        let mut decision = self.lock(key, now()).with_cost(cost).take().into_decision();
        if let Decision::Ask(request) = decision {
            let reply = self.asker().ask_tokens(request, TokenTerms::immediate(cost)).await;
            decision = self.apply_reply((request, cost), reply, now());
        }
        let level = self.lock(key, now()).level();
        match decision {
            Decision::Admit => OwnerReply::Granted { level },
            Decision::Refuse { .. } | Decision::Ask(_) => OwnerReply::Refused { level },
        }
    }
}
