//! Limits the concurrent requests of a route. Requests over the limit can wait in a FIFO queue.

use std::future::{pending, poll_fn};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::{PoolKey, time};
use tidegate_limits::{CapDenial, CapReached, ConnectionCaps, Permit};
use tokio::time::{sleep, sleep_until};

use super::context::RequestContext;
use crate::http::error::ProxyError;
use crate::http::response::reply::Reply;
use crate::http::route::RouteParts;
use crate::listener::admission::{self, CLIENT_DISCONNECTED};
use crate::outcome::{Outcome, Reason, Side};
use crate::plan::http_plan::top_level_name;

/// Interval between requests for the permit that the first waiter lacks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(in crate::http) struct ConcurrencyFilter {
    /// The route's limit comes before its parent's, so that a request in the route's queue does not
    /// occupy a slot of the parent.
    limits: [Option<RouteLimit>; 2],
}

struct RouteLimit {
    caps: Arc<ConnectionCaps>,
    /// The name of the route that has the limit.
    route: Box<str>,
}

impl ConcurrencyFilter {
    /// Returns `None` if neither the `route` nor its parent has a concurrency limit.
    pub(super) fn new(route: &str, parts: &RouteParts) -> Option<Self> {
        let limits = [(&parts.caps, route), (&parts.parent_caps, top_level_name(route))]
            .map(|(caps, route)| Some(RouteLimit { caps: caps.clone()?, route: route.into() }));
        limits.iter().any(Option::is_some).then_some(ConcurrencyFilter { limits })
    }

    /// Acquires a permit under each limit.
    pub(super) async fn on_request(&self, cx: &mut RequestContext<'_>) -> Result<(), Reply> {
        let mut permits = [None, None];
        for (limit, permit) in self.limits.iter().zip(&mut permits) {
            if let Some(limit) = limit {
                *permit = limit.acquire(cx).await?;
            }
        }
        cx.permit = Some(Arc::new(permits));
        Ok(())
    }
}

impl RouteLimit {
    /// Acquires a permit, waiting in the queue if necessary.
    async fn acquire(&self, cx: &mut RequestContext<'_>) -> Result<Option<Permit>, ProxyError> {
        let caps = &self.caps;
        // A new request must not overtake the queue.
        let denial = match (!caps.has_waiting()).then(|| caps.acquire(cx.request.client.ip())) {
            Some(Ok(permit)) => return Ok(Some(permit)),
            Some(Err(denial)) => Some(denial),
            None => None,
        };
        let acquired = out_of_line(|| wait_for_permit(cx, self, denial)).await;
        acquired.map_err(|outcome| self.reject(cx, outcome))
    }

    /// The error for a request that got no permit: 504 after its deadline, 429 at the per-client
    /// limit, and otherwise 503 with `Retry-After`. The last two are recorded as rejections.
    fn reject(&self, cx: &mut RequestContext<'_>, outcome: Outcome) -> ProxyError {
        if outcome.reason == Reason::ClientGone {
            return ProxyError::CLIENT_GONE;
        }
        if let Some(expiry) = cx.timeouts().expired_reason(time::now()) {
            return ProxyError::proxy(504, expiry);
        }
        cx.record.set_rejected_by(&PoolKey::route(&cx.rule.plan.name.0, &self.route).to_string());
        admission::record_cap_rejection(&self.caps, cx.request.client.ip(), outcome.reason);
        match outcome.reason {
            Reason::ClientCap => ProxyError::from_outcome(429, outcome),
            _ => ProxyError::from_outcome(503, outcome)
                .with_retry_after(self.caps.retry_after(time::now())),
        }
    }
}

/// Waits for a concurrency permit. If this node has just denied one (`denial`), the cluster is
/// queried first. The request then waits in the route's queue, if there is one. `Ok(None)` means
/// that a reload removed the limit in the meantime.
async fn wait_for_permit(
    cx: &RequestContext<'_>,
    limit: &RouteLimit,
    denial: Option<CapDenial>,
) -> Result<Option<Permit>, Outcome> {
    let caps = &limit.caps;
    if let Some(denial) = denial {
        let ip = cx.request.client.ip();
        match admission::request_permit(caps, ip, denial, cx.client.watch()).await {
            Err(outcome) if outcome.reason == Reason::RuleCap && caps.queue().size > 0 => {}
            result => return result.map(Some),
        }
    }
    wait_in_queue(cx, &limit.route, Arc::clone(caps)).await
}

