//! The DNS client for one name server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hickory_resolver::config::{
    ConnectionConfig, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};
use parking_lot::Mutex;

use super::connected_socket::{ConnectedProvider, PortState};
use super::settings::Settings;
use super::{MAX_NEGATIVE_TTL, MAX_POSITIVE_TTL};

/// Queries one name server, and replaces all TCP connections to it after a timeout.
///
/// Concurrent queries can each add a connection to hickory's pool, and hickory discards only one per
/// timeout. If a firewall silently dropped them all, recovery would take minutes.
#[derive(Debug)]
pub(super) struct DnsClient {
    server: SocketAddr,
    cache: bool,
    current: Mutex<Arc<PooledResolver>>,
}

impl DnsClient {
    pub(super) fn new(
        server: SocketAddr,
        settings: &Settings,
        cache: bool,
    ) -> Result<Self, NetError> {
        let current = Mutex::new(Arc::new(build_resolver(server, settings, cache, Edns::On)?));
        Ok(DnsClient { server, cache, current })
    }

    /// Drops the cached response for exactly this name.
    pub(super) fn forget(&self, name: &Name, record_type: RecordType) {
        self.current.lock().resolver.clear_lookup_cache(name.clone(), record_type);
    }

    /// Makes one attempt to look up exactly this name.
    pub(super) async fn lookup(
        &self,
        name: &Name,
        record_type: RecordType,
        settings: &Settings,
    ) -> Result<Lookup, NetError> {
        let pooled = Arc::clone(&self.current.lock());
        // The hickory future is large and lookups are rare, so box it.
        let result = Box::pin(pooled.resolver.lookup(name.clone(), record_type)).await;
        // A server that does not implement EDNS returns FORMERR (RFC 6891, section 7).
        if matches!(result, Err(NetError::Dns(DnsError::ResponseCode(ResponseCode::FormErr)))) {
            let plain = build_resolver(self.server, settings, false, Edns::Off)?;
            return Box::pin(plain.resolver.lookup(name.clone(), record_type)).await;
        }
        if matches!(result, Err(NetError::NoConnections)) && pooled.port.is_closed() {
            return Err(NetError::Io(Arc::new(io::ErrorKind::ConnectionRefused.into())));
        }
        if matches!(result, Err(NetError::Timeout)) && pooled.has_used_tcp.load(Ordering::Relaxed) {
            let mut current = self.current.lock();
            // A concurrent query may have replaced the resolver already.
            if Arc::ptr_eq(&current, &pooled) {
                *current = Arc::new(build_resolver(self.server, settings, self.cache, Edns::On)?);
            }
        }
        result
    }
}

/// A hickory resolver. Its connections can only be discarded together with its cache.
#[derive(Debug)]
struct PooledResolver {
    resolver: hickory_resolver::Resolver<ConnectedProvider>,
    has_used_tcp: Arc<AtomicBool>,
    port: Arc<PortState>,
}

/// Whether queries use EDNS. Without it, Consul returns three random addresses of a service, and does
/// not mark the response as truncated.
#[derive(Clone, Copy, PartialEq)]
enum Edns {
    On,
    Off,
}

/// Builds a resolver for one `server`, without retries or `/etc/hosts` lookups.
fn build_resolver(
    server: SocketAddr,
    settings: &Settings,
    cache: bool,
    edns: Edns,
) -> Result<PooledResolver, NetError> {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
    let connections = connections.into_iter().skip(usize::from(settings.tcp_only));
    let connections = connections.map(|mut connection| {
        connection.port = server.port();
        connection
    });
    let config = NameServerConfig::new(server.ip(), true, connections.collect());
    let config = ResolverConfig::from_parts(None, Vec::new(), vec![config]);
    let has_used_tcp = Arc::new(AtomicBool::new(false));
    let port = Arc::default();
    let provider = ConnectedProvider {
        server,
        tokio: TokioRuntimeProvider::default(),
        has_used_tcp: Arc::clone(&has_used_tcp),
        port: Arc::clone(&port),
    };
    let mut builder = hickory_resolver::Resolver::builder_with_config(config, provider);
    let options: &mut ResolverOpts = builder.options_mut();
    options.timeout = settings.timeout;
    // `NameServers::query` handles retries.
    options.attempts = 0;
    options.edns0 = edns == Edns::On;
    options.use_hosts_file = ResolveHosts::Never;
    options.positive_max_ttl = Some(MAX_POSITIVE_TTL);
    options.negative_max_ttl = Some(MAX_NEGATIVE_TTL);
    if !cache {
        options.cache_size = 0;
    }
    Ok(PooledResolver { resolver: builder.build()?, has_used_tcp, port })
}
