//! Fetches the changes that this process has missed, from peers and from the file.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use rand::seq::SliceRandom as _;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tokio::time::{sleep, timeout};

use super::LOG_TARGET;
use super::freshness::Search;
use super::peers::Peer;
use super::service::CredentialService;
use super::store::DISK_TIMEOUT;
use crate::barrier::wait_for_gossip;
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};
use crate::peers::fanout;
use crate::state::TICK;
use crate::storage::changes::{ChangeCursor, SCAN_INTERVAL};
use crate::storage::registry::CREDENTIALS;

/// Interval between the pulls of a starting node in a small cluster.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between the pulls of a node that is still unconfirmed after its search.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which an old process reads the file.
const OLD_PROCESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long a silent peer delays the pull from the next peer.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(250);
/// The delay after the first few peers. Only the root of a large cluster pulls from that many.
const FURTHER_PEER_DELAY: Duration = Duration::from_millis(40);

impl Exchange for CredentialService {
    const TOPIC: Topic = Topic(4);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    /// An empty replica needs no digest, because the pull of a peer announces that peer's entries.
    async fn digest(&self) -> Option<u64> {
        let heads = &self.store.summary.lock().heads;
        (heads.count() > 0).then(|| digest_of(heads))
    }

    async fn exchange(self: Arc<Self>, member: &MemberView) -> Outcome {
        let peer = self.live_peers().into_iter().find(|peer| peer.member.node_id == member.node_id);
        let Some(peer) = peer else { return Outcome::Failed };
        if !self.is_confirmed.load(Relaxed) {
            // The search must see the result of each pull.
            peer.has_news.store(true, Relaxed);
            self.wake.notify_one();
            return Outcome::Done;
        }
        drop(self);
        // After a failure, gossip reports the peer again if the two replicas differ.
        let _ = pull_from(peer).await;
        Outcome::Done
    }

    fn is_receiving_backlog(&self, member: &MemberView) -> bool {
        let peers = self.live_peers();
        peers.iter().any(|peer| peer.member.node_id == member.node_id && peer.is_ahead())
    }
}

/// Searches for peers that confirm the replica, and pulls from each peer that announces news.
pub(super) async fn follow_peers(weak: Weak<CredentialService>) {
    // Pulls that start before the join would fail, and be repeated only after `SEARCH_INTERVAL`.
    let starting = weak.upgrade().filter(|service| !service.node.phase.is_successor);
    if let Some(service) = starting {
        wait_for_gossip(&service.node).await;
    }
    let mut search = Search::new(time::now());
    loop {
        let Some(service) = weak.upgrade() else { return };
        let peers = service.due_peers(&mut search, time::now());
        drop(service);
        if !peers.is_empty() {
            search.has_pulled = pull_all(&peers).await;
        }
        let Some(service) = weak.upgrade() else { return };
        search.update(&service, time::now());
        let is_confirmed = service.is_confirmed.load(Relaxed);
        let pause = if service.is_searching_quickly(&search, time::now()) {
            sleep(SEARCH_INTERVAL)
        } else {
            service.node.ticks.sleep_until_multiple(TICK)
        };
        let wake = Arc::clone(&service.wake);
        drop(service);
        tokio::select! {
            () = pause, if !is_confirmed => {}
            // The delay combines the announcements of a burst of changes.
            () = wake.notified() => sleep(SEARCH_INTERVAL / 2).await,
        }
    }
}

/// Retries failed writes, and reads the writes of the other processes of an upgrade. An old process
/// gets revocations only in this way.
pub(super) async fn follow_file(weak: Weak<CredentialService>) {
    let (mut file, mut saved_count) = (ChangeCursor::default(), None);
    loop {
        let Some(service) = weak.upgrade() else { return };
        let mut superseded = service.node.phase.watch_superseded();
        let pause = if *superseded.borrow() {
            sleep(OLD_PROCESS_INTERVAL)
        } else {
            service.node.ticks.sleep_until_multiple(SCAN_INTERVAL)
        };
        drop(service);
        tokio::select! {
            () = pause => {}
            _ = superseded.changed() => {}
        }
        let Some(service) = weak.upgrade() else { return };
        let (store, is_old) = (service.store.clone(), service.node.phase.is_superseded());
        let count = Some(store.entry_count());
        let may_differ = file.take_change(&service.node.state_changes, &[CREDENTIALS])
            || count != saved_count
            || store.disk_error().is_some();
        let is_due = may_differ && service.is_active();
        drop(service);
        // The next round tries again, and a failure to save appears in the status.
        if is_old {
            let _ = store.load().await;
            saved_count = None;
        } else if is_due {
            let saving =
                store.with_file(DISK_TIMEOUT, |replica| replica.save().and(replica.load()));
            saved_count = if saving.await.is_ok() { count } else { None };
        }
    }
}

/// Pulls from one peer at a time, so that a new node receives each entry only once. Returns whether
/// a pull has succeeded, and no interrupted pull has left entries behind.
async fn pull_all(peers: &[Arc<Peer>]) -> bool {
    let (mut pulls, mut failed) = (FuturesUnordered::new(), Vec::<Arc<Peer>>::new());
    for (index, peer) in peers.iter().enumerate() {
        pulls.push(pull_from(Arc::clone(peer)));
        let delay = if fanout::is_large(index) { FURTHER_PEER_DELAY } else { NEXT_PEER_DELAY };
        loop {
            match timeout(delay, pulls.next()).await {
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
    fn due_peers(&self, search: &mut Search, now: Instant) -> Vec<Arc<Peer>> {
        if !self.is_active() || self.node.phase.is_superseded() {
            return Vec::new();
        }
        let mut peers = self.live_peers();
        peers.shuffle(&mut rand::rng());
        let is_round_due = now >= search.next_round || self.is_searching_quickly(search, now);
        if is_round_due && !self.is_confirmed.load(Relaxed) {
            let interval = if search.is_over(now) { UNCONFIRMED_INTERVAL } else { TICK };
            let uptime = now.saturating_duration_since(self.node.phase.started);
            let slowdown = self.node.cluster.as_ref().map_or(1, |cluster| cluster.slowdown());
            let backoff =
                fanout::retry_interval(interval * slowdown, peers.len(), uptime) - interval;
            search.next_round = self.node.ticks.next_multiple(now + backoff, interval);
            self.mark_confirmation_sources(&peers);
        }
        peers.retain(|peer| peer.has_news.load(Relaxed));
        peers
    }

    fn is_searching_quickly(&self, search: &Search, now: Instant) -> bool {
        self.is_active()
            && !self.is_confirmed.load(Relaxed)
            && !search.is_over(now)
            && !self.is_in_large_cluster()
    }

    /// Selects the peers for an unconfirmed replica to pull from. `peers` is in random order.
    fn mark_confirmation_sources(&self, peers: &[Arc<Peer>]) {
        let (Some(random), Some(cluster)) = (peers.first(), &self.node.cluster) else { return };
        random.has_news.store(true, Relaxed);
        if !fanout::is_large(peers.len()) {
            return;
        }
        // If no replica is confirmed yet, one node needs the reports of most or all of its peers.
        let parent =
            fanout::parent(cluster.node_id(), peers.iter().map(|peer| peer.member.node_id));
        for peer in peers {
            let is_source = match parent {
                Some(parent) => peer.member.node_id == parent,
                None => peer.confirmation().is_none(),
            };
            peer.has_news.fetch_or(is_source, Relaxed);
        }
    }
}
