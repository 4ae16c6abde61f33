//! Fetches missing and expired certificates from peers, so that the first clients of a new node do
//! not get a self-signed one.

use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;
use tokio::sync::Semaphore;

use super::context::Context;
use crate::barrier::StartupTopic;
use crate::peers::exchange::Outcome;

/// Each concurrent comparison can transfer the same records.
const MAX_COMPARISONS: usize = 3;
/// A transfer keeps the listeners closed until no record has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct CertificateTopic {
    context: Context,
    slots: Semaphore,
    /// The number of on-demand records, and the time in the wait at which it last grew.
    growth: Mutex<(usize, Duration)>,
}

impl CertificateTopic {
    pub(super) fn new(context: Context) -> Self {
        let slots = Semaphore::new(MAX_COMPARISONS);
        CertificateTopic { context, slots, growth: Mutex::default() }
    }

    /// Whether the certificate of any managed name is missing or has expired.
    fn lacks_certificate(&self) -> bool {
        let state = self.context.acme.state.lock();
        let now_ms = time::unix_ms();
        state.replica.managed().any(|(_, entry)| {
            let is_account = entry.record.key.name.is_none();
            !is_account && entry.validity().is_none_or(|validity| validity.not_after_ms <= now_ms)
        })
    }
}

impl StartupTopic for CertificateTopic {
    fn name(&self) -> &'static str {
        "certificates"
    }

    fn is_needed(&self, plan: &Plan) -> bool {
        plan.acme.may_order()
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let _slot = self.slots.acquire().await;
            !self.lacks_certificate() || self.context.compare(peer).await != Outcome::Failed
        })
    }

    /// On-demand names can be numerous, so the wait continues for as long as they arrive.
    fn is_busy(&self, waited: Duration) -> bool {
        let count = self.context.acme.state.lock().replica.on_demand_len();
        let mut growth = self.growth.lock();
        if count > growth.0 {
            *growth = (count, waited);
        }
        let is_fetching = self.slots.available_permits() < MAX_COMPARISONS;
        is_fetching && count > 0 && waited < growth.1 + IDLE_TIMEOUT
    }
}
