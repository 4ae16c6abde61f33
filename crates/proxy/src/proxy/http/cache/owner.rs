//! Fetches the response of a fill through the node that owns its URL.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustls::pki_types::ServerName;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::auth::PeerKeys;
use crate::base::time;
use crate::cache::FetchTimes;
use crate::cache::peer::message::{Message, PeerRequest, PeerResponse};
use crate::cache::peer::{CacheNode, PeerResult, PeerStream, PeerTimeouts};
use crate::http::cache::status::CacheResult;
use crate::http::cache::stored_head::StoredHead;
use crate::net;
use crate::proxy::http::error::{ProxyError, RequestReason};

use super::fill_request::FillRequest;
use super::reopen;
use super::sink::FillSink;

const LOG_TARGET: &str = "tidegate::proxy::http::cache::owner";

/// How long the owner may be silent once clients are receiving the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a head without a body is held back. Only then can later requests see that it has stalled.
const MAX_HOLD: Duration = Duration::from_secs(5);

/// A connection on which the owner has accepted a request.
struct Relay {
    stream: PeerStream,
    _permit: OwnedSemaphorePermit,
}

/// How the owner ended an exchange.
enum Ending {
    /// The connection can carry another fetch.
    Complete(PeerResult, PeerStream),
    /// The rest of the response was not wanted.
    Abandoned(PeerResult),
}

/// Fetches the response into `sink` from `owner`. Returns `false` if the request must go
/// to a backend instead, in which case no client has received anything.
pub(super) async fn fetch(sink: &mut FillSink, owner: CacheNode) -> bool {
    let (request, sent_at) = (Arc::clone(&sink.request), time::now());
    let Some(cache) = &request.route.cache else { return false };
    let (peers, worker) = (&cache.node.peers, &request.worker);
    let (address, keys) = (owner.address, peers.keys.load_full());
    let permit = worker.http.lock().cache_peers.start_fetch(address, sent_at);
    let Some((permit, keys)) = permit.zip(keys).filter(|_| !owner.is_suspect) else {
        peers.fetches[PeerResult::Skipped as usize].fetch_add(1, Relaxed);
        return false;
    };
    let message = Message::Fetch(Box::new(peer_request(&request, cache.digest)));
    let timeouts = **peers.timeouts.load();
    let exchange = async {
        let (stream, reply) =
            timeout(timeouts.accept, send(&request, address, &keys, &message)).await??;
        receive(sink, Relay { stream, _permit: permit }, reply, sent_at, timeouts).await
    };
    let result = match exchange.await {
        Ok(Ending::Complete(result, stream)) => {
            worker.http.lock().cache_peers.put(address, stream, time::now());
            result
        }
        Ok(Ending::Abandoned(result)) => result,
        Err(error) => {
            tracing::debug!(target: LOG_TARGET, owner = %address, %error, "cannot fetch through the cache owner");
            if sink.is_published() {
                sink.interrupt();
            } else {
                worker.http.lock().cache_peers.record_failure(address, time::now());
            }
            PeerResult::Failed
        }
    };
    peers.fetches[result as usize].fetch_add(1, Relaxed);
    sink.is_published()
}

fn peer_request(request: &FillRequest, route_digest: u64) -> PeerRequest {
    PeerRequest {
        rule: request.rule.plan.name.to_string(),
        route_digest,
        url: request.key.url.clone(),
        context: request.key.context.clone(),
        requester: request.requester,
        client: request.client.0,
        path: request.head.path.clone(),
        query: request.head.query.clone(),
        fields: request.head.fields.clone(),
    }
}

/// Sends `message` on an idle or a new connection, and returns that with the owner's first reply.
async fn send(
    request: &FillRequest,
    owner: SocketAddr,
    keys: &PeerKeys,
    message: &Message,
) -> io::Result<(PeerStream, Message)> {
    let exchange = async |mut stream: PeerStream| {
        message.write(&mut stream).await?;
        let reply = Message::read(&mut stream).await?;
        io::Result::Ok((stream, reply))
    };
    let idle = request.worker.http.lock().cache_peers.take(owner);
    // An idle connection fails if the owner has closed it or has restarted.
    if let Some(stream) = idle.filter(|stream| keys.trusts(stream.get_ref().1))
        && let Ok(accepted) = exchange(stream).await
    {
        return Ok(accepted);
    }
    let socket = net::connect(owner, &request.rule.pool.plan().tcp).await?;
    let connector = TlsConnector::from(Arc::clone(&keys.client));
    exchange(Box::new(connector.connect(ServerName::from(owner.ip()), socket).await?)).await
}

