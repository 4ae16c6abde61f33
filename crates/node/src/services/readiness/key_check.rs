//! Detects that a node has started with gossip keys that its cluster no longer accepts.
//!
//! Anyone can send a datagram that cannot be decrypted, so a node with rules relies only on the TLS
//! handshakes that it starts with known peers. The check ends for good when a peer confirms the keys.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::replication::channel::{Authentication, Channel};
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_cluster::wire::Reason;
use tidegate_cluster::{Cluster, ClusterPlan, resolve_seeds};
use tidegate_net::Resolver;
use tidegate_net::resolver::interface_addresses;
use tokio::time::sleep;

use super::LOG_TARGET;
use super::key_evidence::{DATAGRAM_TTL, KeyEvidence, KeyStatus};
use crate::services::{Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_owner::StateOwner;

/// Also the delay before the first handshakes, which a node that joins in this time does not need.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Covers the first round of handshakes, even if a peer is silent.
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_secs(10);
/// In a larger cluster, this many peers stand for all of them.
const MAX_TESTED_PEERS: usize = 16;

/// Collects the evidence. It does nothing on a node without gossip keys.
pub(crate) struct KeyCheck {
    node: Arc<NodeHandles>,
    channel: Option<Arc<Channel>>,
    resolver: Resolver,
    is_successor: bool,
    started: Instant,
    initial_keys: Option<Arc<Keyring>>,
    evidence: Mutex<KeyEvidence>,
}

impl KeyCheck {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        channel: Option<Arc<Channel>>,
        state_owner: Option<&StateOwner>,
        resolver: Resolver,
        is_successor: bool,
    ) -> Self {
        let has_seeds = node.config.boot_plan.cluster.iter().any(|plan| !plan.peers.is_empty());
        let has_saved_peers =
            node.cluster.iter().any(|cluster| !cluster.initial_state().known_peers(&[]).is_empty());
        // The first node to restart with a newly generated key file is ahead of its peers.
        let has_new_keys = state_owner.is_some_and(StateOwner::has_new_key_file);
        // The new process of an upgrade inherits the result.
        let needs_test =
            channel.is_some() && !is_successor && !has_new_keys && (has_seeds || has_saved_peers);
        let evidence = Mutex::new(KeyEvidence::new(needs_test));
        let initial_keys = node.cluster.as_ref().and_then(|cluster| cluster.keyring());
        KeyCheck {
            node,
            channel,
            resolver,
            is_successor,
            started: time::now(),
            initial_keys,
            evidence,
        }
    }

    /// Why the node must neither be ready nor hold a floating IP.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        let plan = self.node.config.plan();
        if plan.cluster.as_ref()?.ready_when_locked_out {
            return None;
        }
        let cause = match self.status(time::now()) {
            KeyStatus::Usable => return None,
            _ if self.is_confirmed_by_peer(self.node.cluster.as_ref()?) => return None,
            KeyStatus::Untested => return Some("starting: testing the gossip keys".to_owned()),
            KeyStatus::Rejected if self.awaits_rules() => {
                "this node has no rules, and a peer rejects its gossip key or label"
            }
            KeyStatus::Rejected => "most peers reject this node's gossip key or label",
            KeyStatus::CannotDecrypt => "this node has no rules and cannot decrypt incoming gossip",
        };
        Some(format!(
            "locked out: {cause}; replace its key file with the output of `tidegate keys export` on \
             a peer, or set `cluster.ready_when_locked_out`"
        ))
    }

    /// Waits for the first result of the check, if the node's readiness depends on it.
    pub(super) async fn wait_for_result(&self) {
        let deadline = time::now() + FIRST_RESULT_TIMEOUT;
        while self.status(time::now()) == KeyStatus::Untested
            && self.not_ready_reason().is_some()
            && time::now() < deadline
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn status(&self, now: Instant) -> KeyStatus {
        let has_rules = !self.node.config.plan().rules.is_empty();
        self.evidence.lock().status(has_rules, now)
    }

    /// Whether the node has no rules, and expects them from the shared configuration.
    fn awaits_rules(&self) -> bool {
        let plan = self.node.config.plan();
        plan.rules.is_empty() && plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config)
    }

    /// Wiped hosts with the same retired key accept each other. A peer therefore counts only once
    /// this node has rules, or has replaced the keys with which it started.
    fn is_confirmed_by_peer(&self, cluster: &Cluster) -> bool {
        cluster.has_active_peer()
            && (!self.awaits_rules() || cluster.keyring() != self.initial_keys)
    }

    /// The push/pull addresses of the seeds and of the members that `state_dir` lists.
    async fn known_peers(&self, cluster: &Cluster, plan: &ClusterPlan) -> Vec<SocketAddr> {
        let local = cluster.address().0;
        let mut seeds = resolve_seeds(&self.resolver, &plan.peers, RESOLVE_TIMEOUT).await.addresses;
        // A host name can also resolve to another address family, or to this host's loopback address.
        seeds.retain(|seed| {
            seed.is_ipv4() == local.is_ipv4() && seed.ip().is_loopback() == local.ip().is_loopback()
        });
        let mut peers = cluster.initial_state().known_peers(&seeds);
        // A handshake with this node itself would succeed with any key.
        let host_ips = interface_addresses().unwrap_or_default();
        peers.retain(|peer| *peer != local && !reaches_socket(*peer, plan.bind, &host_ips));
        let tested = peers.into_iter().take(MAX_TESTED_PEERS);
        tested.map(|peer| plan.presumed_sync_address(peer)).collect()
    }

    /// Updates the evidence from gossip, and returns the peers to test now. Returns `None` when the
    /// check has ended.
    async fn poll(&self, channel: &Channel) -> Option<Vec<SocketAddr>> {
        let (cluster, plan) =
            (self.node.cluster.as_ref()?, self.node.config.boot_plan.cluster.as_ref()?);
        let now = time::now();
        let is_confirmed = self.is_confirmed_by_peer(cluster);
        if !is_confirmed && self.evidence.lock().start_full_round(now) {
            return Some(self.known_peers(cluster, plan).await);
        }
        let has_rules = !self.node.config.plan().rules.is_empty();
        let mut evidence = self.evidence.lock();
        // The members of an existing cluster would have contacted this node by now.
        let is_new_cluster =
            cluster.has_active_peer() && evidence.is_clear() && now >= self.started + DATAGRAM_TTL;
        if is_confirmed || is_new_cluster || has_rules && !evidence.needs_handshakes() {
            *evidence = KeyEvidence::default();
            channel.set_accepting(true);
            return None;
        }
        evidence.record_undecryptable(count_undecryptable(cluster), now);
        Some(evidence.due_peers(now))
    }

    fn record(&self, channel: &Channel, results: &[(SocketAddr, Authentication)]) {
        let now = time::now();
        let previous = self.status(now);
        self.evidence.lock().record_handshakes(results, self.awaits_rules(), now);
        let (status, peers) = (self.status(now), self.evidence.lock().rejecting_peers().to_vec());
        if status == KeyStatus::Rejected && previous != status {
            tracing::error!(target: LOG_TARGET, ?peers, "peers reject this node's gossip key or label");
        }
        // A locked-out node must not lock out a healthy peer that restarts.
        channel.set_accepting(status == KeyStatus::Usable && peers.is_empty());
    }
}

