//! Collects the peers' confirmations that overrides have arrived.
//!
//! Two rules keep a script fast. Concurrent commands share one call, and a peer that has failed to
//! confirm is not awaited again until it responds to a call in the background, or the commands pause.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::Cluster;
use tidegate_cluster::calls::{MAX_QUERY_SIZE, RESPONSE_TIMEOUT};
use tidegate_cluster::overrides::OverrideReceipt;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

/// How long a command waits for a call that includes a peer that has failed before.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// After this long without a call, every peer gets the full time to confirm again.
const FAILURE_TTL: Duration = Duration::from_secs(10);
/// Bounds the wait behind other calls, so that the command ends before its client gives up.
const TOTAL_TIMEOUT: Duration = RESPONSE_TIMEOUT.saturating_add(Duration::from_millis(750));
/// Leaves room for the name of the query.
const MAX_BATCH_BYTES: usize = MAX_QUERY_SIZE - 64;

/// For each peer, a phrase to display after its name.
pub(super) type Unconfirmed = BTreeMap<String, String>;

type Waiter = (OverrideReceipt, oneshot::Sender<Unconfirmed>);

pub(crate) struct Confirmations {
    node: Arc<NodeHandles>,
    cluster: Arc<Cluster>,
    waiting: Mutex<VecDeque<Waiter>>,
    failures: Mutex<RecentFailures>,
    /// The call that continues in the background. The lock also serializes the batches.
    probe: tokio::sync::Mutex<Option<JoinHandle<()>>>,
}

impl Confirmations {
    pub(crate) fn new(node: Arc<NodeHandles>) -> Option<Arc<Self>> {
        let cluster = node.cluster.clone()?;
        let (waiting, failures, probe) = Default::default();
        Some(Arc::new(Confirmations { node, cluster, waiting, failures, probe }))
    }

    /// Returns the active peers that have not confirmed `receipt`.
    pub(super) async fn collect(self: &Arc<Self>, receipt: OverrideReceipt) -> Unconfirmed {
        if !self.cluster.has_active_peer() {
            return Unconfirmed::new();
        }
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push_back((receipt, sender));
        // A separate task serves the rest of the batch even if this client disconnects.
        tokio::spawn(Arc::clone(self).serve_batch());
        if let Ok(Ok(unconfirmed)) = timeout(TOTAL_TIMEOUT, receiver).await {
            return unconfirmed;
        }
        let peers = self.cluster.active_peer_names();
        peers.iter().map(|peer| (peer.to_string(), "was not queried in time".to_owned())).collect()
    }

    async fn serve_batch(self: Arc<Self>) {
        let mut probe = self.probe.lock().await;
        let (receipts, senders): (Vec<_>, Vec<_>) = self.take_batch().into_iter().unzip();
        if receipts.is_empty() {
            return;
        }
        let unconfirmed =
            self.query_peers(&PeerQuery::OverridesArrived(receipts), &mut probe).await;
        for sender in senders {
            let _ = sender.send(unconfirmed.clone());
        }
    }

    /// Takes the waiting commands that fit into one query.
    fn take_batch(&self) -> Vec<Waiter> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|(_, sender)| !sender.is_closed());
        let (mut count, mut size) = (0, 0);
        for (receipt, _) in waiting.iter() {
            size += serde_json::to_vec(receipt).map_or(0, |json| json.len()) + 1;
            if size > MAX_BATCH_BYTES {
                break;
            }
            count += 1;
        }
        waiting.drain(..count).collect()
    }

    async fn query_peers(
        self: &Arc<Self>,
        query: &PeerQuery,
        probe: &mut Option<JoinHandle<()>>,
    ) -> Unconfirmed {
        let mut peers = self.cluster.active_peer_names();
        let mut unconfirmed = self.failures.lock().current(time::now());
        unconfirmed.retain(|name, _| peers.iter().any(|peer| *peer.0 == **name));
        if unconfirmed.is_empty() {
            return self.call(None, query).await;
        }
        if probe.as_ref().is_none_or(JoinHandle::is_finished) {
            let (this, query) = (Arc::clone(self), query.clone());
            let (sender, result) = oneshot::channel();
            *probe =
                Some(tokio::spawn(async move { _ = sender.send(this.call(None, &query).await) }));
            if let Ok(Ok(unconfirmed)) = timeout(PROBE_TIMEOUT, result).await {
                return unconfirmed;
            }
        }
        peers.retain(|peer| !unconfirmed.contains_key(&*peer.0));
        let calls: Vec<_> = peers.iter().map(|peer| self.call(Some(peer), query)).collect();
        for failures in join_all(calls).await {
            unconfirmed.extend(failures);
        }
        unconfirmed
    }

    /// Calls one peer or all peers, and remembers the failures.
    async fn call(&self, peer: Option<&NodeName>, query: &PeerQuery) -> Unconfirmed {
        let replies = self.node.peers.call::<bool>(peer.into(), query).await.into_iter();
        let unconfirmed: Unconfirmed = replies
            .filter_map(|reply| Some((reply.node.to_string(), reply.result.err()?.to_string())))
            .collect();
        self.failures.lock().record_call(peer, unconfirmed.clone(), time::now());
        unconfirmed
    }
}

/// The peers whose latest call has failed.
#[derive(Default)]
struct RecentFailures {
    peers: Unconfirmed,
    expires_at: Option<Instant>,
}

impl RecentFailures {
    fn current(&self, now: Instant) -> Unconfirmed {
        if self.expires_at.is_some_and(|at| now < at) {
            self.peers.clone()
        } else {
            Unconfirmed::new()
        }
    }

    /// Records the `failures` of a call to one peer or to all peers.
    fn record_call(&mut self, peer: Option<&NodeName>, failures: Unconfirmed, now: Instant) {
        if peer.is_none() {
            self.peers.clear();
        }
        self.peers.extend(failures);
        self.expires_at = Some(now + FAILURE_TTL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_is_forgotten_when_the_commands_pause() {
        let (mut failures, now) = (RecentFailures::default(), time::now());
        let failed = Unconfirmed::from([("n2".to_owned(), "timed out".to_owned())]);
        failures.record_call(None, failed.clone(), now);
        failures.record_call(Some(&NodeName::from("n1")), Unconfirmed::new(), now);
        assert_eq!(failures.current(now + RESPONSE_TIMEOUT), failed);
        assert!(failures.current(now + FAILURE_TTL).is_empty());
    }
}
