//! Requests the evidence of a node that is not a member, over TLS on its push/pull port.

use std::net::SocketAddr;
use std::time::Duration;

use tidegate_cluster::ClusterPlan;
use tidegate_cluster::replication::channel::{Channel, Error};
use tidegate_cluster::replication::{Request, Response};
use tidegate_config::bundle::REPLICATION_PROTOCOL;
use tokio::time::timeout;

use super::evidence::Evidence;

const PROTOCOL: &[u8] = b"tidegate-owner/1";
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Replaces `QUERY_TIMEOUT` where no join is possible without a response, to allow for a busy host.
/// This timeout must not exceed the channel's handshake timeout, because a failed handshake is
/// interpreted as a peer with an older version.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the channel if the cluster has keys.
pub(super) fn channel(cluster: &ClusterPlan) -> Result<Option<Channel>, rustls::Error> {
    open(PROTOCOL, cluster)
}

/// Queries the node with the gossip address `peer`. With `source`, the node also decides whether to
/// admit this node.
pub(super) async fn request(
    cluster: &ClusterPlan,
    channel: &Channel,
    peer: SocketAddr,
    source: Option<&Evidence>,
) -> Option<Evidence> {
    let peer = cluster.presumed_sync_address(peer);
    let is_required = cluster.shared_config && source.is_some();
    let limit = if is_required { ADMISSION_TIMEOUT } else { QUERY_TIMEOUT };
    let query = Box::pin(async move {
        match channel.request::<Evidence>(peer, &source, &[], limit).await {
            Ok((evidence, _)) => Some(evidence),
            // An older version does not know this protocol, and fails the handshake.
            Err(Error::Handshake(_)) => request_history(cluster, peer).await,
            Err(_) => None,
        }
    });
    timeout(limit, query).await.ok()?
}

/// Derives the evidence of an older version from its revisions. Such a version reports no age, so
/// its state counts as the oldest possible.
async fn request_history(cluster: &ClusterPlan, peer: SocketAddr) -> Option<Evidence> {
    let channel = open(REPLICATION_PROTOCOL, cluster).ok()??;
    let response = channel.request::<Response>(peer, &Request::History, &[], QUERY_TIMEOUT).await;
    let Ok((Response::History(history), _)) = response else { return None };
    Some(Evidence {
        nodes: history.revisions().iter().map(|revision| revision.coordinator).collect(),
        revisions: history.revisions().iter().map(|revision| revision.id).collect(),
        age_ms: u64::MAX,
        ..Evidence::default()
    })
}

fn open(protocol: &'static [u8], cluster: &ClusterPlan) -> Result<Option<Channel>, rustls::Error> {
    let Some(keys) = &cluster.keys else { return Ok(None) };
    Channel::new(protocol, &cluster.label, &keys.keyring, cluster.sync_bind.ip()).map(Some)
}
