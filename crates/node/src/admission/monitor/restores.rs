//! Spreads the origin of a restored cluster to its members, and keeps other nodes apart from it.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::seq::IteratorRandom as _;
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberView;
use tokio::time::{sleep, timeout};

use super::OwnerService;
use crate::admission::evidence::Evidence;
use crate::admission::relation::needs_peer_ages;
use crate::admission::seed_check::SAMPLE_SIZE;
use crate::admission::standing::STARTUP_PERIOD;

/// Interval at which a starting node looks for a member to consult.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a replaced node consults its members again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After the admission of a new host, gossip can introduce that host's peers for this long.
const INTRODUCTION_PERIOD: Duration = Duration::from_secs(30);
/// Time limit for a peer's age. A restored node may be waiting, so it is below the query timeout.
const AGE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_AGE_QUERIES: usize = 8;

/// Tracks the new members that may lack the origin, because gossip has introduced them.
pub(crate) struct Introductions {
    until: Instant,
    /// The nodes that need no introduction.
    informed: BTreeSet<NodeId>,
}

/// Queries a few members once after a restart, and repeatedly while this node counts as replaced.
pub(super) async fn consult_members(service: Weak<OwnerService>) {
    let (deadline, mut has_consulted) = (time::now() + STARTUP_PERIOD, false);
    loop {
        let Some(service) = service.upgrade() else { return };
        let is_over = time::now() >= deadline;
        let is_replaced = service.owner.ownership.lock().replaced_by().is_some();
        if is_over && !is_replaced {
            return;
        }
        // A rejection can still arrive, and by then the serving members may be restarting too.
        let is_first = !has_consulted && !service.cluster.initial_state().peers.is_empty();
        let is_due = (is_replaced || is_first) && service.cluster.has_active_peer();
        if is_due {
            service.consult().await;
            has_consulted = true;
        }
        drop(service);
        sleep(if is_due || is_over { RETRY_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

impl OwnerService {
    /// Prepares for the nodes that may follow the admitted `peer` without a check.
    pub(super) fn expect_companions(&self, own: &Evidence, peer: &Evidence) {
        if own.origin.is_none() || peer.origin.is_some() {
            return;
        }
        let until = time::now() + INTRODUCTION_PERIOD;
        let mut introductions = self.introductions.lock();
        let introductions = introductions
            .get_or_insert_with(|| Introductions { until, informed: own.nodes.clone() });
        introductions.until = until;
        introductions.informed.extend(peer.node);
    }

    /// Sends this node's evidence to some of the new members that lack the origin.
    pub(super) async fn introduce_origin(&self) {
        let mut newcomers = Vec::new();
        {
            let mut guard = self.introductions.lock();
            let Some(introductions) = guard.as_mut() else { return };
            for member in self.active_peers() {
                if newcomers.len() < SAMPLE_SIZE && introductions.informed.insert(member.node_id) {
                    newcomers.push(member);
                }
            }
            if newcomers.is_empty() && time::now() >= introductions.until {
                *guard = None;
            }
        }
        join_all(newcomers.iter().map(|member| self.introduce_origin_to(member))).await;
    }

    /// Requests the ages of this node's peers, if its admission by the restored `peer` depends on
    /// them. Without shared configuration, this node has joined those peers without a check.
    pub(super) async fn request_peer_ages(&self, peer: &Evidence) {
        let own = self.evidence();
        if !needs_peer_ages(&own, peer, time::unix_ms()) {
            return;
        }
        let mut members = self.active_peers();
        members.retain(|member| {
            !self.owner.ownership.lock().peer_since_ms.contains_key(&member.node_id)
        });
        for batch in members.chunks(MAX_CONCURRENT_AGE_QUERIES) {
            join_all(batch.iter().map(|member| self.request_age(member))).await;
        }
    }

    async fn request_age(&self, member: &MemberView) {
        let query = Box::pin(self.request(member.address.0, None));
        let Ok(Some(peer)) = timeout(AGE_TIMEOUT, query).await else { return };
        // A peer that knows further nodes may have received older state from them.
        if peer.node == Some(member.node_id) && peer.nodes.is_subset(&self.evidence().nodes) {
            let since_ms = time::unix_ms().saturating_sub(peer.total_age_ms());
            self.owner.ownership.lock().peer_since_ms.insert(member.node_id, since_ms);
        }
    }

    async fn introduce_origin_to(&self, member: &MemberView) {
        let Some(peer) = self.request(member.address.0, None).await else { return };
        if peer.node == Some(member.node_id) && peer.origin.is_none() {
            self.request(member.address.0, Some(&self.evidence())).await;
        }
    }

    /// Learns from some members whether this node's cluster is serving, and whether it has an origin
    /// that this node has lost or never received.
    async fn consult(&self) {
        let members = self.active_peers().into_iter().sample(&mut rand::rng(), SAMPLE_SIZE);
        join_all(members.iter().map(|member| self.consult_member(member))).await;
    }

    async fn consult_member(&self, member: &MemberView) {
        let Some(peer) = self.request(member.address.0, None).await else { return };
        if peer.node.is_some_and(|node| node != member.node_id) {
            return;
        }
        let local = self.local_node();
        let mut ownership = self.owner.ownership.lock();
        if ownership.consult(&local, &peer) {
            self.owner.quarantine.impose(ownership.record.trusted_nodes());
        }
    }

    fn active_peers(&self) -> Vec<MemberView> {
        let members = self.cluster.members();
        let peers = members.iter().filter(|member| member.is_live_peer());
        peers.cloned().collect()
    }
}
