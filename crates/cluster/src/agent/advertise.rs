//! Selects the address to advertise when a node is bound to a wildcard address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidegate_base::common::{Endpoint, Host};
use tidegate_net::{Resolver, has_address};
use tokio::time::timeout;

use super::interfaces::{self, DEFAULT_ROUTE_PROBE, route_source_address};
use super::seeds::{RESOLVE_TIMEOUT, resolve_seeds};
use crate::ClusterPlan;
use crate::transport::public_ip::is_public;

/// Target of this file's events, which `log.level` selects.
const LOG: &str = "tidegate::cluster::shell";

/// Maximum time that startup waits for DNS when the advertised address depends on it.
const FIRST_RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the address to advertise, and whether it is only a guess. Prefers the configured
/// address, then the bound address, then the source address of the route to the first peer. Without
/// such a route, it guesses from the host name, the default route or the interfaces.
pub(super) async fn find_advertise_address(
    plan: &ClusterPlan,
    bound: SocketAddr,
    resolver: &Resolver,
) -> (SocketAddr, bool) {
    let port = bound.port();
    if let Some(advertise) = plan.advertise {
        let port = if advertise.port() == 0 { port } else { advertise.port() };
        return (SocketAddr::new(advertise.ip(), port), false);
    }
    if !bound.ip().is_unspecified() {
        return (bound, false);
    }
    let peers = &plan.peers;
    let literal_peers: Vec<SocketAddr> = peers.iter().filter_map(Endpoint::literal).collect();
    let mut source_ip =
        source_address_for_peers(literal_peers.iter().copied(), port, route_source_address);
    // Wait for DNS only if some peers are names, and the peers given as IP addresses did not yield
    // an address that other hosts can reach.
    if literal_peers.len() < peers.len() && source_ip.is_none_or(|ip| ip.is_loopback()) {
        let seeds = resolve_seeds(resolver, peers, RESOLVE_TIMEOUT);
        let seeds = timeout(FIRST_RESOLVE_TIMEOUT, seeds).await.ok();
        // A name that does not resolve yet may belong to another host.
        let all_resolved = seeds.as_ref().is_some_and(|seeds| seeds.errors.is_empty());
        source_ip = seeds.and_then(|seeds| {
            source_address_for_peers(seeds.addresses, port, route_source_address)
        });
        source_ip = source_ip.filter(|ip| all_resolved || !ip.is_loopback());
    }
    if let Some(ip) = source_ip {
        return (SocketAddr::new(ip, port), ip.is_loopback());
    }
    let route_ip = route_source_address(DEFAULT_ROUTE_PROBE);
    // The host name may resolve to a stale address, or to one that reaches this host by NAT.
    let hostname_ip = resolve_local_hostname(resolver).await;
    let hostname_ip = hostname_ip.filter(|ip| route_ip.is_some() || has_address((*ip, 0).into()));
    let ip = hostname_ip.or(route_ip).unwrap_or_else(|| address_without_default_route(plan, bound));
    (SocketAddr::new(ip, port), true)
}

/// Whether the result of [`find_advertise_address`] may change with the host's routes. A node
/// without seeds keeps a foreign address from its host name, which may reach it by NAT.
pub(super) fn follows_routes(plan: &ClusterPlan, bound: SocketAddr, found: SocketAddr) -> bool {
    plan.advertise.is_none()
        && bound.ip().is_unspecified()
        && (!plan.peers.is_empty() || has_address((found.ip(), 0).into()))
}

/// Corrects a guessed address with the routes to the `peers` from before a restart. They may
/// contact this node immediately, and would otherwise learn an address that it is about to leave.
pub(super) fn address_for_saved_peers(
    plan: &ClusterPlan,
    guess: SocketAddr,
    peers: impl Iterator<Item = SocketAddr>,
) -> SocketAddr {
    let allows_public = plan.insecure || plan.keys.is_some();
    let sources: Vec<IpAddr> = peers
        .filter_map(interfaces::local_address_for_remote)
        .filter(|ip| !ip.is_loopback() && (plan.bind.is_ipv6() || ip.is_ipv4()))
        .filter(|ip| allows_public || !is_public(*ip))
        .collect();
    let default = route_source_address(DEFAULT_ROUTE_PROBE);
    SocketAddr::new(select_source(&sources, default, guess.ip()), guess.port())
}

/// Selects one of `sources` as a running node does: the address of the `default` route, then the
/// `guess`, then the first. Without sources, the guess remains.
fn select_source(sources: &[IpAddr], default: Option<IpAddr>, guess: IpAddr) -> IpAddr {
    let preferred = default.into_iter().chain([guess]).find(|ip| sources.contains(ip));
    preferred.or(sources.first().copied()).unwrap_or(guess)
}

/// Returns the only address of a host without a default route. If it has none or several, returns
/// the loopback address, which the node replaces once it has a route to a peer.
fn address_without_default_route(plan: &ClusterPlan, bound: SocketAddr) -> IpAddr {
    let private_only = !(plan.insecure || plan.keys.is_some());
    let addresses = interfaces::interface_addresses();
    sole_candidate_address(&addresses, bound.is_ipv6(), private_only).unwrap_or_else(|| {
        let descriptions: Vec<String> =
            addresses.iter().map(|(name, ip)| format!("{ip} ({name})")).collect();
        tracing::warn!(
            target: LOG,
            addresses = descriptions.join(", "),
            "cannot determine the address to advertise because there is no default route; \
             using the loopback address until a peer is reachable; set `cluster.advertise_addr`"
        );
        Ipv4Addr::LOCALHOST.into()
    })
}

