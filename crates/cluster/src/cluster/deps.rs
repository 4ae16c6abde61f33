//! Parts of the node that the cluster reads and updates.

use std::net::SocketAddr;
use std::sync::Arc;

use super::calls::PeerRequestSender;
use super::floating_ips::FloatingIps;
use super::overrides::Overrides;
use super::purges::Purges;
use super::quarantine::Quarantine;
use super::transport::streams::TlsStreamSender;
use crate::balance::LoadTable;
use crate::base::View;
use crate::base::events::EventSink;
use crate::cache::Caches;
use crate::health::{CircuitTable, LocalVerdicts};
use crate::net::Resolver;
use crate::net::socket_registry::SocketRegistry;
use crate::net::tls::TicketKeys;
use crate::traffic::{LevelSink, NoCluster, PacerControl, PermitControl, UsageSource};

/// Parts of the node that the cluster reads and updates.
pub struct ClusterDeps {
    /// Local usage of rate limits.
    pub usage: Arc<dyn UsageSource>,
    /// Receives the usage of peers.
    pub levels: Arc<dyn LevelSink>,
    /// Local permits under cluster-wide concurrency limits.
    pub permits: Arc<dyn PermitControl>,
    /// Local pacers for cluster-wide bandwidth limits.
    pub pacers: Arc<dyn PacerControl>,
    /// Local health verdicts on backends.
    pub verdicts: Arc<LocalVerdicts>,
    /// Overrides that operators set at run time.
    pub overrides: Arc<Overrides>,
    /// In-flight connection counts of this node and its peers.
    pub loads: Arc<LoadTable>,
    /// Backend circuit breaker states of this node and its peers.
    pub circuits: Arc<CircuitTable>,
    /// Receives the secrets that encrypt session tickets. They are cluster-wide if gossip is
    /// encrypted, and local otherwise.
    pub tickets: Arc<TicketKeys>,
    /// The HTTP caches, whose list of owners the cluster maintains.
    pub caches: Arc<Caches>,
    /// The log of cache purges.
    pub purges: Arc<Purges>,
    /// The elections of floating IPs.
    pub floating_ips: Arc<FloatingIps>,
    /// Selects the nodes with which this node may form a cluster.
    pub quarantine: Arc<Quarantine>,
    /// The bound address of the cache listener, which is advertised to peers.
    pub cache_addr: Option<SocketAddr>,
    /// Receives queries from peers.
    pub queries: PeerRequestSender,
    /// Receives the TLS connections to the push/pull port. Without it, they are rejected.
    pub tls_streams: Option<TlsStreamSender>,
    /// Receives membership events.
    pub events: EventSink,
    /// Digest of the running configuration.
    pub config_digest: View<String>,
    /// Resolves seeds.
    pub resolver: Resolver,
    /// Binds the gossip and push/pull sockets.
    pub sockets: SocketRegistry,
}

impl ClusterDeps {
    /// Returns dependencies for a node without limits or health checks.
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
            caches: Arc::default(),
            purges: Purges::empty(),
            floating_ips: Arc::default(),
            quarantine: Arc::default(),
            cache_addr: None,
            queries: PeerRequestSender::closed(),
            tls_streams: None,
            events: EventSink::default(),
            config_digest,
            resolver,
            sockets: SocketRegistry::default(),
        }
    }
}
