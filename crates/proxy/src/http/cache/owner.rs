//! Fetches the response of a fill through the node that owns its URL.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, time};
use tidegate_http::cache::peer::message::{Message, PeerRequest};
use tidegate_http::cache::peer::{CacheNode, PeerResult, PeerStream, PeerTimeouts};
use tokio::time::timeout;

use super::peer_receiver::{Delivery, buffer_body, receive_head, skip_heartbeats, stream_body};
use super::sink::FillSink;
use super::{lease, peer_client};
use crate::http::backend_head::BackendHead;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::BodyEnd;
use crate::http::trace::{Purpose, Trace};

const LOG_TARGET: &str = "tidegate::proxy::http::cache::owner";

/// How the owner ended an exchange.
enum Ending {
    /// The connection can carry another fetch.
    Complete(PeerResult, PeerStream),
    /// The rest of the response was not wanted.
    Abandoned(PeerResult),
    /// The owner has granted a lease on this connection.
    Leased(PeerStream),
}

/// Fetches the response into `sink` from `owner`. Returns `false` if the request must go
/// to a backend instead, in which case no client has received anything.
pub(super) async fn fetch(sink: &mut FillSink, owner: CacheNode) -> bool {
    let (request, sent_at) = (Arc::clone(&sink.request), time::now());
    let Some(cache) = &request.route.cache else { return false };
    let (peers, worker) = (&cache.node.peers, &request.worker);
    let (address, keys) = (owner.address, peers.keys.load_full());
    let permit = if owner.is_suspect {
        None
    } else {
        worker.http.lock().cache_peers.start_fetch(address, sent_at)
    };
    let Some((permit, keys)) = permit.zip(keys) else {
        peers.fetches[PeerResult::Skipped as usize].fetch_add(1, Relaxed);
        return false;
    };
    let trace = request.trace.as_ref().map(|trace| trace.fork(Purpose::CachePeer));
    let recording = trace.as_ref().and_then(|trace| trace.recording.as_deref());
    if let Some(recording) = recording {
        recording.start_attempt("GET", BackendSocket::Tcp(address), true, sent_at);
    }
    let message = Message::Fetch(Box::new(peer_request(sink, cache.digest, trace.as_ref())));
    let timeouts = **peers.timeouts.load();
    let exchange = async {
        let idle = worker.http.lock().cache_peers.take(address);
        let pool_plan = request.rule.pool.plan();
        let sending = peer_client::send(idle, (address, &pool_plan.tcp), &keys, &message);
        let (stream, reply) = timeout(timeouts.accept, sending).await??;
        receive(sink, stream, reply, sent_at, timeouts).await
    };
    let result = match exchange.await {
        Ok(Ending::Complete(result, stream)) => {
            worker.http.lock().cache_peers.put(address, stream, time::now());
            result
        }
        Ok(Ending::Abandoned(result)) => result,
        Ok(Ending::Leased(stream)) => {
            lease::start_upload(sink, (address, stream), permit, timeouts);
            PeerResult::Ok
        }
        Err(error) => {
            tracing::debug!(target: LOG_TARGET, owner = %address, %error, "cannot fetch through the cache owner");
            // Clients that already have the head must get the rest of the body from a backend.
            if sink.is_published() {
                sink.interrupt();
            } else {
                worker.http.lock().cache_peers.record_failure(address, time::now());
            }
            PeerResult::Failed
        }
    };
    if let Some(recording) = recording {
        recording.end_attempt((result == PeerResult::Failed).then_some("peer_failed"), time::now());
    }
    peers.fetches[result as usize].fetch_add(1, Relaxed);
    sink.is_published()
}

/// Builds the message that requests the response from the node that owns the URL. It carries the
/// trace context, unless the route sets `traceparent` itself.
fn peer_request(sink: &FillSink, route_digest: u64, trace: Option<&Trace>) -> PeerRequest {
    let request = &sink.request;
    let edits = &request.route.request_edits.edits;
    let mut traced_fields = None;
    if let Some(trace) = trace
        && !edits.replaces("traceparent")
    {
        let mut head = BackendHead::default();
        request.head.write(&mut trace.propagate(&mut head, edits), |_| true, std::iter::empty());
        traced_fields = Some(head.fields);
    }
    PeerRequest {
        rule: request.rule.plan.name.to_string(),
        route_digest,
        url: request.key.url.clone(),
        context: request.key.context.clone(),
        requester: request.requester,
        credentials: request.credentials.clone(),
        client: request.client.0,
        hash_key: request.hash_key,
        path: request.head.path.clone(),
        query: request.head.query.clone(),
        is_traced: traced_fields.is_some(),
        fields: traced_fields.unwrap_or_else(|| request.head.fields.clone()),
        stale_uses: lease::stale_uses(&sink.plan),
    }
}

/// Passes the owner's response to `sink`. `message` is its first reply.
async fn receive(
    sink: &mut FillSink,
    mut stream: PeerStream,
    mut message: Message,
    sent_at: Instant,
    timeouts: PeerTimeouts,
) -> io::Result<Ending> {
    if message == Message::Heartbeat {
        message = skip_heartbeats(&mut stream, timeouts).await?;
    }
    let response = match message {
        Message::Head(response) => *response,
        Message::Lease => return Ok(Ending::Leased(stream)),
        Message::Declined => return Ok(Ending::Complete(PeerResult::Declined, stream)),
        Message::TimedOut => {
            sink.fail(ProxyError::upstream(504, RequestReason::FirstByteTimeout));
            return Ok(Ending::Complete(PeerResult::Ok, stream));
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    let Some(delivery) = receive_head(sink, response, sent_at) else {
        return Ok(Ending::Abandoned(PeerResult::Declined));
    };
    if delivery != Delivery::Streamed {
        if buffer_body(sink, &mut stream, delivery, timeouts).await? {
            return Ok(Ending::Complete(PeerResult::Ok, stream));
        }
        // The body is too slow or too large to buffer, so this node fetches it from a backend.
        sink.interrupt();
        return Ok(Ending::Abandoned(PeerResult::Declined));
    }
    Ok(match stream_body(sink, &mut stream, timeouts).await? {
        BodyEnd::Complete => Ending::Complete(PeerResult::Ok, stream),
        BodyEnd::Abandoned => Ending::Abandoned(PeerResult::Ok),
    })
}