/// Waits in the route's FIFO queue for a concurrency permit. Fails if the queue is full, the wait
/// times out or the client disconnects. `Ok(None)` means that a reload removed the limit.
async fn wait_in_queue(
    cx: &RequestContext<'_>,
    route: &str,
    mut caps: Arc<ConnectionCaps>,
) -> Result<Option<Permit>, Outcome> {
    let queue_full = || Outcome::new(Reason::QueueFull, Side::Proxy);
    let ip = cx.request.client.ip();
    let mut entry = caps.enter_queue(time::now()).ok_or_else(queue_full)?;
    let mut disconnected = pin!(cx.client.watch().wait_for_disconnect());
    let wait_deadline = time::now() + caps.queue().timeout;
    let wait_deadline =
        cx.timeouts().deadline().map_or(wait_deadline, |deadline| deadline.min(wait_deadline));
    let mut timeout = pin!(sleep_until(wait_deadline.into()));
    let mut last_denial = None;
    loop {
        let acquired = tokio::select! {
            // A client that has disconnected gets no permit, even if one has just become free.
            biased;
            () = &mut disconnected => return Err(CLIENT_DISCONNECTED),
            () = poll_fn(|cx| entry.poll_turn(cx)) => caps.acquire(ip),
            permit = poll_for_permit(&caps, ip, last_denial) => Ok(permit?),
            () = &mut timeout => return Err(Outcome::new(Reason::QueueTimeout, Side::Proxy)),
            new_caps = wait_for_new_caps(cx, route, &caps) => {
                let Some(new_caps) = new_caps else { return Ok(None) };
                if !new_caps.is_waited_for(&entry) {
                    entry = new_caps.enter_queue(time::now()).ok_or_else(queue_full)?;
                }
                caps = new_caps;
                last_denial = None;
                caps.recheck_queue();
                continue;
            }
        };
        let acquired = match acquired {
            Ok(permit) => Ok(permit),
            Err(denial) => {
                last_denial = Some(denial);
                if denial.cap == CapReached::Total {
                    continue;
                }
                admission::request_permit(&caps, ip, denial, cx.client.watch()).await
            }
        };
        match acquired {
            Ok(permit) => {
                entry.served(time::now());
                return Ok(Some(permit));
            }
            Err(outcome) if outcome.reason != Reason::RuleCap => return Err(outcome),
            Err(_) => {}
        }
    }
}

/// Requests a permit repeatedly after the first waiter's `denial`. The key's owner normally sends it
/// without a request, but it may have failed. The permit can also be in use in a replaced process.
async fn poll_for_permit(
    caps: &Arc<ConnectionCaps>,
    ip: IpAddr,
    denial: Option<CapDenial>,
) -> Result<Permit, CapReached> {
    let Some(denial @ CapDenial { request: Some(_), .. }) = denial else { return pending().await };
    loop {
        sleep(POLL_INTERVAL).await;
        match admission::request_until_granted(caps, ip, denial).await {
            Err(CapReached::Total) => {}
            result => return result,
        }
    }
}

/// Waits until a reload changes the route's concurrency limits `caps`. Returns the new limits, or
/// `None` if the route no longer has any.
async fn wait_for_new_caps(
    cx: &RequestContext<'_>,
    route: &str,
    caps: &Arc<ConnectionCaps>,
) -> Option<Arc<ConnectionCaps>> {
    loop {
        // Created before the rule is read, so that no reload is missed.
        let reloaded = cx.session.listener.worker.reloaded.notified();
        let rule = cx.session.reloaded_rule(cx.rule);
        let http = rule.as_ref().and_then(|rule| rule.http.as_ref());
        // If the route was removed, the request was admitted by the old one and keeps waiting.
        if let Some(route) = http.and_then(|http| http.route(route))
            && route.parts.caps.as_ref().is_none_or(|new_caps| !Arc::ptr_eq(new_caps, caps))
        {
            return route.parts.caps.clone();
        }
        reloaded.await;
    }
}
