//! Serves one request: runs the route's filters, then forwards the request or replies locally.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::time;
use tidegate_http::message::Framing;
use tidegate_http::template::{Template, Values};
use tidegate_http::uri::path::has_dot_segments;

use super::downstream::disposition::Disposition;
use super::downstream::forwarded_client::ForwardedClient;
use super::error::{ProxyError, RequestReason};
use super::filter::{RequestContext, ResponseSource, block, quota_wait, refund_quota, shows_quota};
use super::forward::forward;
use super::request::buffer;
use super::response::end::{deliver, is_blocked};
use super::response::reply::Reply;
use super::response::respond::{OutgoingResponse, send_continue, send_response};
use super::route::Action;
use super::{cache, mirror, plaintext};
use crate::outcome::{Reason, Side};
use crate::worker::registry::CloseReason;

/// Maximum size of an unwanted request body that is read to keep the connection open. Sending more
/// costs a client more than reconnecting.
const MAX_DISCARD_BYTES: u64 = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the request of `cx`.
pub(super) fn run(cx: RequestContext<'_>) -> impl Future<Output = Disposition> {
    // This is not an `async fn`, which would store `cx` twice.
    let mut guard = ResetUnlessFinished { cx, is_finished: false };
    async move {
        let guard = &mut guard;
        continue_empty_upload(&mut guard.cx).await;
        let forwarded_client = ForwardedClient::of(&guard.cx);
        let result = {
            let mut serving = pin!(dispatch(&mut guard.cx));
            poll_fn(|task| match serving.as_mut().poll(task) {
                Poll::Pending if forwarded_client.is_some_and(ForwardedClient::is_cut) => {
                    Poll::Ready(None)
                }
                polled => polled.map(Some),
            })
            .await
        };
        let disposition = match result {
            Some(Ok(disposition)) => disposition,
            Some(Err(reply)) => out_of_line(|| send_reply(&mut guard.cx, reply)).await,
            // A proxy in front would take a reset without a response for a failure of this node.
            None if guard.cx.record.response_start().is_none() => {
                guard.cx.request.is_last = true;
                let reply = ProxyError::client(403, Reason::Banned).into();
                out_of_line(|| send_reply(&mut guard.cx, reply)).await
            }
            None => {
                guard.cx.record.finish_aborted(Reason::BanCut);
                Disposition::Reset(CloseReason::Ban.into())
            }
        };
        guard.is_finished = true;
        disposition
    }
}

/// Resets the client's connection if the request is cancelled. A response without a length ends
/// with its connection, and would look complete after an orderly close.
struct ResetUnlessFinished<'c> {
    cx: RequestContext<'c>,
    is_finished: bool,
}

impl Drop for ResetUnlessFinished<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.cx.client.reset_on_close();
        }
        if self.cx.request.comparison.is_some() {
            mirror::finish(&mut self.cx);
        }
        if self.cx.session.listener.worker.active_tap().is_some() {
            self.cx.record.offer_to_late_tail(self.cx.request);
        }
        let RequestContext { request, record, rule, .. } = &mut self.cx;
        if request.trace.is_some()
            && let Some(result) = record.conclude()
        {
            request.end_trace(&rule.plan.name.0, result, record.ended_at());
        }
    }
}

/// Runs the filters and the route's action. The error is the local reply that is still to be sent.
async fn dispatch(cx: &mut RequestContext<'_>) -> Result<Disposition, Reply> {
    if let Some(error) = cx.request.rejection {
        block::record(cx, error);
        return Err(error.into());
    }
    // The token of a validation request can expire before its headers are complete.
    let route = match cx.request.route_in(cx.http) {
        Some(route) if !cx.session.is_validation_only() => route,
        _ => {
            let Some(response) = cx.request.acme_response.take() else {
                return match plaintext::redirect(&cx.rule.plan, cx.request) {
                    Some(redirect) if !cx.session.is_validation_only() => Err(redirect),
                    _ => Ok(Disposition::Close),
                };
            };
            cx.request.is_last |= cx.session.is_validation_only();
            return Err(Reply::AcmeChallenge(response));
        }
    };
    // Only forwarded requests are rejected, because a local response costs no more than a 503.
    if route.is_forwarding() && !cx.session.listener.worker.memory.admit() {
        // Closing an HTTP/1 connection frees its memory too.
        cx.request.is_last = true;
        return Err(ProxyError::proxy(503, Reason::MemoryLimit).with_retry_after(1).into());
    }
    for filter in &route.filters {
        if !filter.skips_on_request() {
            filter.on_request(cx).await?;
        }
    }
    Err(match &route.action {
        Action::Forward(groups) => {
            if route.request_buffer > 0 && buffer::applies(cx.request, route.request_buffer) {
                out_of_line(|| buffer::read(cx, &route)).await?;
            }
            if let Some(mirror) = &route.parts.mirror {
                mirror::start(cx, &route, mirror);
            }
            if route.cache.is_some()
                && let Some(disposition) = out_of_line(|| cache::serve(cx, &route, groups)).await?
            {
                return Ok(disposition);
            }
            return Ok(forward(cx, &route, groups).await?);
        }
        // Any success would tell an HTTP/2 client that its WebSocket is open.
        Action::Respond(fixed)
            if (200..300).contains(&fixed.status) && cx.request.websocket_accept.is_some() =>
        {
            ProxyError::client(501, RequestReason::NoWebSocket).into()
        }
        Action::Respond(fixed) => Reply::Fixed(Arc::clone(fixed)),
        Action::Redirect { to: target, status } => {
            redirect(target, *status, &cx.request.template_values(cx.info.identity()))
        }
    })
}

