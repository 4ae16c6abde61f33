//! Resolves the configured peers, through which a node finds its cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::timeout;

use crate::base::Endpoint;
use crate::net::Resolver;

/// Names that resolve within this time are used without waiting for the others.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to resolve a name, long enough for each unresponsive name server to time out.
pub(super) const LONGEST_RESOLVE: Duration = Duration::from_secs(60);

/// Addresses of the configured peers.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    pub(super) addresses: Vec<SocketAddr>,
    /// Error messages for the names that did not resolve.
    pub(super) failed: Vec<String>,
    /// Whether any lookup timed out.
    pub(super) late: bool,
}

/// Resolves all peers. A name that does not resolve `within` the timeout is omitted, and retried on
/// the next call.
pub(super) async fn resolve(resolver: &Resolver, peers: &[Endpoint], within: Duration) -> Seeds {
    let mut lookups = Vec::new();
    for peer in peers.iter().cloned() {
        let resolver = resolver.clone();
        lookups.push(tokio::spawn(async move {
            match timeout(within, resolver.resolve(&peer.host)).await {
                Ok(Ok(resolved)) => {
                    let with_port = |ip: &IpAddr| SocketAddr::new(*ip, peer.port);
                    Ok(resolved.addresses.iter().map(with_port).collect::<Vec<_>>())
                }
                Ok(Err(error)) => Err((false, error.to_string())),
                Err(_) => Err((true, format!("`{peer}` took longer than {within:?} to resolve"))),
            }
        }));
    }
    let mut seeds = Seeds::default();
    for lookup in lookups {
        match lookup.await {
            Ok(Ok(addresses)) => seeds.addresses.extend(addresses),
            Ok(Err((late, failed))) => {
                seeds.late |= late;
                seeds.failed.push(failed);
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
    async fn a_name_that_takes_long_holds_up_no_other_and_is_waited_for() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let resolver = Resolver::with_nameserver(silent.local_addr().unwrap());
        let peers = ["10.0.0.1:9", "slow.test:9"].map(|peer| peer.parse::<Endpoint>().unwrap());
        for (within, late) in [(Duration::from_millis(50), true), (LONGEST_RESOLVE, false)] {
            let seeds = resolve(&resolver, &peers, within).await;
            assert_eq!(seeds.addresses, [SocketAddr::from(([10, 0, 0, 1], 9))]);
            assert_eq!((seeds.late, seeds.failed.len()), (late, 1), "{seeds:?}");
        }
    }
}
