//! Which address families this host has: an address that it could never reach is no backend.

use std::net::IpAddr;

use super::interfaces;

/// IPv4 or IPv6.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4, asked for as A.
    V4,
    /// IPv6, asked for as AAAA.
    V6,
}

impl Family {
    /// The family of an address.
    pub fn of(ip: IpAddr) -> Family {
        if ip.is_ipv4() { Family::V4 } else { Family::V6 }
    }
}

/// How far a family leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Nowhere,
    /// Only loopback addresses: many containers have `::1` and nothing else of IPv6.
    ThisHost,
    Beyond,
}

/// How far each family leads from this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Families {
    pub(super) v4: Reach,
    pub(super) v6: Reach,
}

impl Families {
    pub(super) const ALL: Families = Families { v4: Reach::Beyond, v6: Reach::Beyond };

    /// By the addresses that the host's interfaces have now; all when they cannot be told.
    pub(super) fn of_host() -> Families {
        interfaces::addresses().map_or(Families::ALL, |own| Families::of(&own))
    }

    fn of(own: &[IpAddr]) -> Families {
        let reach = |family| {
            let own = own.iter().filter(|ip| Family::of(**ip) == family);
            own.map(|ip| if leads_out(*ip) { Reach::Beyond } else { Reach::ThisHost })
                .max()
                .unwrap_or(Reach::Nowhere)
        };
        Families { v4: reach(Family::V4), v6: reach(Family::V6) }
    }

    /// Whether to ask for addresses of this family at all.
    pub(super) fn asks(self, family: Family) -> bool {
        self.leads(family, Reach::ThisHost)
    }

    /// Whether `ip` is of a family that the host has.
    pub(super) fn reaches(self, ip: IpAddr) -> bool {
        let needed = if ip.is_loopback() { Reach::ThisHost } else { Reach::Beyond };
        self.leads(Family::of(ip), needed)
    }

    /// Where neither family leads that far, none is left out: the network may not be up yet.
    fn leads(self, family: Family, needed: Reach) -> bool {
        let (this, other) = match family {
            Family::V4 => (self.v4, self.v6),
            Family::V6 => (self.v6, self.v4),
        };
        this >= needed || other < needed
    }
}

/// A link-local address leads to neighbours alone, and every interface with IPv6 has one.
fn leads_out(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(own: &[&str]) -> Families {
        Families::of(&own.iter().map(|ip| ip.parse().unwrap()).collect::<Vec<_>>())
    }

    fn reached(families: Families) -> Vec<&'static str> {
        let all = ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"];
        all.into_iter().filter(|ip| families.reaches(ip.parse().unwrap())).collect()
    }

    #[test]
    fn addresses_of_a_family_that_the_host_lacks_are_out_of_reach() {
        let both = host(&["127.0.0.1", "10.0.0.9", "::1", "fd00::9"]);
        assert_eq!(reached(both), ["10.0.0.1", "127.0.0.1", "fd00::1", "::1"]);

        let no_ipv6 = host(&["127.0.0.1", "10.0.0.9"]);
        assert_eq!(reached(no_ipv6), ["10.0.0.1", "127.0.0.1"]);
        assert!(no_ipv6.asks(Family::V4) && !no_ipv6.asks(Family::V6));

        let no_ipv4 = host(&["::1", "fd00::9"]);
        assert_eq!(reached(no_ipv4), ["fd00::1", "::1"]);
    }

    #[test]
    fn loopback_and_link_local_addresses_lead_nowhere_else() {
        let container = host(&["127.0.0.1", "10.0.0.9", "::1", "fe80::9"]);
        assert_eq!(reached(container), ["10.0.0.1", "127.0.0.1", "::1"]);
        assert!(container.asks(Family::V6));
    }

    #[test]
    fn before_the_network_is_up_nothing_is_left_out() {
        for starting in [host(&[]), host(&["127.0.0.1", "::1"])] {
            assert_eq!(reached(starting).len(), 4, "{starting:?}");
        }
    }
}
