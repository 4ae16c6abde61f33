//! Serves the fetches of other nodes on `cluster.cache_addr`.
//!
//! The first node has applied the access rules, limits and authentication. The owner responds from its
//! cache or its backends, and never forwards to another node.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::base::{ClientAddr, time};
use crate::cache::peer::message::{Message, PeerRequest, PeerResponse};
use crate::cache::{CacheKey, Caches, KeyPrefix};
use crate::http::cache::status::CacheResult;
use crate::net::h2::ClientKey;
use crate::net::{self, PauseCause};
use crate::proxy::http::timeouts::Timeouts;
use crate::proxy::worker_context::WorkerContext;

use super::backend_head::BackendHead;
use super::fill_request::FillRequest;
use super::resolve::{Lookup, Resolution, resolve};
use super::response::{Body, CachedResponse, Head, framing_of};
use super::sink::LeaderEvent;

const LOG_TARGET: &str = "tidegate::proxy::http::cache::peer_server";

/// Maximum number of connections per worker. Further ones are closed, and their nodes use a backend.
const MAX_CONNECTIONS: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum size of a data message.
const MAX_DATA: usize = 64 * 1024;

/// Accepts the connections of other nodes until `stop` fires.
pub(in crate::proxy) async fn accept_peers(
    listener: TcpListener,
    (worker, caches): (Arc<WorkerContext>, Arc<Caches>),
    mut stop: oneshot::Receiver<()>,
) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            accepted = poll_fn(|cx| net::poll_accept(&listener, cx)) => accepted,
            _ = &mut stop => return,
        };
        let Ok((socket, peer)) = accepted.inspect_err(|cause| worker.pauses.count(*cause)) else {
            sleep(PauseCause::WAIT).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
        let (worker, caches) = (Arc::clone(&worker), Arc::clone(&caches));
        tokio::spawn(async move {
            if let Err(error) = serve_connection(socket, &worker, &caches).await {
                tracing::debug!(target: LOG_TARGET, %peer, %error, "cache peer connection ended");
            }
            drop(slot);
        });
    }
}

async fn serve_connection(
    socket: TcpStream,
    worker: &Arc<WorkerContext>,
    caches: &Caches,
) -> io::Result<()> {
    let keys = || caches.peers.keys.load_full().ok_or(io::ErrorKind::PermissionDenied);
    socket.set_nodelay(true)?;
    let handshake = TlsAcceptor::from(Arc::clone(&keys()?.server)).accept(socket);
    let mut stream = Box::new(timeout(HANDSHAKE_TIMEOUT, handshake).await??);
    loop {
        let Message::Fetch(fetch) = timeout(IDLE_TIMEOUT, Message::read(&mut stream)).await??
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        if !keys()?.trusts(stream.get_ref().1) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if worker.is_draining() {
            // The other node then stops using this one, or connects to the process that replaces it.
            return Ok(());
        }
        let connection = std::ptr::from_ref(&*stream).addr();
        match fill_request(*fetch, worker, connection) {
            Some(request) => {
                // A graceful shutdown waits for the response.
                let _in_flight = InFlight::new(worker);
                Responder { stream: &mut stream, timeouts: request.timeouts(request.started_at) }
                    .respond(request)
                    .await?;
            }
            None => timeout(IDLE_TIMEOUT, Message::Declined.write(&mut stream)).await??,
        }
    }
}

/// Returns `None` if this node cannot serve the request, or has no route with the same settings.
fn fill_request(
    fetch: PeerRequest,
    worker: &Arc<WorkerContext>,
    connection: usize,
) -> Option<Arc<FillRequest>> {
    if !worker.memory.admit() {
        return None;
    }
    let snapshot = worker.snapshot.load();
    let rule = snapshot.rules.iter().find(|rule| *rule.plan.name.0 == *fetch.rule)?;
    let (route, cache) = rule.http.as_ref()?.routes().find_map(|route| {
        let cache = route.cache.as_ref().filter(|cache| cache.digest == fetch.route_digest)?;
        cache.settings.is_cluster_wide.then_some((route, cache))
    })?;
    let (key, _) = KeyPrefix::decode(&fetch.context).unwrap_or_default();
    // Older nodes never set the flag, so a key without it is always accepted.
    if key.rewrites_responses && !cache.rewrites_responses {
        return None;
    }
    Some(Arc::new(FillRequest {
        worker: Arc::clone(worker),
        rule: Arc::clone(rule),
        route: Arc::clone(route),
        store: Arc::clone(&cache.store),
        settings: cache.settings.clone(),
        key: CacheKey { url: fetch.url, context: fetch.context },
        requester: fetch.requester,
        head: BackendHead { path: fetch.path, query: fetch.query, fields: fetch.fields },
        profile: OnceLock::new(),
        started_at: time::now(),
        client: ClientAddr(fetch.client),
        client_key: ClientKey { connection, address: fetch.client.ip() },
        connection: None,
    }))
}

