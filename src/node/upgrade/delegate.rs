//! Forwards an old process's rate limit decisions to the current process.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use super::link::{Link, Responder};
use super::protocol::{Request, TokenReply};
use crate::base::{KeyHash, LimitId, time};
use crate::traffic::{LimiterRegistry, OwnerClient, OwnerFuture, OwnerReply, OwnerRequest};

/// After this time, the local table decides. The current process may itself wait 2.5 s for the
/// key's owner.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The limiters' client for the current process.
#[derive(Default)]
pub(super) struct TokenDelegate(Mutex<Option<Arc<Link>>>);

impl TokenDelegate {
    pub(super) fn set_link(&self, link: Option<Arc<Link>>) {
        *self.0.lock() = link;
    }
}

impl OwnerClient for TokenDelegate {
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        let link = self.0.lock().clone();
        Box::pin(async move {
            let (Some(link), OwnerRequest::Token(report)) = (link, request) else {
                return OwnerReply::Nobody;
            };
            let request = Request::Token { limit: report.limit, key: report.key };
            match timeout(TOKEN_TIMEOUT, link.call(&request)).await {
                Ok(Ok(TokenReply { granted: true, level })) => OwnerReply::Granted { level },
                Ok(Ok(TokenReply { granted: false, level })) => OwnerReply::Refused { level },
                Ok(Err(_)) | Err(_) => OwnerReply::Nobody,
            }
        })
    }
}

/// Decides a [`Request::Token`] in the current process. If a reload has removed the limit, the old
/// process decides from its own table.
pub(super) async fn grant_token(
    limiters: Arc<LimiterRegistry>,
    (limit, key): (LimitId, KeyHash),
    responder: Responder,
) {
    let reply = match limiters.find(limit) {
        Some(limiter) => limiter.grant_delegated(key, time::now).await,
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