/// The reply of a route that redirects to `target`.
pub(super) fn redirect(target: &Template, status: u16, values: &Values<'_>) -> Reply {
    let mut location = Vec::new();
    target.write(&mut location, values);
    match target.max_group() > 0 && leaves_its_path(&location) {
        true => ProxyError::client(400, RequestReason::BadPath).into(),
        false => Reply::Redirect { status, location: location.into() },
    }
}

/// Whether the path of `location` has a dot segment, which a capture can form from part of a name.
fn leaves_its_path(location: &[u8]) -> bool {
    let path = location.split(|byte| matches!(byte, b'?' | b'#')).next().unwrap_or_default();
    has_dot_segments(&String::from_utf8_lossy(path))
}

/// Sends a 100 response if the client expects one and has no body. Many backends skip it then, and
/// botocore misreads the next response on its connection. nginx also generates it.
fn continue_empty_upload(cx: &mut RequestContext<'_>) -> impl Future<Output = ()> {
    poll_fn(move |task| {
        if cx.request.head.body == Framing::None {
            send_continue(task, cx);
        }
        Poll::Ready(())
    })
}

/// Ends the request with a response that the proxy generates, and logs it. A small unread request
/// body is discarded to keep the connection open. Returns what to do with the client's connection.
async fn send_reply(cx: &mut RequestContext<'_>, reply: Reply) -> Disposition {
    if let Some(meter) = &cx.record.meter {
        match reply {
            // The client can give up or fail at will, which must not make the backend's work free.
            Reply::Error(error) if error.is_cancellation() || error.side == Side::Client => {
                meter.refund_if_unsent()
            }
            _ => meter.refund(),
        }
    }
    // The wait comes first, because the owner's count would replace the refund in the local table.
    if shows_quota(&reply)
        && let Some(wait) = quota_wait(cx)
    {
        wait.await;
    }
    refund_quota(cx, &reply);
    match reply {
        Reply::Error(ProxyError::CLIENT_GONE) => return cx.finish_disconnected(),
        Reply::Error(error) if error == ProxyError::DROPPED || error.is_cut() => {
            cx.record.finish(error.status, error.reason, error.side);
            return Disposition::Reset(error.outcome());
        }
        Reply::Error(error @ ProxyError::UNPROCESSED) => {
            if let Some(stream) = cx.client.inbound() {
                stream.refuse();
                cx.record.finish(error.status, error.reason, error.side);
                return Disposition::Reset(error.outcome());
            }
        }
        Reply::Error(error)
            if error.has_reason(Reason::QueueFull) || error.has_reason(Reason::QueueTimeout) =>
        {
            cx.record.is_shed_as_intended =
                cx.request.ticket.as_ref().is_some_and(|ticket| ticket.is_shed_as_intended());
        }
        _ => {}
    }
    let unread_body = cx.request.body.as_ref().filter(|body| !body.reader.has_ended());
    let has_unread_body = unread_body.is_some();
    let keep_alive = cx.may_keep_alive()
        && unread_body.is_none_or(|body| {
            // A client that expected a 100 and got another response may never send its body.
            body.reader.remaining().is_some_and(|length| length <= MAX_DISCARD_BYTES)
                && !cx.request.awaits_continue
        });
    let is_written = poll_fn(|task| {
        let outgoing = OutgoingResponse::without_body(ResponseSource::Local(&reply), keep_alive);
        Poll::Ready(send_response(task, cx, outgoing).is_ok_and(|sent| sent.is_written))
    })
    .await;
    let (status, reason, side) = reply.outcome();
    if !is_written {
        let disconnect = ProxyError::CLIENT_GONE;
        cx.record.finish(status, disconnect.reason, disconnect.side);
        return Disposition::Ended(disconnect.outcome());
    }
    if is_blocked(cx)
        && let Err(error) = deliver(cx).await
    {
        cx.record.finish(status, error.reason, error.side);
        return Disposition::Reset(error.outcome());
    }
    cx.record.finish(status, reason, side);
    match (keep_alive, has_unread_body) {
        (true, true) => discard_body(cx).await,
        (true, false) => Disposition::KeepAlive(cx.record.ended_at()),
        (false, _) => Disposition::Close,
    }
}

/// Reads the rest of the request body, which would otherwise be taken for the next request.
fn discard_body(cx: &mut RequestContext<'_>) -> impl Future<Output = Disposition> {
    cx.timer.set(time::now() + DISCARD_TIMEOUT);
    poll_fn(move |task| {
        // A write error recurs on the next read from the client.
        let _ = cx.client.poll_flush(task);
        match cx.request.body.as_mut().map(|body| body.reader.poll_discard(task, cx.client)) {
            None | Some(Poll::Ready(Ok(()))) => Poll::Ready(Disposition::KeepAlive(time::now())),
            Some(Poll::Ready(Err(_))) => Poll::Ready(Disposition::Close),
            Some(Poll::Pending) => cx.timer.poll(task).map(|()| Disposition::Close),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<'c, F: Future>(_: impl FnOnce(RequestContext<'c>) -> F) -> usize {
        size_of::<F>()
    }

    /// The future is written for each request, and a larger one causes more cache misses.
    #[test]
    fn request_future_is_small() {
        let size = future_size(run);
        println!("run {size}, context {}", size_of::<RequestContext<'_>>());
        assert!(size <= 1392, "{size} bytes");
    }
}