/// Gets the response for `request`, or else the message that replaces it.
async fn obtain(request: &Arc<FillRequest>) -> Result<CachedResponse, Message> {
    let mut leader = match resolve(request, &Lookup::default()).await {
        Resolution::Found(response) => return Ok(*response),
        Resolution::Leading(leader) => leader,
        Resolution::Forward | Resolution::NotStored => return Err(Message::Declined),
    };
    loop {
        if let LeaderEvent::Done(result) = leader.next(request).await {
            // After any other failure, the first node may still be able to reach a backend.
            let reply = |status| if status == 504 { Message::TimedOut } else { Message::Declined };
            return result.response.map_err(|error| reply(error.status));
        }
    }
}

/// Sends the reply to one fetch.
struct Responder<'a> {
    stream: &'a mut TlsStream<TcpStream>,
    timeouts: Timeouts,
}

impl Responder<'_> {
    async fn respond(&mut self, request: Arc<FillRequest>) -> io::Result<()> {
        self.send(&Message::Heartbeat).await?;
        let CachedResponse { head, mut body, status, interest: _interest } =
            match self.with_heartbeats(obtain(&request)).await? {
                Ok(response) => response,
                Err(reply) => return self.send(&reply).await,
            };
        body.settle();
        let micros_ago = |at| request.started_at.saturating_duration_since(at).as_micros() as u64;
        let (framing, [fetched_ago_us, body_fetched_ago_us]) = match &head {
            Head::Shared(entry) => (
                framing_of(body.length()),
                [entry.fetched_at, entry.body_fetched_at].map(micros_ago),
            ),
            Head::Private { framing, .. } => (*framing, [0; 2]),
        };
        let response = PeerResponse {
            status: head.stored().status,
            reason: head.stored().reason.to_string(),
            fields: head.stored().fields.clone(),
            framing,
            fetched_ago_us,
            body_fetched_ago_us,
            replaces_error: status.result == CacheResult::Stale,
            age_offset_us: match &head {
                Head::Shared(entry) => entry.age_offset().as_micros() as u64,
                Head::Private { .. } => 0,
            },
            is_arriving: matches!(body, Body::Streaming(_)),
        };
        self.send(&Message::Head(Box::new(response))).await?;
        self.send_body(&body).await
    }

    async fn send_body(&mut self, body: &Body) -> io::Result<()> {
        let mut offset = 0;
        loop {
            let (data, trailers) = match body {
                Body::Complete(content) => (Bytes::copy_from_slice(content.slice(offset)), None),
                Body::Streaming(reader) => {
                    let read = poll_fn(|cx| reader.poll_read(cx, offset, MAX_DATA));
                    let data = self.with_heartbeats(read).await?;
                    (data.map_err(|_| io::ErrorKind::UnexpectedEof)?, reader.trailers())
                }
            };
            if data.is_empty() {
                return self.send(&Message::End(trailers.unwrap_or_default())).await;
            }
            offset += data.len() as u64;
            self.send(&Message::Data(data)).await?;
        }
    }

    /// Waits for `future`, and shows the other node meanwhile that this one is running.
    async fn with_heartbeats<T>(&mut self, future: impl Future<Output = T>) -> io::Result<T> {
        let mut future = pin!(future);
        loop {
            match timeout(HEARTBEAT_INTERVAL, &mut future).await {
                Ok(output) => return Ok(output),
                Err(_) => self.send(&Message::Heartbeat).await?,
            }
        }
    }

    /// Sends `message`. The other node stops reading while its client does.
    async fn send(&mut self, message: &Message) -> io::Result<()> {
        let deadline = self.timeouts.deadline_after(time::now(), self.timeouts.idle());
        timeout_at(deadline.into(), message.write(self.stream)).await?
    }
}

/// Counts a fetch as an open connection of the worker.
struct InFlight<'a>(&'a WorkerContext);

impl<'a> InFlight<'a> {
    fn new(worker: &'a WorkerContext) -> Self {
        worker.connections.increment();
        InFlight(worker)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.connections.decrement();
    }
}
