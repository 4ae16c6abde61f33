//! Parts of the node that the cluster reads and updates.

use std::net::SocketAddr;
use std::sync::Arc;

use tidegate_base::common::{View, publish_and_view};
use tidegate_net::Resolver;
use tidegate_net::socket_registry::SocketRegistry;

use crate::calls::PeerRequestSender;
use crate::io::MachineDeps;
use crate::transport::streams::TlsStreamSender;

/// Parts of the node that the cluster reads and updates.
pub struct ClusterDeps {
    /// The parts that the protocols use. The agent replaces `random` and `route_lookup` with those
    /// of the system.
    pub machine: MachineDeps,
    /// The bound address of the cache listener, which is advertised to peers.
    pub cache_addr: Option<SocketAddr>,
    /// Receives queries from peers.
    pub queries: PeerRequestSender,
    /// Receives the TLS connections to the push/pull port. Without it, they are rejected.
    pub tls_streams: Option<TlsStreamSender>,
    /// Digest of the running configuration.
    pub config_digest: View<String>,
    /// The zone in the running configuration.
    pub zone: View<Option<Arc<str>>>,
    /// Resolves seeds.
    pub resolver: Resolver,
    /// Binds the gossip and push/pull sockets.
    pub sockets: SocketRegistry,
}

impl ClusterDeps {
    /// Returns dependencies for a node without limits or health checks.
    pub fn empty(config_digest: View<String>, resolver: Resolver) -> Self {
        ClusterDeps {
            machine: MachineDeps::empty(),
            cache_addr: None,
            queries: PeerRequestSender::closed(),
            tls_streams: None,
            config_digest,
            zone: publish_and_view(None).1,
            resolver,
            sockets: SocketRegistry::default(),
        }
    }
}
