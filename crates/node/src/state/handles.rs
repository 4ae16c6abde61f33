//! The handles that most services use.

use std::sync::Arc;

use tidegate_base::common::NodeName;
use tidegate_base::common::events::EventSink;
use tidegate_cluster::Cluster;

use super::{ActiveConfig, Phase, Ticks};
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
    /// `None` on a standalone node.
    pub(crate) cluster: Option<Arc<Cluster>>,
}
