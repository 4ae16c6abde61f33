//! `http.request_buffer`: reads a request body before a backend connection is taken, so that a slow
//! client does not occupy a backend's worker.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use tidegate_base::common::time;
use tidegate_http::message::Framing;
use tidegate_http::transport::body::yield_to_reactor;
use tidegate_net::ByteCounter as _;

use super::Request;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::UploadError;
use crate::http::filter::RequestContext;
use crate::http::response::respond::send_continue;
use crate::http::route::Route;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{Pump, YIELD_BUDGET_BYTES};
use crate::outcome::Reason;
use crate::survey::live_connection::Activity;

/// Whether the body of `request` may fit into a buffer of `limit` bytes, and can be waited for. The
/// client of a gRPC call or a WebSocket may need a response before it finishes sending.
pub(in crate::http) fn applies(request: &Request, limit: usize) -> bool {
    let may_fit = match request.head.body {
        Framing::Length(length) => length <= limit as u64,
        Framing::Chunked => limit > 0,
        Framing::None | Framing::UntilClose => false,
    };
    may_fit && request.body.is_some() && request.grpc.is_none() && request.upgrade.is_none()
}

/// Reads the request body until it ends or exceeds the buffer of `route`. A complete body gets a
/// `Content-Length`, unless it has trailers, which HTTP/1.1 can send only after chunks.
///
/// # Errors
/// The body is invalid or too slow, the client disconnected, or the node is out of memory.
pub(in crate::http) async fn read(
    cx: &mut RequestContext<'_>,
    route: &Route,
) -> Result<(), ProxyError> {
    let bandwidth = cx.bandwidth(route);
    let [rule_pacer, route_pacer] = bandwidth.as_deref().map_or([None; 2], ClientBandwidth::upload);
    let mut pump = Pump::new([rule_pacer, route_pacer, None]);
    cx.request.head.remove_expectation();
    restart_timer(cx);
    let result = poll_fn(|task| poll_body(task, cx, &mut pump, route.request_buffer)).await;
    let Some(body) = &cx.request.body else { return result };
    let (reader, length) = (&body.reader, body.reader.length());
    if result.is_err() {
        cx.record.moved(length, 0);
        // The rest of the body would be taken for the next request.
        (cx.request.body, cx.request.keep_alive) = (None, false);
    } else if reader.has_ended() && reader.trailers().is_none_or(|trailers| trailers.is_empty()) {
        cx.request.head.body = if length == 0 { Framing::None } else { Framing::Length(length) };
    }
    result
}

/// Reads the request body into its buffer. Ready with `Ok` when the body has ended or exceeds
/// `limit`, in which case the rest is streamed later.
fn poll_body(
    task: &mut Context<'_>,
    cx: &mut RequestContext<'_>,
    pump: &mut Pump<'_>,
    limit: usize,
) -> Poll<Result<(), ProxyError>> {
    send_continue(task, cx);
    // A write error recurs when the body is read.
    let _ = cx.client.poll_flush(task);
    cx.record.report(Activity::Relaying, |_| ());
    if !cx.session.listener.worker.memory.admit() {
        return Poll::Ready(Err(ProxyError::proxy(503, Reason::MemoryLimit).with_retry_after(1)));
    }
    let Some(body) = &mut cx.request.body else { return Poll::Ready(Ok(())) };
    // One more byte shows whether a body of unknown length ends at the limit.
    let overflow = limit + 1;
    let step = overflow.min(body.buffered_len() + YIELD_BUDGET_BYTES);
    let polled = pump.poll_buffer(task, cx.client, body, step);
    body.charge_to(cx.session.memory());
    if let Poll::Ready(result) = polled {
        return Poll::Ready(result.map_err(|error| UploadError::from_body_error(error).into()));
    }
    if body.is_full(overflow) {
        return Poll::Ready(Ok(()));
    }
    let has_used_budget = body.is_full(step);
    if pump.take_active() {
        restart_timer(cx);
    }
    if has_used_budget {
        return yield_to_reactor(task);
    }
    ready!(cx.timer.poll(task));
    let reason = cx.timeouts().timeout_reason(time::now(), RequestReason::BodyTimeout);
    Poll::Ready(Err(ProxyError::client(408, reason)))
}

/// Restarts the timeout for the next part of the request body. It is `first_byte_timeout`, as for a
/// body that is streamed.
fn restart_timer(cx: &mut RequestContext<'_>) {
    let timeouts = cx.timeouts();
    cx.timer.set(timeouts.deadline_after(time::now(), timeouts.first_byte()));
}
