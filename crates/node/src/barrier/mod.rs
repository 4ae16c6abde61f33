//! Fetches the cluster's state before a node serves clients.

mod topic;

pub(crate) use self::topic::StartupTopic;
use crate::state::NodeHandles;

/// Fetches `topic` from the live peers.
pub(crate) async fn fetch_now(node: &NodeHandles, topic: &dyn StartupTopic) {
    node.peers.wait_until_known().await;
    let members = node.cluster.as_ref().map(|cluster| cluster.members()).unwrap_or_default();
    for peer in members.iter().filter(|member| member.is_live_peer()) {
        topic.fetch(peer).await;
    }
}
