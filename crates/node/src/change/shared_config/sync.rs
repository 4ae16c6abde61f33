//! Keeps this node on the cluster's newest revision. The node compares revisions with a random peer
//! every few seconds, and with the coordinator while it holds an uncommitted revision.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rand::seq::IndexedRandom as _;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::replication::{Digest, History, PeerStatus, Request, Response};
use tidegate_cluster::{MemberView, StartupSync};
use tokio::time::{sleep, timeout, timeout_at};

use super::activation::{Replicator, run_blocking};

const LOG_TARGET: &str = "tidegate::node::shared_config::sync";

/// Interval between comparisons.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval while a change is pending or the node's revision is unconfirmed.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for the statuses of one comparison. It is well below the lease.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for further statuses after one has confirmed this node's revision.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of peers that an unconfirmed node queries at a time.
const CONFIRMATION_PEERS: usize = 8;
/// A node counts as alone after this time if the names of its seeds resolve only to itself. DNS may
/// list its peers late, and lookup errors are reported only after 10 s.
const SEED_NAME_TIMEOUT: Duration = Duration::from_secs(15);

/// Periodically synchronizes this node's revision with its peers, until the node is dropped. Rounds
/// are skipped while another process of an upgrade owns the state.
pub(super) async fn run(replicator: Weak<Replicator>) {
    loop {
        let Some(replicator) = replicator.upgrade() else { return };
        if !replicator.node.phase.is_taking_over() && !replicator.node.phase.is_superseded() {
            Box::pin(replicator.maintain()).await;
        }
        let is_busy = {
            let replica = replicator.shared.replica.lock();
            replica.pending().is_some() || !replica.is_confirmed()
        };
        let wake = std::sync::Arc::clone(&replicator.shared.wake);
        // The task must not keep the node alive while it sleeps.
        drop(replicator);
        let _ = timeout(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }, wake.notified()).await;
        // Bounds the rate of rounds under repeated wake-ups.
        sleep(Duration::from_millis(20)).await;
    }
}

impl Replicator {
    /// One round: restores lost files, compares revisions, activates the result and deletes unused files.
    async fn maintain(&self) {
        self.repair_unless_busy().await;
        let source = self.compare_with_peers(time::now() + ROUND_TIMEOUT).await;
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
        if is_idle && let Some(source) = source {
            self.backfill(&source).await;
        }
    }

    /// Queries some peers, and stores the newest revision among them. `deadline` applies to the
    /// statuses, but not to the transfer of a revision. Returns a peer that responded.
    pub(super) async fn compare_with_peers(&self, mut deadline: Instant) -> Option<MemberView> {
        let startup_sync = self.node.cluster.as_deref()?.startup_sync();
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
        let peers = members.iter().filter(|member| !member.is_local && member.state.is_active());
        let peers: Vec<_> = peers.collect();
        let targets: Vec<&MemberView> =
            match members.iter().find(|m| Some(m.node_id) == coordinator) {
                // No other peer may delay the renewal of the lease.
                Some(coordinator) => vec![coordinator],
                None => {
                    let count = if was_confirmed { 1 } else { CONFIRMATION_PEERS };
                    peers.sample(&mut rand::rng(), count).copied().collect()
                }
            };
        let requested_at = time::now();
        let mut statuses = FuturesUnordered::new();
        for member in targets {
            statuses.push(async move { (member, self.request_status(member).await) });
        }
        let mut source = None;
        while let Ok(Some((member, status))) = timeout_at(deadline.into(), statuses.next()).await {
            let Ok(status) = status else { continue };
            self.catch_up(requested_at, member, &status, members.len()).await;
            source = Some(member.clone());
            if self.shared.replica.lock().is_confirmed() {
                deadline = deadline.min(time::now() + STRAGGLER_TIMEOUT);
            }
        }
        source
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
            Some(is_majority) if status.voter.is_some() => {
                is_majority && !self.has_newer_decision(status)
            }
            // Before the first decision, or with an older peer that does not vote, a majority of
            // all known members is required. The 1 is this node.
            _ => 2 * (peers.len() + 1) > known_members,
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

    /// Fetches one earlier bundle that this node lacks, so that rollbacks keep working after all
    /// nodes have been replaced.
    async fn backfill(&self, source: &MemberView) {
        let history = self.shared.replica.lock().history().cloned();
        let revisions = history.iter().flat_map(History::revisions);
        let missing: Vec<_> =
            revisions.filter(|r| !self.shared.store.has_payload(&r.digest)).collect();
        let Some(revision) = missing.choose(&mut rand::rng()).copied() else { return };
        let Some(payload) = self.fetch_payload(source, &revision.digest).await else { return };
        let Ok(_guard) = self.lock().await else { return };
        let store = self.shared.store.clone();
        let saved = run_blocking(move || store.save_payload(&payload).map_err(|e| e.to_string()));
        if let Err(error) = saved.await {
            tracing::debug!(target: LOG_TARGET, error, "cannot store an earlier revision");
        }
    }
}
