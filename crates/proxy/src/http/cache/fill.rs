//! The task that fetches one response for the cache.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::cache::{Abandonment, Coalescing, Fill, FillWaiter, Joined, Store, Stored};
use tidegate_http::cache_rules::directives::Directives;
use tidegate_http::cache_rules::freshness::{Usability, is_error_status};
use tidegate_http::cache_rules::status::{CacheResult, ForwardReason};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{sleep, sleep_until};

use super::fill_request::FillRequest;
use super::response::{Body, CachedResponse};
use super::sink::{FillPlan, FillResult, FillSink, LeaderEvent};
use super::{origin, owner};
use crate::http::error::ProxyError;
use crate::http::meter::Meter;
use crate::outcome::Reason;
use crate::worker::context::WorkerContext;

/// Room for a few attempts and interim responses, and for the result.
const LEADER_QUEUE_LEN: usize = 8;
/// How long a fill continues without a client that waits for it.
const MAX_UNATTENDED: Duration = Duration::from_secs(120);

/// The handle of the request that started a fill. Dropping it leaves the fill to its other waiters.
pub(super) struct Leader {
    events: mpsc::Receiver<LeaderEvent>,
    interest: Option<FillWaiter>,
    pub(super) reason: ForwardReason,
}

impl Leader {
    /// Waits for progress, or for the result. If the backend fails, the result is a stale
    /// response if one may cover for it.
    pub(super) async fn next(&mut self, request: &FillRequest) -> LeaderEvent {
        let mut result = match self.events.recv().await {
            Some(LeaderEvent::Done(result)) => result,
            Some(progress) => return progress,
            None => Box::new(FillResult::new(request, Err(ProxyError::proxy(500, Reason::Panic)))),
        };
        // `Some` marks a failure, and contains the backend's status if there was a response.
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
    let owner = request.remote_owner();
    let coalescing =
        Coalescing::Shared { vary: vary.unwrap_or_default(), is_remote: owner.is_some() };
    if let Joined::Leader(fill) =
        store.join((key, &request.fields()), stale, coalescing, time::now())
    {
        let plan = FillPlan {
            stale: stale.cloned(),
            is_shared: true,
            owner,
            _permit: None,
            meter: None,
            is_passthrough: false,
            reason: ForwardReason::Stale,
        };
        tokio::spawn(run(FillSink::new(Arc::clone(request), fill, plan, None), Some(permit)));
    }
}

/// The task of a fill: fetches the response through the node that owns the URL, or else from a
/// backend, and stops early if the response is no longer wanted. `permit` is set for a background
/// fetch, which no request waits for.
async fn run(mut sink: FillSink, permit: Option<OwnedSemaphorePermit>) {
    let (request, abandonment) = (Arc::clone(&sink.request), sink.fill.abandonment());
    let store = sink.plan.is_shared.then_some(&*request.store);
    let meter = sink.plan.meter.clone();
    let fetched = async {
        // Boxed, because most fills do not use it.
        let is_done = match sink.plan.owner {
            Some(owner) => Box::pin(owner::fetch(&mut sink, owner)).await,
            None => false,
        };
        if !is_done {
            origin::fetch_from_backend(&mut sink).await;
        }
    };
    tokio::select! {
        biased;
        () = fetched => {}
        () = wait_until_unwanted(&abandonment, store, permit, meter.as_ref()) => {}
        never = wake_on_cuts(&request.worker) => match never {},
    }
}

/// Resolves when the fetch should be cancelled because no request waits for it. A shared fetch, for
/// which `store` is set, may continue for `MAX_UNATTENDED`, so that a slow backend still fills the
/// cache. A metered fetch continues until its drain deadline.
async fn wait_until_unwanted(
    abandonment: &Abandonment,
    store: Option<&Store>,
    mut permit: Option<OwnedSemaphorePermit>,
    meter: Option<&Meter>,
) {
    loop {
        abandonment.wait().await;
        let drain_deadline = meter.and_then(Meter::start_draining);
        if let Some(_permit) = permit.take().or_else(|| store?.allow_abandoned_fetch()) {
            sleep(MAX_UNATTENDED).await;
        }
        if let Some(deadline) = drain_deadline {
            sleep_until(deadline.into()).await;
        }
        // Another request may have joined during the sleeps.
        if abandonment.confirm() {
            return;
        }
    }
}

/// Makes the task check whether its backend's connections must close, whenever client connections do.
async fn wake_on_cuts(worker: &WorkerContext) -> Infallible {
    loop {
        worker.cuts_changed.notified().await;
    }
}

/// The stored response for `request`, if it may replace an error.
pub(super) fn stale_for_error(request: &FillRequest) -> Option<CachedResponse> {
    let now = time::now();
    let stored = request.find_stored(now)?;
    let usability = stored.entry.usability(now, &Directives::default());
    let is_usable = stored.entry.admits(&request.credentials)
        && matches!(usability, Usability::WhileRevalidating | Usability::OnError);
    let source = (CacheResult::Stale, Some(ForwardReason::Stale));
    is_usable
        .then(|| CachedResponse::shared(stored.entry, Body::Complete(stored.content), source, now))
}
