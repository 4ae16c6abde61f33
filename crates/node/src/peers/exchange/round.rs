//! Staggers the exchanges of one round, so that a silent peer does not block the other peers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tidegate_base::common::NodeId;
use tidegate_cluster::MemberView;
use tokio::time::timeout;

use super::{Exchange, Outcome};

/// How long a silent peer delays the exchange with the next peer.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(250);

/// Starts each exchange when the previous one ends, or after [`NEXT_PEER_DELAY`] unless the previous
/// peer is sending a backlog. Returns the outcomes once all exchanges have ended.
pub(super) async fn run<S: Exchange>(weak: &Weak<S>, due: &[MemberView]) -> Vec<(NodeId, Outcome)> {
    let (mut in_flight, mut outcomes) = (FuturesUnordered::new(), Vec::new());
    for peer in due {
        let Some(service) = weak.upgrade() else { break };
        in_flight.push(exchange(Arc::clone(&service), peer));
        loop {
            match timeout(NEXT_PEER_DELAY, in_flight.next()).await {
                Ok(Some((node, outcome))) => {
                    outcomes.push((node, outcome));
                    if node == peer.node_id {
                        break;
                    }
                }
                Err(_) if service.is_receiving_backlog(peer) => {}
                Ok(None) | Err(_) => break,
            }
        }
    }
    while let Some(outcome) = in_flight.next().await {
        outcomes.push(outcome);
    }
    outcomes
}

async fn exchange<S: Exchange>(service: Arc<S>, peer: &MemberView) -> (NodeId, Outcome) {
    (peer.node_id, Box::pin(service.exchange(peer)).await)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::fixtures::member;
    use crate::peers::exchange::Topic;

    /// A service whose exchange takes 5 s with peer 1, and 10 ms with any other peer.
    struct SlowFirstPeer {
        has_backlog: bool,
    }

    impl Exchange for SlowFirstPeer {
        const TOPIC: Topic = Topic(4);
        const REPEAT_INTERVAL: Duration = Duration::ZERO;

        async fn digest(&self) -> Option<u64> {
            None
        }

        async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
            sleep(Duration::from_millis(if peer.node_id == NodeId(1) { 5000 } else { 10 })).await;
            Outcome::Done
        }

        fn is_receiving_backlog(&self, _peer: &MemberView) -> bool {
            self.has_backlog
        }
    }

    async fn completion_order(has_backlog: bool) -> Vec<u64> {
        let service = Arc::new(SlowFirstPeer { has_backlog });
        let outcomes = run(&Arc::downgrade(&service), &[1, 2, 3].map(member)).await;
        outcomes.iter().map(|(node, _)| node.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peer_does_not_block_the_next_peers() {
        assert_eq!(completion_order(false).await, [2, 3, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_fetched_from_one_peer_at_a_time() {
        assert_eq!(completion_order(true).await, [1, 2, 3]);
    }
}
