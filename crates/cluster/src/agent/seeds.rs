//! Resolves the configured peers, through which a node finds its cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidegate_base::common::Endpoint;
use tidegate_net::Resolver;
use tokio::time::timeout;

/// Names that resolve within this time are used without waiting for the others.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to resolve a name, long enough for each unresponsive name server to time out.
pub(super) const SLOW_RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Addresses of the configured peers.
#[derive(Debug, Default)]
pub struct Seeds {
    /// The addresses of the peers that resolved.
    pub addresses: Vec<SocketAddr>,
    /// Error messages for the names that did not resolve.
    pub errors: Vec<String>,
    /// Whether any lookup timed out.
    pub(crate) timed_out: bool,
}

/// Resolves all peers. A name that does not resolve within `time_limit` is omitted, and retried on
/// the next call.
pub async fn resolve_seeds(resolver: &Resolver, peers: &[Endpoint], time_limit: Duration) -> Seeds {
    let mut lookups = Vec::new();
    for peer in peers.iter().cloned() {
        let resolver = resolver.clone();
        // Names resolve concurrently. The flag in an error is true if the lookup timed out.
        lookups.push(tokio::spawn(async move {
            match timeout(time_limit, resolver.resolve(&peer.host)).await {
                Ok(Ok(resolved)) => {
                    let with_port = |ip: &IpAddr| SocketAddr::new(*ip, peer.port);
                    Ok(resolved.addresses.iter().map(with_port).collect::<Vec<_>>())
                }
                Ok(Err(error)) => Err((false, error.to_string())),
                Err(_) => {
                    Err((true, format!("`{peer}` took longer than {time_limit:?} to resolve")))
                }
            }
        }));
    }
    let mut seeds = Seeds::default();
    for lookup in lookups {
        match lookup.await {
            Ok(Ok(addresses)) => seeds.addresses.extend(addresses),
            Ok(Err((timed_out, error))) => {
                seeds.timed_out |= timed_out;
                seeds.errors.push(error);
            }
            Err(_) => {}
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn slow_lookup_does_not_block_other_seeds() {
        let unresponsive_server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let resolver = Resolver::with_nameserver(unresponsive_server.local_addr().unwrap());
        let peers = ["10.0.0.1:9", "slow.test:9"].map(|peer| peer.parse::<Endpoint>().unwrap());
        for (time_limit, timed_out) in
            [(Duration::from_millis(50), true), (SLOW_RESOLVE_TIMEOUT, false)]
        {
            let seeds = resolve_seeds(&resolver, &peers, time_limit).await;
            assert_eq!(seeds.addresses, [SocketAddr::from(([10, 0, 0, 1], 9))]);
            assert_eq!((seeds.timed_out, seeds.errors.len()), (timed_out, 1), "{seeds:?}");
        }
    }
}
