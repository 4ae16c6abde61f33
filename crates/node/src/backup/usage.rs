//! Transfers pages of rate limit usage between nodes. Each key is on two nodes, and restoring both
//! copies counts nothing twice.

use std::time::Duration;

use base64ct::{Base64, Encoding as _};
use serde::{Deserialize, Serialize};
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::Cluster;
use tidegate_cluster::limits::sync::UsageCursor;
use tidegate_cluster::limits::usage_file::UsageFile;
use tidegate_limits::{LimiterRegistry, UsageSource as _};

use crate::peers::peer_calls::{PeerClient, PeerQuery};

/// A busy peer can reject a query or respond too late.
const MAX_RETRIES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_millis(250);
pub(super) const AGENT_STALLED: &str = "cannot read its usage, because gossip is stalled";

/// The response to [`PeerQuery::UsagePage`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct UsagePage {
    /// A usage file in Base64.
    file: String,
    next: Option<UsageCursor>,
}

/// Responds to [`PeerQuery::UsagePage`].
pub(crate) async fn page_for_peer(
    cluster: Option<&Cluster>,
    start: UsageCursor,
) -> Result<UsagePage, String> {
    let cluster = cluster.ok_or("is not in a cluster")?;
    let (file, next) = cluster.usage_page(Some(start)).await.ok_or(AGENT_STALLED)?;
    Ok(UsagePage { file: Base64::encode_string(&file), next })
}

/// Returns a page of `peer`, and the start of the next page. An error follows the peer's name.
pub(super) async fn fetch_page(
    peers: &PeerClient,
    peer: &NodeName,
    start: UsageCursor,
) -> Result<(Vec<u8>, Option<UsageCursor>), String> {
    let mut retries = 0;
    let page: UsagePage = loop {
        match peers.call_one(peer, &PeerQuery::UsagePage(start)).await {
            Err(_) if retries < MAX_RETRIES => retries += 1,
            result => break result.map_err(|error| error.to_string())?,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    match Base64::decode_vec(&page.file) {
        Ok(file) if page.next.is_none_or(|next| next > start) => Ok((file, page.next)),
        _ => Err("sent an invalid page".to_owned()),
    }
}

/// Returns a usage file with this node's local buckets, which also cover limits of node scope.
pub(super) fn local_buckets(limiters: &LimiterRegistry, is_clustered: bool) -> Vec<u8> {
    let (mut file, unix_ms) = (UsageFile::default(), time::unix_ms());
    // In a cluster, the first page of this node's owner tables has the identities.
    if !is_clustered {
        file.push_identities(unix_ms, limiters);
    }
    limiters.save_buckets(time::now(), &mut |saved| file.push_local(unix_ms, &saved));
    file.finish()
}
