//! Keeps this node on the cluster's newest revision. The node compares revisions with each peer
//! whose digest differs, with some peers until one confirms its revision, and with the coordinator
//! while it holds an uncommitted revision.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rand::Rng;
use rand::seq::IndexedRandom as _;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::replication::{Digest, History, Objection, PeerStatus, Request, Response};
use tidegate_cluster::{MemberView, StartupSync};
use tokio::time::{sleep, timeout_at};

use super::activation::Replicator;
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};
use crate::peers::fanout;
use crate::storage::changes::{ChangeCursor, SCAN_INTERVAL};
use crate::storage::registry::{REVISION_MARKER, REVISIONS};

const LOG_TARGET: &str = "tidegate::node::shared_config::sync";

/// Interval between comparisons while a change is pending or the node's revision is unconfirmed.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// All nodes renew their leases with the coordinator, so that interval grows with the cluster.
const RENEWAL_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(20);
/// Leaves time for several attempts before the lease ends.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for the statuses of one comparison. It is well below the lease.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for further statuses after one has confirmed this node's revision.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of peers that the root of a large cluster queries at a time while it is unconfirmed.
const ROOT_CONFIRMATION_PEERS: usize = 32;
/// A node counts as alone after this time if the names of its seeds resolve only to itself. DNS may
/// list its peers late, and lookup errors are reported only after 10 s.
pub(crate) const SEED_NAME_TIMEOUT: Duration = Duration::from_secs(15);

