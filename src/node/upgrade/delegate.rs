//! Forwards an old process's rate limit decisions to the current process.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::link::{CallError, Link, Responder};
use super::protocol::{Request, TokenReply};
use crate::base::{KeyHash, LimitId, time};
use crate::traffic::{LimiterRegistry, OwnerClient, OwnerFuture, OwnerReply, OwnerRequest};

/// After this time, the local table decides. The current process may itself wait 2.5 s for the
/// key's owner.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The limiters' client for the current process.
#[derive(Default)]
pub(super) struct TokenDelegate(watch::Sender<Option<Arc<Link>>>);

impl TokenDelegate {
    pub(super) fn set_link(&self, link: Option<Arc<Link>>) {
        self.0.send_replace(link);
    }

    pub(super) fn has_link(&self) -> bool {
        self.0.borrow().is_some()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Arc<Link>>> {
        self.0.subscribe()
    }

    /// Returns `None` if the local table must decide.
    async fn request_token(&self, request: Request) -> Option<TokenReply> {
        let mut links = self.0.subscribe();
        loop {
            let link = links.borrow_and_update().clone()?;
            match link.call(&request).await {
                // The link is about to be replaced or removed. After a failed upgrade, that happens
                // once this process has rejoined its peers and can decide correctly.
                Err(CallError::Closed) => links.changed().await.ok()?,
                result => return result.ok(),
            }
        }
    }
}

impl OwnerClient for TokenDelegate {
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        self.ask_tokens(request, 1)
    }

    fn ask_tokens(&self, request: OwnerRequest, cost: u32) -> OwnerFuture<'_> {
        Box::pin(async move {
            let OwnerRequest::Token(report) = request else { return OwnerReply::Nobody };
            let cost = (cost > 1).then_some(cost);
            let request = Request::Token { limit: report.limit, key: report.key, cost };
            match timeout(TOKEN_TIMEOUT, self.request_token(request)).await {
                Ok(Some(TokenReply { granted: true, level })) => OwnerReply::Granted { level },
                Ok(Some(TokenReply { granted: false, level })) => OwnerReply::Refused { level },
                Ok(None) | Err(_) => OwnerReply::Nobody,
            }
        })
    }
}

/// Decides a [`Request::Token`] in the current process. If a reload has removed the limit, the old
/// process decides from its own table.
pub(super) async fn grant_token(
    limiters: Arc<LimiterRegistry>,
    (limit, key, cost): (LimitId, KeyHash, u32),
    responder: Responder,
) {
    let reply = match limiters.find(limit) {
        Some(limiter) => limiter.grant_delegated(key, cost, time::now).await,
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
