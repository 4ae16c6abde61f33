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
use crate::net::h2::{Link, ServerStream};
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
const RAPID_RESET: Duration = Duration::from_millis(100);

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
    link: &Link,
    timer: Option<Timer>,
) -> Pin<Box<impl Future<Output = (StreamEnd, Timer)> + use<'c>>> {
    let Http2Client { session, facts, .. } = *client;
    let (mut parts, body) = request.into_parts();
    join_cookies(&mut parts.headers);
    let mut stream = ServerStream::new(body, response, link.clone());
    let is_bodiless = stream.is_bodiless(task);
    let mut stream = MessageStream::from(Box::new(stream) as Box<dyn SharedStream>);
    let worker = &session.listener.worker;
    let snapshot = worker.snapshot.load();
    let reader = RequestReader {
        connection: facts.connection,
        client: session.client,
        identity: facts.identity(),
        rule: &client.rule,
        http: &client.http,
        worker,
        snapshot: &snapshot,
        accepts_http2: false,
    };
    let protocol = parts.extensions.get::<Protocol>();
    let websocket = protocol.map(|_| worker.http.lock().websocket());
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
            let is_call = content_type.is_some_and(|value| is_grpc(value.as_bytes()));
            request.grpc = is_call.then(|| GrpcCall::new(&[]));
            request
        }
    };
    match client.revoked {
        Some(revoked) => request.rejection = Some(revoked.error()),
        None => connection_access::enforce(&mut request, facts, &client.rule, &snapshot),
    }
    request.websocket_accept = websocket.map(|websocket| websocket.accept.into());
    let (rule, http) = (Arc::clone(&client.rule), Arc::clone(&client.http));
    Box::pin(async move {
        let due = request.started + http.options.header_timeout;
        let mut timer = timer.map_or_else(|| Timer::new(due), |timer| timer.reuse(due));
        let started = request.started;
        // No backend needs to hear of a stream that is already reset.
        let is_reset =
            poll_fn(|task| Poll::Ready(stream.poll_gone(task, started).is_ready())).await;
        let serving = {
            let mut cx = RequestContext {
                client: &mut stream,
                facts,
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
    let Http2Client { session, facts, rule, .. } = client;
    let head = RequestHead { version: Version::Http2, ..partial::of("", "", None) };
    let (error, peer) = (ProxyError::from(rejection), (session.client, facts.connection));
    let request = Request::malformed(error, &head, peer, &session.listener.worker);
    RequestRecord::new(session, rule, &request).finish(error.status, error.reason, error.side);
}

/// Ends or resets the stream after its request was served.
async fn finish(
    stream: &mut MessageStream,
    request: &Request,
    disposition: Disposition,
    timer: &mut Timer,
    timeout: Duration,
) -> StreamEnd {
    let elapsed = || time::now().saturating_duration_since(request.started);
    let is_complete = match (disposition, &request.grpc) {
        (Disposition::Ended(outcome), _) if outcome.reason == Reason::ClientGone => {
            return if elapsed() < RAPID_RESET { StreamEnd::RapidReset } else { StreamEnd::Served };
        }
        // A status tells a gRPC client more than a reset.
        (Disposition::Reset(outcome), Some(call)) if stream.unsent_len() == 0 => stream
            .downcast_mut::<ServerStream>()
            .is_some_and(|stream| stream.abort_with(call.abort_trailers(elapsed(), outcome))),
        (disposition, _) => !matches!(disposition, Disposition::Reset(_)),
    };
    wait(timer, timeout, |task| stream.poll_end(task, is_complete).map(drop)).await;
    // Dropping a stream that the client has not ended would reset it. Many clients end a body with a
    // separate frame, and some that are still sending would not read their response. A full window
    // stops them.
    if let Some(stream) = stream.downcast_mut::<ServerStream>() {
        wait(timer, LINGER_TIMEOUT, |task| stream.poll_discard(task)).await;
    }
    StreamEnd::Served
}

/// Waits at most `timeout` for `poll`. It is usually ready at once, and the timer is not touched.
async fn wait(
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
