//! Small collections of which every node has a copy, such as revocations and sign-outs.
//!
//! ```text
//!             ┌── state_dir
//! Replicated ─┼── peers: periodically, and before serving if it denies access
//!  (Driver)   ├── the next process of an upgrade
//!             └── the other processes of the node, if it denies access
//! ```

mod driver;
#[cfg(test)]
pub(crate) mod example;
mod replica;

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_base::common::NodeName;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

pub(crate) use self::driver::Collections;
pub(crate) use self::replica::{EncodedRecords, Relay, Replica};
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::services::Startup;
use crate::state::NodeHandles;
use crate::storage::registry::Item;

/// A collection whose copies converge by merging records. [`Collections::add`] registers it.
pub(crate) trait Replicated: Send + Sync + 'static {
    /// The JSON form is a wire format and a stored format.
    type Record: Serialize + DeserializeOwned + Send;

    /// Identifies the collection in `status`, between nodes and between processes.
    const NAME: &'static str;
    const TOPIC: Topic;
    /// Each of these files has all records.
    const FILES: &'static [Item];
    /// Describes a failed write in the log and in the node's problems.
    const SAVE_ERROR: &'static str;
    /// Whether a process that lacks a record would admit a request that it must reject. The node
    /// then fetches the records before it serves, shares them with its old processes, and sends them
    /// only to peers that have the cluster's key.
    const DENIES_ACCESS: bool;
    /// The key of the records in the state of an upgrade.
    const UPGRADE_FIELD: &'static str = Self::NAME;
    /// Minimum interval between exchanges with a peer that keeps differing.
    const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
    /// The pause after each save, which merges a burst of changes into one write.
    const SAVE_INTERVAL: Duration = Duration::from_millis(100);
    /// Maximum wait for a save, so that a stuck disk cannot block a shutdown or an upgrade.
    const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
    /// Whether the collection's own service saves it at shutdown, in place of the driver.
    const HAS_FINAL_SAVE: bool = false;

    fn replica(&self) -> &Replica;

    /// All records, in the same order on every node.
    fn records(&self) -> Vec<Self::Record>;

    /// Merges `records` in memory, and returns whether the collection has changed. The result must
    /// not depend on the order or the number of merges.
    fn merge(&self, records: &[Self::Record]) -> bool;

    /// Merges `records`, and saves and publishes any change.
    fn add(&self, records: &[Self::Record]) {
        if self.merge(records) {
            self.replica().publish(records);
        }
    }

    /// Continues with the records of a file, or of the previous process.
    fn restore(&self, records: Vec<Self::Record>) {
        self.merge(&records);
    }

    /// The step in which the files are read.
    fn load_step(&self) -> Startup {
        Startup::Created
    }

    /// Whether the rules of `plan` enforce the records, if the collection denies access.
    fn is_enforced_by(_plan: &Plan) -> bool {
        true
    }

    /// See [`Exchange`](crate::peers::exchange::Exchange), also for the following methods.
    fn digest(&self) -> impl Future<Output = Option<u64>> + Send {
        async { Some(digest_of(&self.records())) }
    }

    /// Must fail unless this node has all records of `peer` afterward, if the collection denies access.
    fn exchange(
        &self,
        node: &NodeHandles,
        peer: &MemberView,
    ) -> impl Future<Output = Outcome> + Send {
        async {
            let (collection, digest) = (Self::NAME.to_owned(), self.digest().await);
            let query = PeerQuery::Records { collection, node: node.name.to_string(), digest };
            match node.peers.call_one::<Option<Vec<Self::Record>>>(&peer.name, &query).await {
                Ok(Some(records)) => self.add(&records),
                Ok(None) | Err(PeerError::Unsupported) => return Outcome::Unsupported,
                Err(_) => return Outcome::Failed,
            }
            Outcome::Done
        }
    }

    fn retain_peers(&self, _peers: &[MemberView]) {}

    fn unsettled_peers(&self) -> Vec<NodeName> {
        Vec::new()
    }
}