impl Service for Arc<KeyCheck> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let first_step = if self.is_successor { Startup::Serving } else { Startup::Reachable };
        if step == first_step
            && let Some(channel) = self.channel.clone()
        {
            tasks.spawn("key check", run(Arc::downgrade(self), channel));
        }
        done()
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step
            && self.channel.is_some()
        {
            *self.evidence.lock() = KeyEvidence::rejected_by(state.rejecting_peers.clone());
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.rejecting_peers = self.evidence.lock().rejecting_peers().to_vec();
    }
}

async fn run(weak: Weak<KeyCheck>, channel: Arc<Channel>) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(check) = weak.upgrade() else { return };
        let Some(peers) = check.poll(&channel).await else { return };
        // A silent peer must not keep the node alive.
        drop(check);
        let handshakes = Vec::from_iter(peers.into_iter().map(|peer| test_peer(&channel, peer)));
        let results = join_all(handshakes).await;
        let Some(check) = weak.upgrade() else { return };
        check.record(&channel, &results);
    }
}

async fn test_peer(channel: &Channel, peer: SocketAddr) -> (SocketAddr, Authentication) {
    (peer, Box::pin(channel.test_keys(peer)).await)
}

/// Whether traffic to `address` arrives at the local socket that is bound to `bind`.
fn reaches_socket(address: SocketAddr, bind: SocketAddr, host_ips: &[IpAddr]) -> bool {
    if bind.ip().is_unspecified() {
        address.port() == bind.port() && host_ips.contains(&address.ip())
    } else {
        address == bind
    }
}

fn count_undecryptable(cluster: &Cluster) -> u64 {
    // A rotation changes the key ID. Other failures also result from a new label or node ID.
    let unknown_key = Reason::UnknownKey.label();
    let dropped = cluster.metrics().dropped;
    dropped.iter().filter(|(label, _)| *label == unknown_key).map(|(_, count)| count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_on_another_local_interface_is_not_a_peer() {
        let host_ips = [[10, 0, 0, 1], [10, 1, 0, 1]].map(IpAddr::from);
        for (seed, bind, is_local) in [
            ("10.1.0.1:9090", "0.0.0.0:9090", true),
            ("10.1.0.1:9091", "0.0.0.0:9090", false),
            ("10.1.0.2:9090", "0.0.0.0:9090", false),
            ("10.1.0.1:9090", "10.0.0.1:9090", false),
            ("10.0.0.1:9090", "10.0.0.1:9090", true),
        ] {
            let result = reaches_socket(seed.parse().unwrap(), bind.parse().unwrap(), &host_ips);
            assert_eq!(result, is_local, "{seed} with {bind}");
        }
    }
}