/// Resolves this host's name, which container runtimes write to `/etc/hosts`.
async fn resolve_local_hostname(resolver: &Resolver) -> Option<IpAddr> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let host = Host::Name(name.trim().into());
    let resolved = timeout(FIRST_RESOLVE_TIMEOUT, resolver.resolve(&host)).await;
    let addresses = resolved.ok()?.ok()?.addresses;
    addresses.into_iter().find(|ip| !ip.is_loopback())
}

/// Picks the address to advertise from `addresses` (interface name and IP), if there is exactly one
/// candidate. With `private_only`, public addresses are excluded. IPv4 is preferred: an IPv6
/// address is picked only if `ipv6` is set and there is no IPv4 candidate.
pub(super) fn sole_candidate_address(
    addresses: &[(String, IpAddr)],
    ipv6: bool,
    private_only: bool,
) -> Option<IpAddr> {
    let candidates = |v6: bool| {
        let mut found: Vec<IpAddr> = addresses.iter().map(|(_, ip)| *ip).collect();
        found.retain(|ip| ip.is_ipv6() == v6 && !(private_only && is_public(*ip)));
        found
    };
    match (&candidates(false)[..], &candidates(true)[..]) {
        ([ip], _) => Some(*ip),
        ([], [ip]) if ipv6 => Some(*ip),
        _ => None,
    }
}

/// Returns the address at which `peers` can reach a node that listens on `port`, using the source
/// address of the route to each peer. Returns a loopback address only if all peers are on loopback,
/// because remote peers could not reply to it. A loopback peer with the same port is skipped: it is
/// this node, listed under its own host name.
fn source_address_for_peers(
    peers: impl IntoIterator<Item = SocketAddr>,
    port: u16,
    route_source: impl Fn(SocketAddr) -> Option<IpAddr>,
) -> Option<IpAddr> {
    let other_peers =
        peers.into_iter().filter(|peer| !(peer.ip().is_loopback() && peer.port() == port));
    let sources: Vec<IpAddr> = other_peers.filter_map(route_source).collect();
    sources.iter().find(|ip| !ip.is_loopback()).or(sources.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_without_default_route_advertises_its_only_address() {
        let select = |addresses: &[&str], ipv6, private_only| {
            let with_interface = |ip: &&str| ("eth".to_owned(), ip.parse().unwrap());
            let addresses: Vec<_> = addresses.iter().map(with_interface).collect();
            sole_candidate_address(&addresses, ipv6, private_only)
                .map(|ip| ip.to_string())
                .unwrap_or_default()
        };
        assert_eq!(select(&["10.0.0.5", "fd00::5"], true, true), "10.0.0.5");
        assert_eq!(select(&["10.0.0.5", "8.8.8.8"], false, true), "10.0.0.5");
        assert_eq!(select(&["10.0.0.5", "8.8.8.8"], false, false), "");
        assert_eq!(select(&["10.0.0.5", "192.168.56.5"], false, true), "");
        assert_eq!(select(&["fd00::5"], true, true), "fd00::5");
        assert_eq!(select(&["fd00::5"], false, true), "");
        assert_eq!(select(&[], true, false), "");
    }

    #[test]
    fn advertises_loopback_only_if_all_peers_are_on_loopback() {
        // The host can reach only loopback and one network.
        let source = |peer: SocketAddr| match peer.ip() {
            ip if ip.is_loopback() => Some(IpAddr::from([127, 0, 0, 1])),
            IpAddr::V4(ip) if ip.octets()[0] == 10 => Some(IpAddr::from([10, 0, 0, 5])),
            _ => None,
        };
        let advertised = |peers: &[&str]| {
            let peers = peers.iter().map(|peer| peer.parse().unwrap());
            source_address_for_peers(peers, 9090, source)
                .map(|ip| ip.to_string())
                .unwrap_or_default()
        };
        // Debian's `/etc/hosts` has the host's own name at 127.0.1.1.
        assert_eq!(advertised(&["127.0.1.1:9090", "10.0.0.6:9090"]), "10.0.0.5");
        assert_eq!(advertised(&["127.0.1.1:9090"]), "");
        assert_eq!(advertised(&["127.0.0.1:9091", "10.0.0.6:9090"]), "10.0.0.5");
        assert_eq!(advertised(&["127.0.0.1:9091", "127.0.0.1:9092"]), "127.0.0.1");
        assert_eq!(advertised(&["192.168.0.1:9090", "10.0.0.6:9090"]), "10.0.0.5");
        assert_eq!(advertised(&["[::1]:9090"]), "");
    }

    #[test]
    fn route_to_saved_peers_overrules_the_guess() {
        let [public, private, other] =
            [[192_u8, 0, 2, 1], [10, 0, 0, 1], [10, 1, 0, 1]].map(IpAddr::from);
        assert_eq!(select_source(&[private], Some(public), public), private);
        assert_eq!(select_source(&[private, public], Some(public), private), public);
        assert_eq!(select_source(&[private, other], Some(public), other), other);
        assert_eq!(select_source(&[], Some(public), other), other);
    }
}
