//! Detects IPv6 source addresses that this host has lost. A connected IPv6 socket keeps sending from
//! such an address and gets no responses, whereas an IPv4 socket reports an error.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use tidegate_net::datagram;

use super::clock::{Clock, Timestamp};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The distinct source addresses of one table's backend sockets.
#[derive(Default)]
pub(super) struct SourceAddresses {
    sources: Vec<Source>,
    checked_at: Timestamp,
}

#[derive(PartialEq)]
struct Source {
    address: SocketAddrV6,
    /// The kernel selected the address only because the host had none of the backend's scope.
    is_fallback: bool,
}

impl SourceAddresses {
    /// Watches the address of a socket that is connected to `peer`.
    pub(super) fn watch(&mut self, local: SocketAddr, peer: SocketAddr) {
        let (SocketAddr::V6(mut address), SocketAddr::V6(peer)) = (local, peer) else { return };
        address.set_port(0);
        let is_global = |ip: &Ipv6Addr| !ip.is_unicast_link_local() && !ip.is_loopback();
        let source =
            Source { address, is_fallback: is_global(peer.ip()) && !is_global(address.ip()) };
        if !self.sources.contains(&source) {
            self.sources.push(source);
        }
    }

    /// If a check is due, returns the addresses that should be replaced, and stops watching them.
    pub(super) fn take_stale(&mut self, clock: &Clock) -> Vec<IpAddr> {
        if clock.since(self.checked_at) < CHECK_INTERVAL {
            return Vec::new();
        }
        self.checked_at = clock.now;
        let stale = self
            .sources
            .extract_if(.., |source| source.is_fallback || !is_local(source.address.into()));
        stale.map(|source| IpAddr::V6(*source.address.ip())).collect()
    }
}

/// Whether this host still has `address`. The kernel selects a local address as its own source (RFC
/// 6724, section 5). A trial bind would always succeed with `ip_nonlocal_bind`.
fn is_local(address: SocketAddr) -> bool {
    datagram::source_for(address).is_ok_and(|source| source == address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fallback_address_is_reported_once() {
        let (mut sources, mut clock) =
            (SourceAddresses::default(), Clock::new(tidegate_base::common::time::now()));
        for port in [1000, 1001] {
            sources.watch((Ipv6Addr::LOCALHOST, port).into(), "[2001:db8::1]:53".parse().unwrap());
        }
        for expected in [0, 1, 0] {
            assert_eq!(sources.take_stale(&clock).len(), expected);
            clock.set(clock.instant + CHECK_INTERVAL);
        }
    }
}