/// Passes the owner's response to `sink`. `message` is its first reply.
async fn receive(
    sink: &mut FillSink,
    mut relay: Relay,
    mut message: Message,
    sent_at: Instant,
    timeouts: PeerTimeouts,
) -> io::Result<Ending> {
    while message == Message::Heartbeat {
        message = timeout(timeouts.silence, Message::read(&mut relay.stream)).await??;
    }
    let response = match message {
        Message::Head(response) => *response,
        Message::Declined => return Ok(Ending::Complete(PeerResult::Declined, relay.stream)),
        Message::TimedOut => {
            sink.fail(ProxyError::upstream(504, RequestReason::FirstByteTimeout));
            return Ok(Ending::Complete(PeerResult::Ok, relay.stream));
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    let mut held = VecDeque::new();
    // After a slow head, as in long polling, a second request would only time out.
    if time::now() < sent_at + timeouts.reopen
        && reopen::may_be_stream(sink, &response)
        && reopen::detect_stream(&mut relay.stream, &mut held, timeouts).await?
        && sink.is_leader_waiting()
    {
        // Boxed, because the future is large and rarely needed.
        match Box::pin(reopen::replace_relay(sink, relay, &held, timeouts.reopen)).await {
            Some(kept) => relay = kept,
            None => return Ok(Ending::Abandoned(PeerResult::Declined)),
        }
    }
    let Some(is_storable) = start(sink, response, sent_at) else {
        return Ok(Ending::Abandoned(PeerResult::Declined));
    };
    if !is_storable {
        // The request must not be repeated: its URL may be valid only once.
        sink.publish();
    }
    // Any other head is held back until the body starts, so that the request can still go to a backend.
    let publish_at = time::now() + MAX_HOLD;
    loop {
        let silence = if sink.is_published() { BODY_TIMEOUT } else { timeouts.silence };
        let message = match held.pop_front() {
            Some(message) => message,
            None => timeout(silence, Message::read(&mut relay.stream)).await??,
        };
        let data = match message {
            Message::Data(data) => data,
            Message::Heartbeat if is_storable => {
                if time::now() >= publish_at {
                    sink.publish();
                }
                continue;
            }
            // The client of a silent stream may have disconnected.
            Message::Heartbeat => Bytes::new(),
            Message::End(trailers) => {
                sink.finish(Some(trailers).filter(|trailers| !trailers.is_empty()));
                sink.publish();
                return Ok(Ending::Complete(PeerResult::Ok, relay.stream));
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        sink.append(&data);
        sink.publish();
        if !sink.is_body_complete() && !poll_fn(|cx| sink.poll_demand(cx)).await {
            return Ok(Ending::Abandoned(PeerResult::Ok));
        }
    }
}

/// Passes the head to `sink`, and returns whether the response may be stored. Returns `None` if this
/// node has purged it since the owner fetched it.
fn start(sink: &mut FillSink, response: PeerResponse, sent_at: Instant) -> Option<bool> {
    // The owner measured these when the request arrived, so the results are never too late.
    let time_of = |ago_us| sent_at.checked_sub(Duration::from_micros(ago_us));
    let head = time_of(response.fetched_ago_us)?;
    let arrival = head.checked_add(Duration::from_micros(response.age_offset_us))?;
    let times = FetchTimes {
        head,
        body: time_of(response.body_fetched_ago_us)?,
        arrival: (!response.is_arriving).then(|| arrival.min(time::now())),
    };
    let PeerResponse { status, reason, fields, framing, replaces_error, .. } = response;
    if sink.request.store.is_purged(&sink.request.key.url, fields.iter(), times.body) {
        return None;
    }
    let head = StoredHead { status, reason: reason.into(), fields };
    let fields = Vec::from_iter(head.fields.iter());
    let entry = sink.start(&head.with_fields(&fields, framing), times, CacheResult::Peer);
    if let Some(entry) = entry.as_ref().filter(|_| replaces_error) {
        entry.record_failure(time::now());
    }
    Some(entry.is_some())
}
