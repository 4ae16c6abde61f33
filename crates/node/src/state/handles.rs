//! The handles that most services use.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::NodeName;
use tidegate_base::common::events::EventSink;
use tidegate_cluster::overrides::OverrideKey;
use tidegate_cluster::state::StandaloneStore;
use tidegate_cluster::{Cluster, InheritedIdentity};

use super::{ActiveConfig, Phase, Ticks, TopicStates};
use crate::peers::peer_calls::PeerClient;
use crate::storage::changes::StateChanges;

/// The identity, configuration and cluster of a node.
///
/// It keeps the gossip thread and its sockets alive. The workers, the snapshot and the cluster must
/// therefore never own a service that has these handles.
pub(crate) struct NodeHandles {
    pub(crate) name: NodeName,
    pub(crate) phase: Arc<Phase>,
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) events: EventSink,
    pub(crate) ticks: Ticks,
    pub(crate) state_changes: Arc<StateChanges>,
    pub(crate) peers: PeerClient,
    /// The results of the startup barrier.
    pub(crate) topics: Mutex<TopicStates>,
    /// `None` on a standalone node.
    pub(crate) cluster: Option<Arc<Cluster>>,
    /// `None` in a cluster, and without `state_dir`.
    pub(crate) standalone_store: Option<Arc<StandaloneStore>>,
}

impl NodeHandles {
    /// The IP addresses of the cluster's members.
    pub(crate) fn member_hosts(&self) -> Vec<IpAddr> {
        let Some(cluster) = &self.cluster else { return Vec::new() };
        cluster.members().iter().map(|member| member.sync_address.ip().to_canonical()).collect()
    }

    /// Waits until the overrides of `keys` are in `state_dir`, if there is one.
    pub(crate) async fn save_overrides(&self, keys: Vec<OverrideKey>) -> Result<(), String> {
        match (&self.cluster, &self.standalone_store) {
            (Some(cluster), _) => cluster.save_overrides(keys).await,
            (None, Some(store)) => store.save_overrides(keys).await,
            (None, None) => Ok(()),
        }
    }

    /// The identity and the lock of `state_dir` for the new process of an upgrade.
    pub(crate) fn identity_for_successor(&self) -> Option<InheritedIdentity> {
        match &self.cluster {
            Some(cluster) => Some(cluster.identity_for_successor()),
            None => self.standalone_store.as_deref().map(StandaloneStore::identity_for_successor),
        }
    }
}
