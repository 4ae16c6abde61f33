//! Runs the exchanges by which services keep their state equal to that of their peers.
//!
//! ```text
//! service ── digest ──▶ gossip ── differing peers ──▶ Schedule ──▶ Exchange::exchange
//! ```
//!
//! Gossip compares the digests, so a converged cluster makes no calls. A peer that publishes no
//! digest for a topic always differs, and is therefore polled.

mod round;
mod schedule;

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::Serialize;
use tidegate_base::common::{NodeName, stable_hash, time};
use tidegate_cluster::{MemberView, ServiceDigest};

pub(crate) use self::schedule::Outcome;
use self::schedule::{Hints, Schedule};
use crate::state::{ByAddress, NodeHandles, TICK, Tasks};

/// Identifies the digest of a service in gossip. The numbers are a wire format, and
/// `docs/internals/node.md` lists them.
pub(crate) struct Topic(pub(crate) u8);

/// A service that repairs its state, or that of a peer, with its own messages.
pub(crate) trait Exchange: Send + Sync + 'static {
    const TOPIC: Topic;
    /// Minimum interval between exchanges with a peer that keeps differing.
    const REPEAT_INTERVAL: Duration;

    /// A digest that is equal on converged nodes of all versions. With `None`, the service starts
    /// no exchanges. This runs at every tick, so it must be cheap.
    fn digest(&self) -> impl Future<Output = Option<u64>> + Send;

    fn exchange(self: Arc<Self>, peer: &MemberView) -> impl Future<Output = Outcome> + Send;

    /// Whether `peer` is sending a long backlog, which the next peer would send again.
    fn is_receiving_backlog(&self, _peer: &MemberView) -> bool {
        false
    }

    /// Drops the state of the nodes that are not among the active `peers`.
    fn retain_peers(&self, _peers: &[MemberView]) {}

    /// Takes the peers whose own queries have shown that they have news.
    fn take_announcing_peers(&self) -> Vec<NodeName> {
        Vec::new()
    }

    /// The peers to poll although gossip does not report them. Gossip never reports that a
    /// difference has ended, so a service that displays a difference must list that peer.
    fn unsettled_peers(&self) -> Vec<NodeName> {
        Vec::new()
    }
}

/// Runs the exchanges of `service` until the node is dropped. It does nothing on a standalone node.
pub(crate) fn spawn<S: Exchange>(tasks: &Tasks, node: &Arc<NodeHandles>, service: &Arc<S>) {
    let Some(cluster) = &node.cluster else { return };
    let digest = cluster.service_digest(S::TOPIC.0);
    tasks.spawn("peer exchange", run(Arc::downgrade(node), Arc::downgrade(service), digest));
}

/// Hashes the JSON form of `state`, whose field names and order thereby become a wire format.
pub(crate) fn digest_of(state: &impl Serialize) -> u64 {
    stable_hash(0, &serde_json::to_vec(state).unwrap_or_default())
}

async fn run<S: Exchange>(node: Weak<NodeHandles>, weak: Weak<S>, digest: Arc<ServiceDigest>) {
    let (mut schedule, mut known_members) = (Schedule::new(S::REPEAT_INTERVAL), None);
    loop {
        let (Some(node), Some(service)) = (node.upgrade(), weak.upgrade()) else { return };
        let Some(cluster) = &node.cluster else { return };
        let members = ByAddress(cluster.members());
        if known_members.as_ref() != Some(&members) {
            let mut peers = members.0.to_vec();
            peers.retain(|member| member.is_live_peer());
            service.retain_peers(&peers);
            schedule.set_peers(peers);
            known_members = Some(members);
        }
        let local = service.digest().await;
        digest.publish(local);
        schedule.set_digest(local);

        // During an upgrade, the other process owns the state.
        let owns_state = !node.phase.is_superseded() && !node.phase.is_taking_over();
        let may_start = owns_state && schedule.may_start_round(time::now(), cluster.slowdown());
        let mut due = Vec::new();
        if may_start {
            let hints = Hints {
                differing: std::iter::from_fn(|| digest.take_differing_peer()).collect(),
                announcing: service.take_announcing_peers(),
                unsettled: service.unsettled_peers(),
            };
            due = schedule.start_round(time::now(), &hints);
        }
        let ticks = node.ticks;
        // The task must not keep the node alive while it waits.
        drop((node, service));

        if due.is_empty() {
            tokio::select! {
                () = ticks.sleep_until_multiple(TICK) => {}
                () = digest.differs(), if may_start => {}
            }
        }
        for (peer, outcome) in round::run(&weak, &due).await {
            schedule.record(peer, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_the_stable_hash_of_compact_json() {
        assert_eq!(digest_of(&(Some(7), "a")), stable_hash(0, br#"[7,"a"]"#));
    }
}
