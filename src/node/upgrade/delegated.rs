//! Serves the rate limit requests of old processes in the current process.

use std::sync::Arc;

use super::link::Responder;
use super::protocol::TokenReply;
use crate::base::{KeyHash, LimitId, time};
use crate::node::instance::Node;
use crate::traffic::OwnerReply;
use crate::traffic::cluster_api::DelegatedCharge;
use crate::traffic::request_limits::RequestLimit;

/// Decides a `Request::Token` in the current process. If a reload has removed the limit, the old
/// process decides from its own table.
pub(super) async fn grant_token(
    node: Arc<Node>,
    (limit, key, cost): (LimitId, KeyHash, u32),
    responder: Responder,
) {
    let reply = match node.rule_deps.limiters.find(limit) {
        Some(limiter) => {
            let reply = limiter.grant_delegated(key, cost, time::now).await;
            if matches!(reply, OwnerReply::Granted { .. })
                && !limiter.is_metered()
                && let Some(parent) = find_limit(&node, limit)
            {
                parent.mirror(&limiter, key, cost, time::now());
            }
            reply
        }
        None => OwnerReply::Nobody,
    };
    match reply {
        OwnerReply::Granted { level } => responder.reply(TokenReply { granted: true, level }).await,
        OwnerReply::Refused { level } => {
            responder.reply(TokenReply { granted: false, level }).await
        }
        OwnerReply::Nobody => responder.fail("unknown limit".to_owned()).await,
    }
}

/// Applies a `Request::Charge` in the current process.
pub(super) async fn apply_charge(node: Arc<Node>, charge: DelegatedCharge, responder: Responder) {
    let Some(limit) = find_limit(&node, charge.limit) else {
        return responder.fail("unknown limit".to_owned()).await;
    };
    limit.charge(charge.key, charge.plan.as_deref(), charge.cost, time::now());
    responder.reply(()).await;
}

/// The HTTP limit that has the ID `id`, or a tier with that ID.
fn find_limit(node: &Node, id: LimitId) -> Option<Arc<RequestLimit>> {
    let snapshot = node.snapshot.current();
    let mut limits =
        snapshot.rules.iter().flat_map(|rule| &rule.http).flat_map(|http| http.limits());
    limits.find(|limit| limit.limiters().any(|limiter| limiter.plan().id == id)).cloned()
}
