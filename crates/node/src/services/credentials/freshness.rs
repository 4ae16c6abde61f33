//! Tracks whether the replica is confirmed, and sets the node's behavior until it is.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_cluster::StartupSync;

use super::LOG_TARGET;
use super::service::CredentialService;
use super::store::Freshness;

/// How long a starting node looks for peers that confirm its replica.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which gossip leads a node with entries to a new member of a large cluster.
const LARGE_CLUSTER_CONTACT_TIME: Duration = Duration::from_secs(30);

/// The progress of a process toward a confirmed replica.
pub(super) struct Search {
    /// Whether the latest pulls have reached a peer, and left no entries behind.
    pub(super) has_pulled: bool,
    /// When an unconfirmed replica pulls from further peers.
    pub(super) next_round: Instant,
    ends_at: Instant,
    /// Whether the node has fetched the copy of a peer, confirmed or not.
    has_peer_copy: bool,
    /// Since when all nodes have been running without using the store.
    unused_since: Option<Instant>,
}

impl Search {
    pub(super) fn new(now: Instant) -> Self {
        let ends_at = now + SEARCH_TIMEOUT;
        Search {
            has_pulled: false,
            next_round: now,
            ends_at,
            has_peer_copy: false,
            unused_since: None,
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        now >= self.ends_at
    }

    /// Evaluates the reports of the peers, and publishes the result.
    pub(super) fn update(&mut self, service: &CredentialService, now: Instant) {
        let (store, is_active) = (&service.store, service.is_active());
        let is_alone = !service.expects_peers();
        let has_joined = service
            .node
            .cluster
            .iter()
            .all(|cluster| cluster.startup_sync() == StartupSync::Complete);
        let is_settled = has_joined || self.is_over(now);
        if !is_active {
            self.ends_at = now + SEARCH_TIMEOUT;
            self.observe_unused_store(service, now);
        } else if is_settled && (self.has_pulled || is_alone) {
            self.evaluate_peers(service);
        }

        let is_confirmed = service.is_confirmed.load(Relaxed);
        let freshness = if !is_active || is_confirmed || is_settled && is_alone {
            Freshness::Current
        } else if self.is_over(now) {
            Freshness::Unconfirmed
        } else {
            *store.freshness.borrow()
        };
        // Nodes that started empty cannot tell a new cluster from lost disks, even after a sign-up.
        let serves_copy =
            store.entry_count() > 0 && (self.has_peer_copy || service.has_copy.load(Relaxed));
        let may_lack_keys = !is_confirmed && !is_alone && !serves_copy;
        store.tables.set_incomplete(may_lack_keys || freshness == Freshness::CatchingUp);
        let previous = store.freshness.send_replace(freshness);
        if freshness == Freshness::Unconfirmed && previous != freshness {
            tracing::warn!(target: LOG_TARGET, "serving credentials that no peer has confirmed");
        }
    }

    fn evaluate_peers(&mut self, service: &CredentialService) {
        if service.is_confirmed.load(Relaxed) {
            return;
        }
        let peers = service.live_peers();
        let reports: Vec<_> = peers.iter().filter_map(|peer| peer.confirmation()).collect();
        self.has_peer_copy |= reports.iter().any(|report| report.has_copy);
        if service.confirmation().is_confirmed_by(&reports) {
            // Partial copies are complete together if no other node is left.
            service.store.mark_filled();
            service.is_confirmed.store(true, Relaxed);
        }
    }

    /// A node with entries soon contacts each new member. If the whole cluster stays silent,
    /// the empty replica is therefore a true copy, and a majority can start using the store later.
    fn observe_unused_store(&mut self, service: &CredentialService, now: Instant) {
        if service.has_copy.load(Relaxed) {
            return;
        }
        let running = service.live_peers().len() + 1;
        let contact_time =
            if service.is_in_large_cluster() { LARGE_CLUSTER_CONTACT_TIME } else { SEARCH_TIMEOUT };
        if running == 1 || running < service.confirmation().cluster_size {
            self.unused_since = None;
        } else if now >= *self.unused_since.get_or_insert(now) + contact_time {
            service.has_copy.store(true, Relaxed);
        }
    }
}
