//! Detects which address families this host can use, so that unreachable addresses do not become
//! backends.

use std::net::IpAddr;

use super::interfaces;

/// IPv4 or IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4 (A records).
    V4,
    /// IPv6 (AAAA records).
    V6,
}

impl Family {
    /// Returns the family of `ip`.
    pub fn of(ip: IpAddr) -> Family {
        if ip.is_ipv4() { Family::V4 } else { Family::V6 }
    }
}

/// The connectivity of one address family, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Connectivity {
    Unavailable,
    /// Many containers have `::1` and no other IPv6 address.
    LoopbackOnly,
    Routable,
}

/// The connectivity of this host in each family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HostConnectivity {
    pub(super) v4: Connectivity,
    pub(super) v6: Connectivity,
}

impl HostConnectivity {
    pub(super) const ALL: HostConnectivity =
        HostConnectivity { v4: Connectivity::Routable, v6: Connectivity::Routable };

    /// Derives connectivity from the current interface addresses. Assumes full connectivity if they
    /// cannot be listed.
    pub(super) fn detect() -> HostConnectivity {
        interfaces::addresses()
            .map_or(HostConnectivity::ALL, |local| HostConnectivity::from_addresses(&local))
    }

    /// Derives the connectivity of IPv4 and IPv6 from the best `local` address of each family.
    fn from_addresses(local: &[IpAddr]) -> HostConnectivity {
        let connectivity = |family| {
            let local = local.iter().filter(|ip| Family::of(**ip) == family);
            local
                .map(|ip| {
                    if is_routable(*ip) {
                        Connectivity::Routable
                    } else {
                        Connectivity::LoopbackOnly
                    }
                })
                .max()
                .unwrap_or(Connectivity::Unavailable)
        };
        HostConnectivity { v4: connectivity(Family::V4), v6: connectivity(Family::V6) }
    }

    /// Whether to query for addresses of this family.
    pub(super) fn should_query(self, family: Family) -> bool {
        self.has_connectivity(family, Connectivity::LoopbackOnly)
    }

    /// Whether this host has the connectivity needed to reach `ip`.
    pub(super) fn can_reach(self, ip: IpAddr) -> bool {
        let needed =
            if ip.is_loopback() { Connectivity::LoopbackOnly } else { Connectivity::Routable };
        self.has_connectivity(Family::of(ip), needed)
    }

    /// Whether `family` has the `needed` connectivity. If neither family has it, both are allowed,
    /// because the network may not be up yet.
    fn has_connectivity(self, family: Family, needed: Connectivity) -> bool {
        let (requested, other) = match family {
            Family::V4 => (self.v4, self.v6),
            Family::V6 => (self.v6, self.v4),
        };
        requested >= needed || other < needed
    }
}

/// Whether `ip` is neither loopback nor IPv6 link-local. Every IPv6 interface has a link-local
/// address, and it reaches only neighbors.
fn is_routable(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_with_addresses(local: &[&str]) -> HostConnectivity {
        HostConnectivity::from_addresses(
            &local.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>(),
        )
    }

    fn reachable_addresses(connectivity: HostConnectivity) -> Vec<&'static str> {
        let candidates = ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"];
        candidates.into_iter().filter(|ip| connectivity.can_reach(ip.parse().unwrap())).collect()
    }

    #[test]
    fn addresses_of_a_missing_family_are_unreachable() {
        let dual_stack = host_with_addresses(&["127.0.0.1", "10.0.0.9", "::1", "fd00::9"]);
        assert_eq!(reachable_addresses(dual_stack), ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"]);

        let no_ipv6 = host_with_addresses(&["127.0.0.1", "10.0.0.9"]);
        assert_eq!(reachable_addresses(no_ipv6), ["10.0.0.1", "127.0.0.1"]);
        assert!(no_ipv6.should_query(Family::V4) && !no_ipv6.should_query(Family::V6));

        let no_ipv4 = host_with_addresses(&["::1", "fd00::9"]);
        assert_eq!(reachable_addresses(no_ipv4), ["fd00::1", "::1"]);
    }

    #[test]
    fn loopback_and_link_local_addresses_are_not_routable() {
        let container = host_with_addresses(&["127.0.0.1", "10.0.0.9", "::1", "fe80::9"]);
        assert_eq!(reachable_addresses(container), ["10.0.0.1", "127.0.0.1", "::1"]);
        assert!(container.should_query(Family::V6));
    }

    #[test]
    fn nothing_is_filtered_before_the_network_is_up() {
        for starting in [host_with_addresses(&[]), host_with_addresses(&["127.0.0.1", "::1"])] {
            assert_eq!(reachable_addresses(starting).len(), 4, "{starting:?}");
        }
    }
}
