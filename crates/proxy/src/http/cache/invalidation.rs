//! Sends this node's invalidations to the other nodes, and applies theirs.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_http::cache::peer::invalidations::Batch;
use tidegate_http::cache::peer::message::{ChangedUrl, Message};
use tidegate_http::cache::peer::{PeerStream, Peers};
use tidegate_http::cache::{Caches, Purge};
use tidegate_net::TcpOptions;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::peer_client;
use super::peer_sender::InFlight;
use crate::worker::context::WorkerContext;

const LOG_TARGET: &str = "tidegate::proxy::http::cache::invalidation";

/// How often the URLs that no response waits for are sent.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Sends the queued invalidations for as long as the worker runs. A node has one such task.
pub(super) async fn send_continuously(caches: Arc<Caches>) {
    let (peers, queue) = (&caches.peers, &caches.peers.invalidations);
    let mut idle = HashMap::new();
    let mut in_flight = JoinSet::new();
    let mut ticks = interval(BATCH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        for batch in queue.start_batches(time::now()) {
            let (caches, stream) = (Arc::clone(&caches), idle.remove(&batch.address));
            in_flight.spawn(async move { (send(&caches.peers, &batch, stream).await, batch) });
        }
        tokio::select! {
            () = queue.became_due() => {}
            _ = ticks.tick() => {
                let owners = peers.owners.load();
                idle.retain(|address, _| owners.0.iter().any(|node| node.address == *address));
                queue.release(&owners, time::now());
            }
            Some(Ok((result, batch))) = in_flight.join_next() => match result {
                Ok((stream, cached)) => {
                    idle.insert(batch.address, stream);
                    queue.confirm(&batch, &cached);
                }
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, peer = %batch.address, %error, "cannot send cache invalidations");
                    queue.retry(&batch, time::now());
                }
            },
        }
    }
}

/// Sends the queued invalidations once the listener has `closed`, and delays the shutdown for them.
pub(super) async fn flush_after(
    closed: oneshot::Receiver<()>,
    worker: Arc<WorkerContext>,
    caches: Arc<Caches>,
) {
    let _ = closed.await;
    let (peers, _in_flight) = (&caches.peers, InFlight::new(&worker));
    let last = peers.invalidations.release(&peers.owners.load(), time::now());
    peers.wait_for_invalidations(last).await;
}

/// Applies the invalidations of another node, and returns the reply.
pub(super) async fn apply(
    worker: &WorkerContext,
    caches: &Arc<Caches>,
    urls: &[ChangedUrl],
    has_gap: bool,
) -> io::Result<Message> {
    let now = time::now();
    if has_gap {
        tracing::warn!(target: LOG_TARGET, "emptying the caches after missed invalidations");
        let caches = Arc::clone(caches);
        spawn_blocking(move || caches.purge(&Purge::All, now)).await?;
    }
    let (snapshot, mut cached) = (worker.snapshot.load(), Vec::new());
    for (index, changed) in urls.iter().enumerate() {
        let rule = snapshot.rules.iter().find(|rule| *rule.plan.name.0 == *changed.rule);
        if let Some(store) = rule.and_then(|rule| rule.http.as_ref()?.cache_store())
            && store.invalidate(&changed.url, now)
        {
            cached.push(index);
        }
    }
    Ok(Message::Invalidated { cached })
}

/// Sends `batch`, and returns the connection and the indexes of the URLs that the peer had cached.
async fn send(
    peers: &Peers,
    batch: &Batch,
    idle: Option<PeerStream>,
) -> io::Result<(PeerStream, Vec<usize>)> {
    let keys = peers.keys.load_full().ok_or(io::ErrorKind::PermissionDenied)?;
    let (message, tcp) = (batch.message(), TcpOptions::default());
    // The time covers a new connection to a distant node.
    let max_time = 2 * peers.timeouts.load().silence;
    let exchange = peer_client::send(idle, (batch.address, &tcp), &keys, &message);
    match timeout(max_time, exchange).await?? {
        (stream, Message::Invalidated { cached }) => Ok((stream, cached)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
