//! Parts of the node that the cluster reads and updates.

use std::sync::Arc;

use super::calls::QuestionSender;
use super::overrides::Overrides;
use crate::balance::LoadTable;
use crate::base::View;
use crate::base::events::EventSink;
use crate::health::{CircuitTable, LocalVerdicts};
use crate::net::Resolver;
use crate::net::socket_registry::SocketRegistry;
use crate::net::tls::TicketKeys;
use crate::traffic::{LevelSink, NoCluster, PacerControl, PermitControl, UsageSource};

/// Parts of the node that the cluster reads and updates.
pub struct ClusterDeps {
    /// Own use of limits.
    pub usage: Arc<dyn UsageSource>,
    /// Receives what peers used.
    pub levels: Arc<dyn LevelSink>,
    /// Own permits under caps over the cluster.
    pub permits: Arc<dyn PermitControl>,
    /// Own pacers of bandwidth that all nodes share.
    pub pacers: Arc<dyn PacerControl>,
    /// Own verdicts on backends.
    pub verdicts: Arc<LocalVerdicts>,
    /// Overrides: what operators changed at runtime.
    pub overrides: Arc<Overrides>,
    /// Own connections in flight, and those of the peers.
    pub loads: Arc<LoadTable>,
    /// Own circuits of backends, and what the peers say of them.
    pub circuits: Arc<CircuitTable>,
    /// Receives the secrets that seal session tickets: the cluster's where gossip is sealed, else
    /// this node's.
    pub tickets: Arc<TicketKeys>,
    /// Takes what peers ask of this node.
    pub questions: QuestionSender,
    /// Is told who comes and goes.
    pub events: EventSink,
    /// Digest of the configuration that runs.
    pub config_digest: View<String>,
    /// Resolves seeds.
    pub resolver: Resolver,
    /// Binds the gossip and push/pull sockets.
    pub sockets: SocketRegistry,
}

impl ClusterDeps {
    /// Dependencies of a node that limits and checks nothing.
    pub fn empty(config_digest: View<String>, resolver: Resolver) -> Self {
        ClusterDeps {
            usage: Arc::new(NoCluster),
            levels: Arc::new(NoCluster),
            permits: Arc::new(NoCluster),
            pacers: Arc::new(NoCluster),
            verdicts: Arc::default(),
            overrides: Overrides::empty(),
            loads: Arc::default(),
            circuits: Arc::default(),
            tickets: Arc::default(),
            questions: QuestionSender::closed(),
            events: EventSink::default(),
            config_digest,
            resolver,
            sockets: SocketRegistry::default(),
        }
    }
}
