//! This host's addresses, by route and by interface.

use std::collections::HashSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use tidegate_net::resolver::{InterfaceAddress, list_interfaces};

/// Any private address will do to look up the default route. Nothing is sent to it.
pub(crate) const DEFAULT_ROUTE_PROBE: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 255, 255, 255)), 9);

/// Returns the source address of the route to `peer`.
pub fn route_source_address(peer: SocketAddr) -> Option<IpAddr> {
    let unspecified: IpAddr = match peer {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    // Connecting a UDP socket sends nothing; it only looks up the route.
    socket.connect(peer).ok()?;
    let source = socket.local_addr().ok()?.ip();
    (!source.is_unspecified()).then_some(source)
}

/// Returns the source address of the route to `peer`, or `None` if `peer` is this host.
pub(super) fn local_address_for_remote(peer: SocketAddr) -> Option<IpAddr> {
    route_source_address(peer).filter(|ip| *ip != peer.ip())
}

/// Returns the name and address of each interface that is up, if the node could advertise the
/// address.
pub(super) fn interface_addresses() -> Vec<(String, IpAddr)> {
    let mut found = list_interfaces().unwrap_or_default();
    found.retain(|address| {
        is_up(&address.interface) && can_advertise(address, route_source_address)
    });
    let mut seen = HashSet::new();
    found.retain(|address| seen.insert(address.ip));
    found.into_iter().map(|address| (address.interface, address.ip)).collect()
}

/// Whether `address` is a stable address that other hosts can reach.
fn can_advertise(
    address: &InterfaceAddress,
    route_source: impl Fn(SocketAddr) -> Option<IpAddr>,
) -> bool {
    match address.ip {
        ip if ip.is_loopback() || address.is_unstable => false,
        IpAddr::V6(ip) => !ip.is_unicast_link_local(),
        IpAddr::V4(ip) if ip.is_link_local() => false,
        // The kernel reaches adjacent addresses from the primary address of the network. This
        // excludes secondary and floating addresses.
        IpAddr::V4(ip) => [1, -1].into_iter().any(|step| {
            let neighbor = Ipv4Addr::from(ip.to_bits().wrapping_add_signed(step));
            route_source((neighbor, 9).into()) == Some(address.ip)
        }),
    }
}

/// Whether `interface` is up. An unplugged interface or an empty bridge keeps its address.
fn is_up(interface: &str) -> bool {
    let state = fs::read_to_string(format!("/sys/class/net/{interface}/operstate"));
    !state.is_ok_and(|state| state.trim() == "down")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stable_primary_addresses_can_be_advertised() {
        // The host is 10.0.0.254/24, and cannot connect to the broadcast address.
        let route_source = |peer: SocketAddr| match peer.ip() {
            IpAddr::V4(ip) if matches!(ip.octets(), [10, 0, 0, 0..=254]) => {
                Some(IpAddr::from([10, 0, 0, 254]))
            }
            _ => None,
        };
        for (ip, is_unstable, expected) in [
            ("10.0.0.254", false, true),
            ("10.0.0.100", false, false),
            ("192.0.2.1", false, false),
            ("fd00::5", false, true),
            ("fd00::6", true, false),
            ("fe80::5", false, false),
            ("::1", false, false),
        ] {
            let address = InterfaceAddress {
                interface: "eth0".to_owned(),
                ip: ip.parse().unwrap(),
                is_unstable,
            };
            assert_eq!(can_advertise(&address, route_source), expected, "{ip}");
        }
    }

    #[test]
    fn interface_addresses_can_be_bound() {
        for (interface, ip) in interface_addresses() {
            assert!(!interface.is_empty());
            UdpSocket::bind((ip, 0)).unwrap();
        }
    }
}
