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
pub(super) enum Reach {
    Unavailable,
    /// Many containers have `::1` and no other IPv6 address.
    LoopbackOnly,
    Routable,
}

/// The connectivity of this host in each family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Families {
    pub(super) v4: Reach,
    pub(super) v6: Reach,
}

impl Families {
    pub(super) const ALL: Families = Families { v4: Reach::Routable, v6: Reach::Routable };

    /// Derives connectivity from the current interface addresses. Assumes full connectivity if they
    /// cannot be listed.
    pub(super) fn of_host() -> Families {
        interfaces::addresses().map_or(Families::ALL, |local| Families::of(&local))
    }

    fn of(local: &[IpAddr]) -> Families {
        let reach = |family| {
            let local = local.iter().filter(|ip| Family::of(**ip) == family);
            local
                .map(|ip| if is_routable(*ip) { Reach::Routable } else { Reach::LoopbackOnly })
                .max()
                .unwrap_or(Reach::Unavailable)
        };
        Families { v4: reach(Family::V4), v6: reach(Family::V6) }
    }

    /// Whether to query for addresses of this family.
    pub(super) fn should_query(self, family: Family) -> bool {
        self.has_reach(family, Reach::LoopbackOnly)
    }

    /// Whether this host has the connectivity needed to reach `ip`.
    pub(super) fn can_reach(self, ip: IpAddr) -> bool {
        let needed = if ip.is_loopback() { Reach::LoopbackOnly } else { Reach::Routable };
        self.has_reach(Family::of(ip), needed)
    }

    /// If neither family has the needed reach, both are allowed, because the network may not be up
    /// yet.
    fn has_reach(self, family: Family, needed: Reach) -> bool {
        let (this, other) = match family {
            Family::V4 => (self.v4, self.v6),
            Family::V6 => (self.v6, self.v4),
        };
        this >= needed || other < needed
    }
}

/// Link-local addresses do not count: every IPv6 interface has one, and it reaches only neighbors.
fn is_routable(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(local: &[&str]) -> Families {
        Families::of(&local.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>())
    }

    fn reached(families: Families) -> Vec<&'static str> {
        let all = ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"];
        all.into_iter().filter(|ip| families.can_reach(ip.parse().unwrap())).collect()
    }

    #[test]
    fn addresses_of_a_missing_family_are_unreachable() {
        let both = host(&["127.0.0.1", "10.0.0.9", "::1", "fd00::9"]);
        assert_eq!(reached(both), ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"]);

        let no_ipv6 = host(&["127.0.0.1", "10.0.0.9"]);
        assert_eq!(reached(no_ipv6), ["10.0.0.1", "127.0.0.1"]);
        assert!(no_ipv6.should_query(Family::V4) && !no_ipv6.should_query(Family::V6));

        let no_ipv4 = host(&["::1", "fd00::9"]);
        assert_eq!(reached(no_ipv4), ["fd00::1", "::1"]);
    }

    #[test]
    fn loopback_and_link_local_addresses_are_not_routable() {
        let container = host(&["127.0.0.1", "10.0.0.9", "::1", "fe80::9"]);
        assert_eq!(reached(container), ["10.0.0.1", "127.0.0.1", "::1"]);
        assert!(container.should_query(Family::V6));
    }

    #[test]
    fn nothing_is_filtered_before_the_network_is_up() {
        for starting in [host(&[]), host(&["127.0.0.1", "::1"])] {
            assert_eq!(reached(starting).len(), 4, "{starting:?}");
        }
    }
}
