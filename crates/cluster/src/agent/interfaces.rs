//! This host's addresses, by route and by interface. Interfaces are read from `/proc`, because the
//! systemd unit does not allow netlink.

use std::collections::HashSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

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

/// Returns the name and address of each interface that is up, excluding loopback and link-local
/// addresses.
pub(super) fn interface_addresses() -> Vec<(String, IpAddr)> {
    let read =
        |name: &str| fs::read_to_string(format!("/proc/self/net/{name}")).unwrap_or_default();
    let mut found = Vec::new();
    // The route table has no local addresses, but the kernel selects one for each destination.
    for (interface, neighbor) in parse_neighbor_addresses(&read("route")) {
        if let Some(address) = route_source_address((neighbor, 9).into()) {
            found.push((interface, address));
        }
    }
    found.extend(parse_ipv6_addresses(&read("if_inet6")));
    found.retain(|(interface, ip)| is_up(interface) && !ip.is_loopback());
    let mut seen = HashSet::new();
    found.retain(|(_, ip)| seen.insert(*ip));
    found
}

/// Whether `interface` is up. An unplugged interface or an empty bridge keeps its address.
fn is_up(interface: &str) -> bool {
    let state = fs::read_to_string(format!("/sys/class/net/{interface}/operstate"));
    !state.is_ok_and(|state| state.trim() == "down")
}

/// Returns an address in each directly connected network. The columns of `routes` are interface,
/// destination, gateway and flags, followed by others that are ignored.
fn parse_neighbor_addresses(routes: &str) -> Vec<(String, Ipv4Addr)> {
    const UP: u32 = 1;
    const GATEWAY: u32 = 2;
    const HOST: u32 = 4;
    let parse_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let interface = fields.next()?;
        let destination = u32::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u32::from_str_radix(fields.nth(1)?, 16).ok()?;
        // Skip routes that are down or use a gateway, and the default route.
        if flags & (UP | GATEWAY) != UP || destination == 0 {
            return None;
        }
        // The kernel prints the address bytes as an integer in native byte order.
        let network = u32::from(Ipv4Addr::from(destination.to_ne_bytes()));
        // Use the first host address of a network. A host route has only one address.
        let neighbor = if flags & HOST == 0 { network | 1 } else { network };
        let neighbor = Ipv4Addr::from(neighbor);
        (!neighbor.is_link_local()).then(|| (interface.to_owned(), neighbor))
    };
    routes.lines().skip(1).filter_map(parse_line).collect()
}

/// Parses stable global IPv6 addresses from lines such as `fd000000000000000000000000000005 02 40
/// 00 80 eth0`.
fn parse_ipv6_addresses(addresses: &str) -> Vec<(String, IpAddr)> {
    /// Address flags: temporary, duplicate address detection failed, deprecated, tentative.
    const UNSTABLE_FLAGS: u32 = 0x01 | 0x08 | 0x20 | 0x40;
    let parse_line = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [ip, _, _, scope, flags, interface] = fields[..] else { return None };
        let flags = u32::from_str_radix(flags, 16).ok()?;
        let ip = Ipv6Addr::from(u128::from_str_radix(ip, 16).ok()?);
        // Scope 00 means global.
        (scope == "00" && flags & UNSTABLE_FLAGS == 0).then(|| (interface.to_owned(), ip.into()))
    };
    addresses.lines().filter_map(parse_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_route_and_if_inet6() {
        // A default route, two networks, a gateway route, a link-local route and a host route.
        let to_hex = |[a, b, c, d]: [u8; 4]| format!("{:08X}", u32::from_ne_bytes([a, b, c, d]));
        let line = |interface: &str, destination, flags: u32| {
            format!(
                "{interface}\t{}\t00000000\t{flags:04X}\t0\t0\t0\t00FFFFFF\t0\t0\t0\n",
                to_hex(destination)
            )
        };
        let routes = "Iface\tDestination\tGateway\tFlags\n".to_owned()
            + &line("eth0", [0, 0, 0, 0], 3)
            + &line("eth0", [10, 0, 0, 0], 1)
            + &line("eth1", [192, 168, 56, 0], 1)
            + &line("eth1", [172, 16, 0, 0], 3)
            + &line("eth1", [169, 254, 0, 0], 1)
            + &line("tun0", [10, 9, 9, 9], 5);
        let found = parse_neighbor_addresses(&routes);
        let found: Vec<String> = found.iter().map(|(name, ip)| format!("{name} {ip}")).collect();
        assert_eq!(found, ["eth0 10.0.0.1", "eth1 192.168.56.1", "tun0 10.9.9.9"]);

        let addresses = "00000000000000000000000000000001 01 80 10 80       lo
fe800000000000000000000000000005 02 40 20 80     eth0
fd000000000000000000000000000005 02 40 00 80     eth0
fd000000000000000000000000000006 02 40 00 01     eth0
";
        assert_eq!(
            parse_ipv6_addresses(addresses),
            [("eth0".to_owned(), "fd00::5".parse().unwrap())]
        );
    }

    #[test]
    fn interface_addresses_can_be_bound() {
        for (interface, ip) in interface_addresses() {
            assert!(!interface.is_empty());
            UdpSocket::bind((ip, 0)).unwrap();
        }
    }
}