/// Periodically synchronizes this node's revision with its peers, until the node is dropped. Rounds
/// are skipped while another process of an upgrade owns the state.
pub(super) async fn run(replicator: Weak<Replicator>) {
    let mut files = ChangeCursor::default();
    loop {
        let Some(replicator) = replicator.upgrade() else { return };
        let node = &replicator.node;
        if node.phase.is_taking_over() || node.phase.is_superseded() {
            files.reset();
        } else {
            Box::pin(replicator.maintain(&mut files)).await;
        }
        let pause = match replicator.comparison_interval() {
            Some(interval) => node.ticks.sleep(interval),
            None => node.ticks.sleep_until_multiple(SCAN_INTERVAL),
        };
        let wake = Arc::clone(&replicator.shared.wake);
        // The task must not keep the node alive while it sleeps.
        drop(replicator);
        tokio::select! {
            () = pause => {}
            () = wake.notified() => {
                // The state in memory has changed, and its write may have failed.
                files.reset();
                // Bounds the rate of rounds under repeated wake-ups.
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

impl Exchange for Replicator {
    const TOPIC: Topic = Topic(5);
    const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

    async fn digest(&self) -> Option<u64> {
        Some(self.state_digest())
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        // A busy node selects its peers itself.
        if self.comparison_interval().is_some() {
            return Outcome::Done;
        }
        let (requested_at, previous) = (time::now(), self.state_digest());
        let status = match self.request_status(peer).await {
            Ok(status) => status,
            Err(Objection::Unsupported(_)) => return Outcome::Unsupported,
            // Gossip reports the peer again if the two nodes differ.
            Err(_) => return Outcome::Done,
        };
        self.catch_up(requested_at, peer, &status, self.replicating_members().len()).await;
        if self.state_digest() != previous {
            self.shared.wake.notify_one();
        }
        Outcome::Done
    }
}

impl Replicator {
    /// The digest of the committed revision and of the newest decision.
    fn state_digest(&self) -> u64 {
        let revision = self.shared.replica.lock().head().map(|head| head.id);
        digest_of(&(revision, self.shared.acceptor.current().rank()))
    }

    /// The interval between comparisons while the node is busy. `None` if gossip alone selects them.
    fn comparison_interval(&self) -> Option<Duration> {
        let cluster = self.node.cluster.as_deref()?;
        let members = cluster.members().len() as u32;
        let replica = self.shared.replica.lock();
        if replica.pending().is_some() {
            Some((RENEWAL_INTERVAL_PER_MEMBER * members).clamp(BUSY_INTERVAL, MAX_RENEWAL_INTERVAL))
        } else if replica.is_confirmed() {
            None
        } else {
            let uptime = time::now().saturating_duration_since(self.node.phase.started);
            let base = BUSY_INTERVAL * cluster.slowdown();
            Some(fanout::retry_interval(base, members.saturating_sub(1) as usize, uptime))
        }
    }

    /// One round: restores lost files, compares revisions, activates the result and deletes unused files.
    async fn maintain(&self, files: &mut ChangeCursor) {
        let needs_check = files
            .take_change(&self.node.state_changes, &[REVISIONS, REVISION_MARKER])
            || self.shared.error().is_some();
        if needs_check {
            self.repair_unless_busy().await;
        }
        if self.comparison_interval().is_some() {
            // A pending change postpones the repair.
            files.reset();
            self.compare_with_peers(time::now() + ROUND_TIMEOUT).await;
        }
        self.commit_decided().await;
        self.shared.replica.lock().expire(time::now());
        let has_error = self.shared.activation_error.lock().is_some();
        let is_idle = self.shared.replica.lock().pending().is_none();
        if !self.shared.is_converged()
            || has_error
            || is_idle && self.shared.needs_cleanup.load(Relaxed)
        {
            let Ok(guard) = self.lock().await else { return };
            // `status` shows the error, and the next round retries.
            let _ = self.converge(&guard).await;
            self.clean_up(&guard).await;
        }
        if needs_check && (!is_idle || self.backfill().await) {
            files.reset();
        }
    }

    /// Queries some peers, and stores the newest revision among them. `deadline` applies to the
    /// statuses, but not to the transfer of a revision. Returns whether it had a peer to query.
    pub(super) async fn compare_with_peers(&self, mut deadline: Instant) -> bool {
        let Some(cluster) = &self.node.cluster else { return false };
        let startup_sync = cluster.startup_sync();
        let members = self.replicating_members();
        // A starting node waits for its peers even if it is the only voter.
        let is_only_voter = self.node.phase.is_serving()
            && self.is_majority_of_voters(&BTreeSet::new()) == Some(true);
        let is_alone =
            members.len() == 1 && (startup_sync == StartupSync::Complete || self.is_only_seed());
        if is_alone || is_only_voter {
            self.shared.replica.lock().confirm();
        }
        let (was_confirmed, coordinator) = {
            let replica = self.shared.replica.lock();
            (replica.is_confirmed(), replica.pending().map(|(revision, _)| revision.coordinator))
        };
        let peers = members.iter().filter(|member| member.is_live_peer());
        let peers: Vec<_> = peers.collect();
        let targets: Vec<&MemberView> =
            match members.iter().find(|m| Some(m.node_id) == coordinator) {
                // No other peer may delay the renewal of the lease.
                Some(coordinator) => vec![coordinator],
                None if was_confirmed => peers.sample(&mut rand::rng(), 1).copied().collect(),
                None => confirmation_peers(cluster.node_id(), &peers, &mut rand::rng()),
            };
        let requested_at = time::now();
        let mut statuses = FuturesUnordered::new();
        for member in targets {
            statuses.push(async move { (member, self.request_status(member).await) });
        }
        let has_peer = !statuses.is_empty();
        while let Ok(Some((member, status))) = timeout_at(deadline.into(), statuses.next()).await {
            let Ok(status) = status else { continue };
            self.catch_up(requested_at, member, &status, members.len()).await;
            if self.shared.replica.lock().is_confirmed() {
                deadline = deadline.min(time::now() + STRAGGLER_TIMEOUT);
            }
        }
        has_peer
    }

    /// Processes the `status` of `member`, and fetches its revision if that is newer.
    pub(super) async fn catch_up(
        &self,
        requested_at: Instant,
        member: &MemberView,
        status: &PeerStatus,
        known_members: usize,
    ) {
        // Nodes that restart behind a partition do not list the peers on the other side.
        let remembered =
            self.node.cluster.as_deref().map_or(0, |cluster| cluster.remembered_peers());
        let known_members = known_members.max(remembered + 1);
        self.learn_from(member, status).await;
        let is_majority = |peers: &BTreeSet<NodeId>| match self.is_majority_of_voters(peers) {
            Some(is_majority) => is_majority && !self.has_newer_decision(status),
            // Before the first decision, a majority of all known members is required. The 1 is this
            // node.
            None => 2 * (peers.len() + 1) > known_members,
        };
        // `observe` records the status, and returns whether the peer's revision must be fetched.
        let observe = || self.shared.replica.lock().observe(requested_at, status, is_majority);
        if !observe() {
            return;
        }
        match self.fetch_history(member).await {
            // The peer now agrees with this node, which may confirm the revision.
            Ok(()) => _ = observe(),
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, peer = %member.name, error, "cannot fetch the revision")
            }
        }
    }

    /// Whether `cluster.peers` lists only this node, and it knows of no other. Any nodes that use it as
    /// their seed have had the time of its startup to contact it.
    fn is_only_seed(&self) -> bool {
        let (Some(cluster), Some(plan)) = (&self.node.cluster, &self.node.config.boot_plan.cluster)
        else {
            return false;
        };
        let is_resolved = plan.peers.iter().all(|peer| peer.literal() == Some(cluster.address().0))
            || time::now() >= self.node.phase.started + SEED_NAME_TIMEOUT;
        is_resolved
            && self.node.phase.is_serving()
            && self.shared.acceptor.current().decision.is_none()
            && cluster.remembered_peers() == 0
            && cluster.absent_peers().is_empty()
            && cluster.isolation_reason().is_none()
    }

    /// Whether this node and `peers` are a majority of the voters. `None` before the first decision.
    fn is_majority_of_voters(&self, peers: &BTreeSet<NodeId>) -> Option<bool> {
        let (acceptor, local) = (self.shared.acceptor.current(), self.local_id()?);
        Some(
            acceptor
                .decision
                .as_ref()?
                .is_majority(|id| id.node == local || peers.contains(&id.node)),
        )
    }

    /// Fetches the history and the newest bundle of `member`, and commits them. If storing them
    /// fails, the revision is remembered as `unstored`, so that the node reports its rules as
    /// outdated.
    async fn fetch_history(&self, member: &MemberView) -> Result<(), String> {
        let response = self.send(member, &Request::History, Bytes::new()).await;
        let (history, payload) =
            match response.map_err(|objection| objection.message().to_owned())? {
                (Response::History(history), payload)
                    if Digest::of(&payload) == history.head().digest =>
                {
                    (history, payload)
                }
                _ => return Err("its response is invalid".to_owned()),
            };
        let guard = self.lock().await.map_err(|objection| objection.message().to_owned())?;
        let head = history.head().clone();
        let result = self.commit(&guard, history, payload).await;
        result.inspect_err(|error| *self.shared.unstored.lock() = Some((head, error.clone())))
    }

    /// Fetches one recent bundle that this node lacks from a random peer, so that rollbacks keep
    /// working after all nodes have been replaced. Returns whether a bundle was missing.
    async fn backfill(&self) -> bool {
        let history = self.shared.replica.lock().history().map(History::recent);
        let revisions = history.iter().flat_map(History::revisions);
        let digests = Vec::from_iter(revisions.map(|revision| revision.digest.clone()));
        let missing = self.missing_payloads(digests).await;
        let Some(digest) = missing.choose(&mut rand::rng()) else { return false };
        let mut peers = self.replicating_members();
        peers.retain(|member| member.is_live_peer());
        let source = peers.choose(&mut rand::rng());
        if let Some(source) = source {
            self.copy_payload(source, digest).await;
        }
        true
    }

    async fn copy_payload(&self, source: &MemberView, digest: &Digest) {
        // A silent peer must not delay the renewal of a lease that starts in the meantime.
        let deadline = time::now() + ROUND_TIMEOUT;
        let Ok(Ok(_)) = timeout_at(deadline.into(), self.request_status(source)).await else {
            return;
        };
        let Some(payload) = self.fetch_payload(source, digest).await else { return };
        let Ok(_guard) = self.lock().await else { return };
        if let Err(error) = self.write_store(move |store| store.save_payload(&payload)).await {
            tracing::debug!(target: LOG_TARGET, error, "cannot store an earlier revision");
        }
    }
}

/// The peers that the unconfirmed node `local` queries in one round. If no node is confirmed yet,
/// one node needs the statuses of a majority. In a large cluster, only the root collects them.
fn confirmation_peers<'a>(
    local: NodeId,
    peers: &[&'a MemberView],
    rng: &mut impl Rng,
) -> Vec<&'a MemberView> {
    if !fanout::is_large(peers.len()) {
        return peers.to_vec();
    }
    let Some(parent) = fanout::parent(local, peers.iter().map(|peer| peer.node_id)) else {
        return peers.sample(rng, ROOT_CONFIRMATION_PEERS).copied().collect();
    };
    let random = peers.choose(rng).map(|peer| peer.node_id);
    let is_selected = |id: NodeId| id == parent || Some(id) == random;
    peers.iter().copied().filter(|peer| is_selected(peer.node_id)).collect()
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;
    use crate::fixtures::member;

    #[test]
    fn only_the_root_of_a_large_cluster_queries_many_peers() {
        let members = Vec::from_iter((1..=99).map(member));
        let (peers, mut rng) = (Vec::from_iter(&members), StdRng::seed_from_u64(1));
        let mut select =
            |local, count: usize| confirmation_peers(NodeId(local), &peers[..count], &mut rng);
        assert_eq!(select(100, 9).len(), 9);
        assert_eq!(select(0, 99).len(), ROOT_CONFIRMATION_PEERS);
        let selected = select(100, 99);
        assert!(selected.len() <= 2 && selected.iter().any(|peer| peer.node_id == NodeId(10)));
    }
}
