//! Fetches the changes that this process has missed, from peers and from the file.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rand::seq::SliceRandom as _;
use tidegate_base::common::time;
use tidegate_credentials::Replica;
use tokio::time::{sleep, timeout};

use super::LOG_TARGET;
use super::freshness::Search;
use super::peers::Peer;
use super::service::CredentialService;
use super::store::DISK_TIMEOUT;

const TICK: Duration = Duration::from_millis(100);
/// Ticks between two comparisons with a random peer, and between two attempts to save.
const TICKS_PER_ROUND: u64 = 20;
/// How long a silent peer delays the pull from the next peer.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(250);

/// Pulls from each peer that joins or announces news, and periodically from a random peer.
pub(super) async fn follow_peers(weak: Weak<CredentialService>) {
    let mut search = Search::new(time::now());
    for tick in 0_u64.. {
        let Some(service) = weak.upgrade() else { return };
        let peers = service.due_peers(tick, &search);
        drop(service);
        if !peers.is_empty() {
            search.has_pulled = pull_all(&peers).await;
        }
        let Some(service) = weak.upgrade() else { return };
        search.update(&service, time::now());
        drop(service);
        sleep(TICK).await;
    }
}

/// Retries failed writes, and reads the writes of the other processes of an upgrade. An old process
/// gets revocations only in this way.
pub(super) async fn follow_file(weak: Weak<CredentialService>) {
    for tick in 1_u64.. {
        sleep(TICK).await;
        let Some(service) = weak.upgrade() else { return };
        let (store, is_old) = (service.store.clone(), service.node.phase.is_superseded());
        let is_due = service.is_active() && tick.is_multiple_of(TICKS_PER_ROUND);
        drop(service);
        // The next tick tries again, and a failure to save appears in the status.
        if is_old {
            let _ = store.with_file(DISK_TIMEOUT, Replica::load).await;
        } else if is_due {
            let _ =
                store.with_file(DISK_TIMEOUT, |replica| replica.save().and(replica.load())).await;
        }
    }
}

/// Pulls from one peer at a time, so that a new node receives each entry only once. Returns whether
/// a pull has succeeded, and no interrupted pull has left entries behind.
async fn pull_all(peers: &[Arc<Peer>]) -> bool {
    let (mut pulls, mut failed) = (FuturesUnordered::new(), Vec::<Arc<Peer>>::new());
    for peer in peers {
        pulls.push(pull_from(Arc::clone(peer)));
        loop {
            match timeout(NEXT_PEER_DELAY, pulls.next()).await {
                Ok(Some(result)) => failed.extend(result.err()),
                // The peer is sending a long backlog.
                Err(_) if peer.is_ahead() => {}
                Ok(None) | Err(_) => break,
            }
        }
    }
    while let Some(result) = pulls.next().await {
        failed.extend(result.err());
    }
    failed.len() < peers.len() && !failed.iter().any(|peer| peer.is_ahead())
}

/// Resumes an interrupted pull once. Returns the peer if that fails too.
async fn pull_from(peer: Arc<Peer>) -> Result<(), Arc<Peer>> {
    let mut result = peer.pull().await;
    if result.is_err() && peer.is_ahead() {
        result = peer.pull().await;
    }
    let Err(error) = result else { return Ok(()) };
    tracing::debug!(target: LOG_TARGET, peer = %peer.member.name, error, "cannot fetch credentials");
    Err(peer)
}

impl CredentialService {
    fn due_peers(&self, tick: u64, search: &Search) -> Vec<Arc<Peer>> {
        if !self.is_active() || self.node.phase.is_superseded() {
            return Vec::new();
        }
        let mut peers = self.live_peers();
        peers.shuffle(&mut rand::rng());
        let is_searching = !self.is_confirmed.load(Relaxed) && !search.is_over(time::now());
        if let Some(random) = peers.first()
            && (tick.is_multiple_of(TICKS_PER_ROUND) || is_searching)
        {
            random.has_news.store(true, Relaxed);
        }
        peers.retain(|peer| peer.has_news.load(Relaxed));
        peers
    }
}
