//! Serves the fetches and invalidations of other nodes on `cluster.cache_addr`.
//!
//! The first node has applied the access rules, limits and authentication. The owner responds from its
//! cache or its backends, or grants a lease. It never forwards to another node.

use std::future::poll_fn;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidegate_base::common::{ClientAddr, time};
use tidegate_http::cache::peer::PeerTimeouts;
use tidegate_http::cache::peer::message::{Message, PeerRequest, StaleUses};
use tidegate_http::cache::{CacheKey, Caches, KeyPrefix};
use tidegate_http::transport::h2::ClientKey;
use tidegate_net::{self as net, PauseCause, descriptor_budget};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::fill::{self, Leader};
use super::fill_request::FillRequest;
use super::peer_sender::{InFlight, PeerSender};
use super::resolve::{Lookup, Resolution, resolve};
use super::response::CachedResponse;
use super::sink::{FillSink, LeaderEvent};
use super::{invalidation, lease};
use crate::http::backend_head::BackendHead;
use crate::http::filter::ticket_for_address;
use crate::http::trace::{Purpose, Trace};
use crate::worker::context::WorkerContext;

const LOG_TARGET: &str = "tidegate::proxy::http::cache::peer_server";

/// Maximum number of connections per worker. Further ones are closed, and their nodes use a backend.
const MAX_CONNECTIONS: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Accepts the connections of other nodes until `stop` fires. The first worker also starts to send
/// this node's invalidations.
pub(crate) async fn accept_peers(
    listener: TcpListener,
    (worker, caches): (Arc<WorkerContext>, Arc<Caches>),
    mut stop: oneshot::Receiver<()>,
) {
    // An upgrade aborts this task, so its end is signaled by a drop.
    let (_listening, closed) = oneshot::channel();
    if worker.index == 0 {
        tokio::spawn(invalidation::flush_after(closed, Arc::clone(&worker), Arc::clone(&caches)));
        tokio::spawn(invalidation::send_continuously(Arc::clone(&caches)));
    }
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            accepted = poll_fn(|cx| net::poll_accept(&listener, cx, descriptor_budget::Purpose::Backend)) => accepted,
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

/// Completes the TLS handshake with another node, and serves its requests one at a time.
async fn serve_connection(
    socket: TcpStream,
    worker: &Arc<WorkerContext>,
    caches: &Arc<Caches>,
) -> io::Result<()> {
    let keys = || caches.peers.keys.load_full().ok_or(io::ErrorKind::PermissionDenied);
    socket.set_nodelay(true)?;
    let handshake = TlsAcceptor::from(Arc::clone(&keys()?.server)).accept(socket);
    let mut stream = Box::new(timeout(HANDSHAKE_TIMEOUT, handshake).await??);
    loop {
        let message = timeout(IDLE_TIMEOUT, Message::read(&mut stream)).await??;
        // The cluster keys may have changed since the handshake.
        if !keys()?.trusts(stream.get_ref().1) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        if worker.is_draining() {
            // The other node then stops using this one, or connects to the process that replaces it.
            return Ok(());
        }
        let fetch = match message {
            Message::Fetch(fetch) => fetch,
            Message::Invalidate { urls, has_gap } => {
                let reply = invalidation::apply(worker, caches, &urls, has_gap).await?;
                timeout(IDLE_TIMEOUT, reply.write(&mut stream)).await??;
                continue;
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        // The address of the boxed stream serves as a unique ID for this connection.
        let connection = std::ptr::from_ref(&*stream).addr();
        let stale_uses = fetch.stale_uses;
        let timeouts = **caches.peers.timeouts.load();
        match fill_request(*fetch, worker, connection) {
            Some(request) => {
                let result = respond(&mut stream, &request, stale_uses, timeouts).await;
                end_span(&request, result.is_err());
                result?;
            }
            None => timeout(IDLE_TIMEOUT, Message::Declined.write(&mut stream)).await??,
        }
    }
}

/// Converts another node's `fetch` into a local cache request. Returns `None` if this node is short
/// of memory or has no route with the same cache settings. `connection` identifies the other node's
/// connection.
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
        let cache = route.cache.as_ref()?;
        let is_match = cache.digest == fetch.route_digest && cache.settings.is_cluster_wide;
        is_match.then_some((route, cache))
    })?;
    let (key, _) = KeyPrefix::decode(&fetch.context).unwrap_or_default();
    if key.rewrites_responses && !cache.rewrites_responses {
        return None;
    }
    let started_at = time::now();
    let trace = match snapshot.tracer.as_deref() {
        Some(tracer) if fetch.is_traced => {
            Some(Trace::start((tracer, worker.index), fetch.fields.iter(), true, started_at))
        }
        _ => None,
    };
    Some(Arc::new(FillRequest {
        worker: Arc::clone(worker),
        rule: Arc::clone(rule),
        route: Arc::clone(route),
        store: Arc::clone(&cache.store),
        settings: cache.settings.clone(),
        key: CacheKey { url: fetch.url, context: fetch.context },
        requester: fetch.requester,
        credentials: fetch.credentials,
        head: BackendHead { path: fetch.path, query: fetch.query, fields: fetch.fields },
        profile: OnceLock::new(),
        started_at,
        client: ClientAddr(fetch.client),
        hash_key: fetch.hash_key,
        ticket: Some(ticket_for_address(&route.options, fetch.client.ip())),
        client_key: ClientKey { connection, address: fetch.client.ip() },
        connection: None,
        trace,
    }))
}

