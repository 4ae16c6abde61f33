//! Serves the rate limit requests of old processes in the current process.

use std::sync::Arc;

use tidegate_base::common::{KeyHash, LimitId, time};
use tidegate_limits::cluster_api::DelegatedCharge;
use tidegate_limits::request_limits::RequestLimit;
use tidegate_limits::{Algorithm, LimiterRegistry, OwnerReply};

use crate::lifecycle::upgrade::link::Responder;
use crate::lifecycle::upgrade::protocol::TokenReply;
use crate::state::ActiveConfig;

/// Counts the requests of old processes in this process's limiters.
pub(crate) struct DelegatedLimits {
    config: Arc<ActiveConfig>,
    limiters: Arc<LimiterRegistry>,
}

impl DelegatedLimits {
    pub(crate) fn new(config: Arc<ActiveConfig>, limiters: Arc<LimiterRegistry>) -> Self {
        DelegatedLimits { config, limiters }
    }

    /// Decides a `Request::Token` in the current process. If a reload has removed the limit, the old
    /// process decides from its own table.
    pub(in crate::lifecycle::upgrade) async fn grant_token(
        self: Arc<Self>,
        (limit, key, cost): (LimitId, KeyHash, u32),
        responder: Responder,
    ) {
        let reply = if let Some((current, quota)) = self.find_limit(limit) {
            current.grant_delegated(quota, key, cost, time::now).await
        } else if let Some(limiter) = self.limiters.find(limit) {
            limiter.grant_delegated(key, cost, time::now).await
        } else {
            OwnerReply::Nobody
        };
        match reply {
            OwnerReply::Granted { level } => {
                responder.reply(TokenReply { granted: true, level }).await
            }
            OwnerReply::Refused { level } => {
                responder.reply(TokenReply { granted: false, level }).await
            }
            OwnerReply::Nobody => responder.fail("unknown limit".to_owned()).await,
        }
    }

    /// Applies a `Request::Charge` in the current process.
    pub(in crate::lifecycle::upgrade) async fn apply_charge(
        self: Arc<Self>,
        charge: DelegatedCharge,
        responder: Responder,
    ) {
        let Some((limit, _)) = self.find_limit(charge.limit) else {
            return responder.fail("unknown limit".to_owned()).await;
        };
        limit.charge(charge.key, charge.plan.as_deref(), charge.cost, time::now());
        responder.reply(()).await;
    }

    /// The HTTP limit that continues the old process's limit or tier `id`, and the quota of `id`.
    fn find_limit(&self, id: LimitId) -> Option<(Arc<RequestLimit>, Algorithm)> {
        let (current, quota) = self.limiters.resolve_delegated(id)?;
        let snapshot = self.config.snapshot();
        let mut limits =
            snapshot.rules.iter().flat_map(|rule| &rule.http).flat_map(|http| http.limits());
        let limit = limits.find(|limit| limit.plan().limit.id == current)?;
        Some((Arc::clone(limit), quota))
    }
}
