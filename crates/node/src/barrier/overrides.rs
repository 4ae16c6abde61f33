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
const COMPARISON_INTERVAL: Duration = Duration::from_millis(20);
/// This many new overrides between two comparisons show that gossip is still transferring a backlog.
const MIN_BACKLOG: u32 = 256;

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
            let (started, query) = (time::now(), PeerQuery::OverridesHash);
            loop {
                let previous_count = self.overrides.digest().count;
                let is_in_sync = wait_for_gossip(&self.node).await;
                let is_equal = match self.node.peers.call_one::<u64>(&peer.name, &query).await {
                    Ok(hash) => hash == self.overrides.digest().hash,
                    Err(PeerError::Unsupported) => is_in_sync,
                    Err(_) => return false,
                };
                let added = self.overrides.digest().count.saturating_sub(previous_count);
                if is_equal || has_caught_up(time::now() - started, added) {
                    return true;
                }
                sleep(COMPARISON_INTERVAL).await;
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

/// Whether gossip has had the time to fetch the overrides of a peer whose digest still differs. The
/// digests may never match during a stream of automatic bans, or if the stores are full.
pub(super) fn has_caught_up(waited: Duration, added: u32) -> bool {
    waited >= GOSSIP_TIMEOUT && added < MIN_BACKLOG
}

fn progress(node: &NodeHandles) -> Option<StartupSync> {
    Some(node.cluster.as_ref()?.startup_sync())
}
