//! Requests the evidence of a node that is not a member, over TLS on its push/pull port.

use std::net::SocketAddr;
use std::time::Duration;

use tidegate_cluster::ClusterPlan;
use tidegate_cluster::replication::channel::Channel;
use tokio::time::timeout;

use super::evidence::Evidence;

const PROTOCOL: &[u8] = b"tidegate-owner/1";
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Replaces `QUERY_TIMEOUT` where no join is possible without a response, to allow for a busy host.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the channel if the cluster has keys.
pub(super) fn channel(cluster: &ClusterPlan) -> Result<Option<Channel>, rustls::Error> {
    let Some(keys) = &cluster.keys else { return Ok(None) };
    Channel::new(PROTOCOL, &cluster.label, &keys.keyring, cluster.sync_bind.ip()).map(Some)
}

/// Queries the node with the gossip address `peer`. With `source`, the node also decides whether to
/// admit this node.
pub(crate) async fn request_evidence(
    cluster: &ClusterPlan,
    channel: &Channel,
    peer: SocketAddr,
    source: Option<&Evidence>,
) -> Option<Evidence> {
    let peer = cluster.presumed_sync_address(peer);
    let is_required = cluster.shared_config && source.is_some();
    let limit = if is_required { ADMISSION_TIMEOUT } else { QUERY_TIMEOUT };
    let query = Box::pin(channel.request::<Evidence>(peer, &source, &[], limit));
    let (evidence, _) = timeout(limit, query).await.ok()?.ok()?;
    Some(evidence)
}
