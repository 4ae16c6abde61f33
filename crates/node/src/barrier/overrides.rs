//! The topic of the bans and other overrides, which gossip transfers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::common::time;
use tidegate_cluster::overrides::Overrides;
use tidegate_cluster::{MemberView, StartupSync};
use tidegate_config::Plan;
use tokio::time::sleep;

use super::search::CONTACT_TIME;
use super::topic::StartupTopic;
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::state::NodeHandles;

/// Maximum wait for the rest of gossip's startup, which includes the state of the rate limits.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct OverridesTopic {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
}

impl StartupTopic for OverridesTopic {
    fn name(&self) -> &'static str {
        "overrides"
    }

    fn is_needed(&self, _plan: &Plan) -> bool {
        true
    }

    /// Gossip is satisfied by any peer, including one that is starting too, so this compares digests.
    fn fetch<'a>(&'a self, peer: &'a MemberView) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let is_in_sync = wait_for_gossip(&self.node).await;
            match self.node.peers.call_one::<u64>(&peer.name, &PeerQuery::OverridesHash).await {
                Ok(hash) => hash == self.overrides.digest().hash,
                Err(error) => is_in_sync && matches!(error, PeerError::Unsupported),
            }
        })
    }

    fn is_busy(&self, waited: Duration) -> bool {
        waited < GOSSIP_TIMEOUT && progress(&self.node) == Some(StartupSync::Fetching)
    }
}

/// Waits briefly until gossip has fetched the state of a peer, and returns whether it has.
pub(crate) async fn wait_for_gossip(node: &NodeHandles) -> bool {
    let deadline = time::now() + CONTACT_TIME;
    while progress(node).is_some_and(|progress| progress != StartupSync::Complete) {
        if time::now() >= deadline {
            return false;
        }
        sleep(POLL_INTERVAL).await;
    }
    true
}

fn progress(node: &NodeHandles) -> Option<StartupSync> {
    Some(node.cluster.as_ref()?.startup_sync())
}
