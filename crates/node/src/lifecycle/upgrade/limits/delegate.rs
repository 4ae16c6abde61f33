//! Forwards an old process's rate limit decisions and other changes to the current process.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tidegate_limits::cluster_api::DelegatedCharge;
use tidegate_limits::{OwnerClient, OwnerFuture, OwnerReply, OwnerRequest, TokenTerms};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lifecycle::upgrade::link::{CallError, Link};
use crate::lifecycle::upgrade::protocol::{Request, TokenReply};

/// After this time, the local table decides. The current process may itself wait 2.5 s for the
/// key's owner.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The limiters' client for the current process.
#[derive(Default)]
pub(crate) struct TokenDelegate {
    link: watch::Sender<Option<Arc<Link>>>,
    /// Delivers charges, because a worker's runtime can stop as soon as its last request ends.
    runtime: OnceLock<Handle>,
    /// Each delivery in flight has a receiver.
    deliveries: watch::Sender<()>,
}

impl TokenDelegate {
    pub(in crate::lifecycle::upgrade) fn set_link(&self, link: Option<Arc<Link>>) {
        self.runtime.get_or_init(Handle::current);
        self.link.send_replace(link);
    }

    pub(super) fn has_link(&self) -> bool {
        self.link.borrow().is_some()
    }

    pub(in crate::lifecycle::upgrade) fn subscribe(&self) -> watch::Receiver<Option<Arc<Link>>> {
        self.link.subscribe()
    }

    /// Sends `request` to the current process, and returns whether that has accepted it. This
    /// process does not exit before the future has ended.
    pub(in crate::lifecycle::upgrade) fn deliver(
        &self,
        request: Request,
    ) -> impl Future<Output = bool> + use<> {
        let (links, in_flight) = (self.subscribe(), self.deliveries.subscribe());
        async move {
            let _in_flight = in_flight;
            call::<()>(links, request).await.is_some()
        }
    }

    /// Waits until no delivery is in flight.
    pub(in crate::lifecycle::upgrade) async fn all_delivered(&self) {
        self.deliveries.closed().await;
    }
}

impl OwnerClient for TokenDelegate {
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        self.ask_tokens(request, TokenTerms::immediate(1))
    }

    /// Requests `cost` tokens from the current process. The reply `Nobody` means that no decision
    /// arrived, so the local table must decide.
    fn ask_tokens(&self, request: OwnerRequest, terms: TokenTerms) -> OwnerFuture<'_> {
        let cost = terms.cost;
        Box::pin(async move {
            let OwnerRequest::Token(report) = request else { return OwnerReply::Nobody };
            let cost = (cost > 1).then_some(cost);
            let request = Request::Token { limit: report.limit, key: report.key, cost };
            match timeout(TOKEN_TIMEOUT, call(self.subscribe(), request)).await {
                Ok(Some(TokenReply { granted: true, level })) => OwnerReply::Granted { level },
                Ok(Some(TokenReply { granted: false, level })) => OwnerReply::Refused { level },
                Ok(None) | Err(_) => OwnerReply::Nobody,
            }
        })
    }

    /// Sends `charge` to the current process in the background. Calls `on_failure` if it cannot be
    /// delivered or is rejected.
    fn forward_charge(&self, charge: DelegatedCharge, on_failure: Box<dyn FnOnce() + Send>) {
        let Some(runtime) = self.runtime.get() else { return on_failure() };
        let delivery = self.deliver(Request::Charge(charge));
        runtime.spawn(async move {
            if !delivery.await {
                on_failure();
            }
        });
    }
}

/// Sends `request` to the current process. Returns `None` if this process must handle it instead.
async fn call<T: DeserializeOwned>(
    mut links: watch::Receiver<Option<Arc<Link>>>,
    request: Request,
) -> Option<T> {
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