/// Queues the server span of a sampled fetch.
fn end_span(request: &FillRequest, has_failed: bool) {
    let Some(Trace { recording: Some(recording), .. }) = &request.trace else { return };
    let name = ["GET", Purpose::CachePeer.label()];
    recording.end(name, has_failed.then_some("peer_failed"), time::now(), |out| {
        out.text("tidegate.rule", &request.rule.plan.name.0);
    });
}

/// Replies to one fetch. `holder` is set if the requesting node accepts a lease.
async fn respond(
    stream: &mut TlsStream<TcpStream>,
    request: &Arc<FillRequest>,
    stale_uses: StaleUses,
    timeouts: PeerTimeouts,
) -> io::Result<()> {
    let in_flight = InFlight::new(&request.worker);
    let mut sender = PeerSender { stream, timeouts: request.timeouts(request.started_at) };
    sender.send(&Message::Heartbeat).await?;
    let result = match sender.with_heartbeats(resolve(request, &Lookup::default())).await? {
        Resolution::Found(response) => Ok(*response),
        Resolution::Leading(fill, plan) if lease::is_grantable(&plan, stale_uses) => {
            // The holder's client does not depend on this node, so a shutdown need not wait.
            drop(in_flight);
            let sink = FillSink::new(Arc::clone(request), fill, plan, None);
            return Box::pin(lease::grant(sink, sender.stream, timeouts)).await;
        }
        Resolution::Leading(fill, plan) => {
            let leader = fill::start(request, fill, plan);
            sender.with_heartbeats(await_fill(leader, request)).await?
        }
        Resolution::Forward | Resolution::NotStored => Err(Message::Declined),
    };
    match result {
        Ok(mut response) => {
            response.body.settle();
            sender.send_response(&response).await
        }
        Err(reply) => sender.send(&reply).await,
    }
}

/// Returns the response of this node's fill, or else the message that replaces it.
async fn await_fill(mut leader: Leader, request: &FillRequest) -> Result<CachedResponse, Message> {
    loop {
        if let LeaderEvent::Done(result) = leader.next(request).await {
            // After any other failure, the first node may still be able to reach a backend.
            let reply = |status| if status == 504 { Message::TimedOut } else { Message::Declined };
            return result.response.map_err(|error| reply(error.status));
        }
    }
}
