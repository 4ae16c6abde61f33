//! The task that fetches one response for the cache.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::base::time;
use crate::cache::{Fill, FillWaiter, Joined, Sharing, Stored};
use crate::http::cache::directives::Directives;
use crate::http::cache::freshness::{Usability, is_error_status};
use crate::http::cache::status::{CacheResult, ForwardReason};
use crate::proxy::http::error::ProxyError;
use crate::proxy::outcome::Reason;

use super::fill_request::FillRequest;
use super::response::CachedResponse;
use super::sink::{FillPlan, FillResult, FillSink, LeaderEvent};
use super::{origin, owner};

/// Room for a few interim responses, and for the result.
const LEADER_QUEUE_LEN: usize = 8;

/// The handle of the request that started a fill. Dropping it leaves the fill to its other waiters.
pub(super) struct Leader {
    events: mpsc::Receiver<LeaderEvent>,
    interest: Option<FillWaiter>,
    reason: ForwardReason,
}

impl Leader {
    /// Waits for an interim response, or for the result. If the backend fails, the result is a stale
    /// response if one may cover for it.
    pub(super) async fn next(&mut self, request: &FillRequest) -> LeaderEvent {
        let mut result = match self.events.recv().await {
            Some(LeaderEvent::Done(result)) => result,
            Some(interim) => return interim,
            None => Box::new(FillResult::new(request, Err(ProxyError::proxy(500, Reason::Panic)))),
        };
        let failure = match &mut result.response {
            Ok(response) => {
                response.interest = self.interest.take();
                let status = response.head.stored().status;
                is_error_status(status).then_some(Some(status))
            }
            Err(_) => Some(None),
        };
        if let Some(forward_status) = failure
            && let Some(mut stale) = stale_for_error(request)
        {
            stale.status.forward_reason = Some(self.reason);
            stale.status.forward_status = forward_status;
            result.response = Ok(stale);
        }
        LeaderEvent::Done(result)
    }
}

/// Starts `fill` for `request`, which waits for its result.
pub(super) fn start(request: &Arc<FillRequest>, fill: Fill, plan: FillPlan) -> Leader {
    let (sender, events) = mpsc::channel(LEADER_QUEUE_LEN);
    let leader = Leader { events, interest: Some(fill.subscribe()), reason: plan.reason };
    tokio::spawn(run(FillSink::new(Arc::clone(request), fill, plan, Some(sender)), None));
    leader
}

/// Revalidates `stale`, or else fetches the whole response, without a client that waits for it. Does
/// nothing if such a fill is running, or if too many others are.
pub(super) fn start_in_background(request: &Arc<FillRequest>, stale: Option<&Stored>) {
    let (store, key) = (&request.store, &request.key);
    let Some(permit) = store.allow_background_fetch() else { return };
    let resource = store.peek(&key.url);
    let vary = resource.as_ref().and_then(|resource| resource.vary(&key.context));
    let sharing = Sharing::ByHeaders(vary.unwrap_or_default());
    if let Joined::Leader(fill) = store.join((key, &request.fields()), stale, sharing, time::now())
    {
        let reason = ForwardReason::Stale;
        let plan =
            FillPlan { stale: stale.cloned(), is_shared: true, is_passthrough: false, reason };
        tokio::spawn(run(FillSink::new(Arc::clone(request), fill, plan, None), Some(permit)));
    }
}

/// Fetches the response. When no request is waiting any more, a shared fill continues in the
/// background, so that a backend that is slower than its clients' timeouts still fills the cache.
async fn run(mut sink: FillSink, permit: Option<OwnedSemaphorePermit>) {
    let (abandoned, is_shared) = (sink.fill.abandoned(), sink.plan.is_shared);
    let store = Arc::clone(&sink.request.store);
    let cancelled = async {
        abandoned.await;
        let permit = permit.or_else(|| store.allow_background_fetch().filter(|_| is_shared));
        if permit.is_some() {
            pending::<()>().await;
        }
    };
    let fetched = async {
        // Boxed, because most fills do not use it.
        let uses_owner =
            is_shared && sink.request.settings.is_cluster_wide && sink.request.connection.is_some();
        if !(uses_owner && Box::pin(owner::fetch(&mut sink)).await) {
            origin::fetch_from_backend(&mut sink).await;
        }
    };
    tokio::select! {
        biased;
        () = fetched => {}
        () = cancelled => {}
    }
}

/// The stored response for `request`, if it may replace an error.
fn stale_for_error(request: &FillRequest) -> Option<CachedResponse> {
    let now = time::now();
    let stored = request.find_stored(now)?;
    let is_usable = request.requester.accepts(&stored.entry.freshness)
        && stored.entry.has_failed()
        && stored.entry.usability(now, &Directives::default()) == Usability::WhileRevalidating;
    is_usable.then(|| CachedResponse::from_store(&stored, CacheResult::Stale, now))
}
