//! One stream of an HTTP/2 client: its request, from the head to the end of the response.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::header::CONTENT_TYPE;
use bytes::Bytes;
use h2::RecvStream;
use h2::ext::Protocol;
use h2::server::SendResponse;

use crate::base::time;
use crate::http::grpc::is_grpc;
use crate::http::h2::flood::StreamRejection;
use crate::http::h2::request::{Tunnel, join_cookies, read, read_partial};
use crate::http::message::{RequestHead, Version};
use crate::http::partial;
use crate::net::h2::{ClientTransport, ServerStream};
use crate::net::{MessageStream, SharedStream};
use crate::proxy::http::connection_access;
use crate::proxy::http::disposition::Disposition;
use crate::proxy::http::error::ProxyError;
use crate::proxy::http::exchange;
use crate::proxy::http::filter::RequestContext;
use crate::proxy::http::grpc_call::GrpcCall;
use crate::proxy::http::record::RequestRecord;
use crate::proxy::http::request::{Request, RequestReader};
use crate::proxy::http::stream::BodyStart;
use crate::proxy::http::timer::Timer;
use crate::proxy::outcome::Reason;

use super::Http2Client;

/// A stream that is reset within this time counts as a rapid reset.
const RAPID_RESET_THRESHOLD: Duration = Duration::from_millis(100);

/// How long a client that got its response while it was still sending has to read it.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// How a stream ended, for the connection's flood protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamEnd {
    Served,
    RapidReset,
}

/// Reads a request, and returns the future that serves it. `timer` is a spare one to reuse.
pub(super) fn accept<'c>(
    task: &mut Context<'_>,
    (request, response): (::http::Request<RecvStream>, SendResponse<Bytes>),
    client: &Http2Client<'c>,
    link: &ClientTransport,
    timer: Option<Timer>,
) -> Pin<Box<impl Future<Output = (StreamEnd, Timer)> + use<'c>>> {
    let Http2Client { session, info, .. } = *client;
    let (mut parts, body) = request.into_parts();
    join_cookies(&mut parts.headers);
    let mut stream = ServerStream::new(body, response, link.clone());
    let is_bodiless = stream.has_no_body(task);
    let mut stream = MessageStream::from(Box::new(stream) as Box<dyn SharedStream>);
    let worker = &session.listener.worker;
    let snapshot = worker.snapshot.load();
    let reader = RequestReader {
        connection: info.connection,
        client: session.client,
        identity: info.identity(),
        rule: &client.rule,
        http: &client.http,
        worker,
        snapshot: &snapshot,
        accepts_http2: false,
    };
    let protocol = parts.extensions.get::<Protocol>();
    let websocket = protocol.map(|_| worker.http.lock().new_websocket_handshake());
    let tunnel = protocol.zip(websocket.as_ref());
    let tunnel = tunnel
        .map(|(protocol, websocket)| Tunnel { protocol: protocol.as_str(), key: &websocket.key });
    let mut fields = Vec::with_capacity(parts.headers.len() + 1);
    let mut request = match read(&parts, tunnel, is_bodiless, &mut fields, &reader.limits()) {
        Ok(head) if is_bodiless || tunnel.is_some() => reader.read(task, &head, BodyStart::None),
        Ok(head) => reader.read(task, &head, BodyStart::Http2(&mut stream)),
        Err(error) => {
            let mut request = reader.malformed(error, &read_partial(&parts));
            let content_type = parts.headers.get(CONTENT_TYPE);
            let is_grpc_call = content_type.is_some_and(|value| is_grpc(value.as_bytes()));
            request.grpc = is_grpc_call.then(|| GrpcCall::new(&[]));
            request
        }
    };
    match client.revoked {
        Some(revoked) => request.rejection = Some(revoked.error()),
        None => connection_access::enforce(&mut request, info, &client.rule, &snapshot),
    }
    request.websocket_accept = websocket.map(|websocket| websocket.accept.into());
    let (rule, http) = (Arc::clone(&client.rule), Arc::clone(&client.http));
    Box::pin(async move {
        let header_deadline = request.started_at + http.options.header_timeout;
        let mut timer =
            timer.map_or_else(|| Timer::new(header_deadline), |timer| timer.reuse(header_deadline));
        let started = request.started_at;
        // A stream that is already reset is not forwarded to a backend.
        let is_reset =
            poll_fn(|task| Poll::Ready(stream.poll_disconnected(task, started).is_ready())).await;
        let serving = {
            let mut cx = RequestContext {
                client: &mut stream,
                info,
                session,
                rule: &rule,
                http: &http,
                timer: &mut timer,
                record: RequestRecord::new(session, &rule, &request),
                request: &mut request,
                permit: None,
            };
            if is_reset {
                cx.finish_disconnected();
                drop(cx);
                return (StreamEnd::RapidReset, timer);
            }
            exchange::run(cx)
        };
        let disposition = serving.await;
        let timeout = http.options.header_timeout.max(Duration::from_secs(1));
        (finish(&mut stream, &request, disposition, &mut timer, timeout).await, timer)
    })
}

/// Records a request that the `h2` crate rejected. Its head is not available.
pub(super) fn record_rejection(client: &Http2Client<'_>, rejection: StreamRejection) {
    let Http2Client { session, info, rule, .. } = client;
    let head = RequestHead { version: Version::Http2, ..partial::minimal_head("", "", None) };
    let (error, peer) = (ProxyError::from(rejection), (session.client, info.connection));
    let request = Request::malformed(error, &head, peer, &session.listener.worker);
    RequestRecord::new(session, rule, &request).finish(error.status, error.reason, error.side);
}

/// Ends or resets the stream after its request was served, waiting at most `timeout` for that.
/// Returns `RapidReset` if the client cancelled the request within `RAPID_RESET_THRESHOLD`.
async fn finish(
    stream: &mut MessageStream,
    request: &Request,
    disposition: Disposition,
    timer: &mut Timer,
    timeout: Duration,
) -> StreamEnd {
    let elapsed = || time::now().saturating_duration_since(request.started_at);
    let is_complete = match (disposition, &request.grpc) {
        (Disposition::Ended(outcome), _) if outcome.reason == Reason::ClientGone => {
            return if elapsed() < RAPID_RESET_THRESHOLD {
                StreamEnd::RapidReset
            } else {
                StreamEnd::Served
            };
        }
        // A status is more informative to a gRPC client than a reset.
        (Disposition::Reset(outcome), Some(call)) if stream.unsent_len() == 0 => {
            stream.downcast_mut::<ServerStream>().is_some_and(|stream| {
                stream.abort_with_trailers(call.abort_trailers(elapsed(), outcome))
            })
        }
        (disposition, _) => !matches!(disposition, Disposition::Reset(_)),
    };
    poll_with_timeout(timer, timeout, |task| stream.poll_end(task, is_complete).map(drop)).await;
    // Dropping a stream that the client has not ended would reset it. Many clients end a body with a
    // separate frame, and some that are still sending would not read their response. A full window
    // stops them.
    if let Some(stream) = stream.downcast_mut::<ServerStream>() {
        poll_with_timeout(timer, LINGER_TIMEOUT, |task| stream.poll_discard(task)).await;
    }
    StreamEnd::Served
}

/// Waits at most `timeout` for `poll`. It is usually ready immediately, and the timer stays unset.
async fn poll_with_timeout(
    timer: &mut Timer,
    timeout: Duration,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>,
) {
    let mut is_waiting = false;
    poll_fn(|task| {
        if poll(task).is_ready() {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut is_waiting, true) {
            timer.set(time::now() + timeout);
        }
        timer.poll(task)
    })
    .await;
}
