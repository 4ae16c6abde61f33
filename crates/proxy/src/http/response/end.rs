//! Ends a request whose response head was sent, and decides what happens to its connection.

use std::future::poll_fn;

use tidegate_http::forward::ClientFraming;
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::message::{Framing, Version};
use tidegate_net::RelayIo as _;

use crate::http::downstream::disposition::Disposition;
use crate::http::downstream::graceful_close::{delivery_timeout, flush_stream};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::FetchOutcome;
use crate::http::filter::RequestContext;
use crate::outcome::{Outcome, Reason, Side};

/// Logs a response that was sent completely, and returns what to do with the client's connection.
pub(in crate::http) fn finish(
    cx: &mut RequestContext<'_>,
    framing: ClientFraming,
    outcome: FetchOutcome,
) -> Disposition {
    match outcome.last_failure {
        None => cx.record.finish_with_sent_status(Reason::Ok.into(), Side::Client),
        Some(reason) => cx.record.finish_with_sent_status(reason, Side::Upstream),
    }
    if outcome.is_request_sent && framing.keep_alive {
        Disposition::KeepAlive(cx.record.ended_at())
    } else if outcome.is_request_sent && !cx.request.keep_alive && cx.client.can_close_cleanly() {
        // The client sends nothing more, so closing immediately cannot discard the response.
        Disposition::Ended(Outcome::new(Reason::Ok, Side::Proxy))
    } else {
        Disposition::Close
    }
}

/// Logs a response that failed after its head was sent. The client's connection is closed
/// normally if the framing reveals the truncation, and is reset otherwise.
pub(in crate::http) fn abort(
    cx: &mut RequestContext<'_>,
    framing: ClientFraming,
    error: ProxyError,
) -> Disposition {
    if error == ProxyError::CLIENT_GONE {
        let reason = cx.stream_error().unwrap_or(error.reason);
        cx.record.finish_with_sent_status(reason, error.side);
        return Disposition::Ended(error.outcome());
    }
    if let (Some(call), RequestReason::BodyTooLarge) = (&cx.request.grpc, error.reason) {
        call.set_status(GrpcStatus::ResourceExhausted);
    }
    cx.record.finish_with_sent_status(error.reason, error.side);
    let shows_truncation = error.has_reason(Reason::AnswerTruncated)
        && framing.framing != Framing::UntilClose
        && cx.request.head.version < Version::Http2;
    match shows_truncation {
        true => Disposition::CloseTruncated(error.outcome()),
        false => Disposition::Reset(error.outcome()),
    }
}

/// Whether QUIC's flow control holds back the end of the response.
#[inline]
pub(in crate::http) fn is_blocked(cx: &RequestContext<'_>) -> bool {
    cx.request.head.version == Version::Http3 && !cx.client.close_signals_end()
}

/// Waits for a [blocked](is_blocked) response, so that the request's log line can show a failure.
pub(in crate::http) async fn deliver(cx: &mut RequestContext<'_>) -> Result<(), ProxyError> {
    if !flush_stream(cx.client, cx.timer, delivery_timeout(cx.rule)).await {
        return Err(ProxyError::proxy(504, Reason::IdleTimeout));
    }
    // The wait also ends if the client cancels the stream.
    poll_fn(|task| cx.client.poll_flush(task)).await.map_err(|_| ProxyError::CLIENT_GONE)
}
