//! Removes the addresses to which a service registration must not direct traffic.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use tidegate_base::common::Service;
use tidegate_config::{NodeSettings, Plan};
use tidegate_net::resolver::interface_addresses;

use crate::listing::Listing;

/// The IPv6 metadata service of AWS, which is not link-local.
const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

#[derive(Default)]
pub(crate) struct AddressFilter {
    /// The node's admin and cluster listeners.
    listeners: Vec<SocketAddr>,
    /// Addresses that can lead to this host without being on an interface now.
    aliases: Vec<IpAddr>,
}

impl AddressFilter {
    pub(crate) fn new(node: &NodeSettings) -> AddressFilter {
        let mut listeners = Vec::from_iter(node.admin.health);
        listeners.push(node.admin.listen);
        let mut aliases: Vec<_> = node.floating_ips.iter().map(|ip| ip.address).collect();
        if let Some(cluster) = &node.cluster {
            listeners.extend([cluster.bind, cluster.sync_bind]);
            listeners.extend(cluster.cache_bind.into_iter().chain(cluster.advertise));
            aliases.extend(cluster.advertise.map(|address| address.ip()));
        }
        AddressFilter { listeners, aliases }
    }

    /// Filters the `listing` of a service that the rules with the listeners `rules` use.
    pub(crate) fn apply(&self, rules: &BTreeSet<SocketAddr>, mut listing: Listing) -> Listing {
        let interfaces = LazyCell::new(|| interface_addresses().ok());
        // If the interfaces cannot be listed, any address may be local.
        let is_local = |ip: IpAddr| (*interfaces).as_ref().is_none_or(|ips| ips.contains(&ip));
        listing.instances.retain(|instance| {
            let Some(reason) = self.rejection(instance.address, rules, is_local) else {
                return true;
            };
            listing.ignored.add(instance.address, reason);
            false
        });
        listing
    }

    /// Returns why a discovered `address` must not be a backend, or `None` if it may be. `is_local`
    /// tests whether an IP address belongs to this host.
    fn rejection(
        &self,
        address: SocketAddr,
        rule_listeners: &BTreeSet<SocketAddr>,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> Option<&'static str> {
        let ip = address.ip().to_canonical();
        let (is_link_local, is_broadcast) = match ip {
            IpAddr::V4(ip) => (ip.is_link_local(), ip.is_broadcast()),
            IpAddr::V6(ip) => (ip.is_unicast_link_local() || ip == AWS_METADATA, false),
        };
        let reaches = |listener: &SocketAddr| {
            if listener.port() != address.port() {
                return false;
            }
            let bound = listener.ip().to_canonical();
            if !bound.is_unspecified() {
                return bound == ip;
            }
            // A wildcard listener accepts connections to every address of this host.
            ip.is_loopback() || self.aliases.contains(&ip) || is_local(ip)
        };
        if is_link_local {
            Some("is a link-local or metadata address")
        } else if ip.is_unspecified() || ip.is_multicast() || is_broadcast {
            Some("is not a unicast address")
        } else if address.port() == 0 {
            Some("has no valid port")
        } else if rule_listeners.iter().any(reaches) {
            Some("is a listener of a rule that uses the service, which would cause a loop")
        } else if self.listeners.iter().any(reaches) {
            Some("is an admin or cluster listener of this node")
        } else {
            None
        }
    }
}

/// The listeners of the rules that use each service.
pub(crate) type RuleListeners = HashMap<Service, BTreeSet<SocketAddr>>;

pub(crate) fn rule_listeners(plan: &Plan) -> RuleListeners {
    let mut listeners = RuleListeners::new();
    for rule in plan.rules.iter() {
        let backends = rule.pools().flat_map(|pool| &pool.backends);
        for service in backends.filter_map(|backend| backend.address.service()) {
            listeners.entry(service.clone()).or_default().extend(rule.all_listeners());
        }
    }
    listeners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_special_addresses_and_internal_listeners() {
        let listeners = ["127.0.0.1:9900", "[::]:9090"].map(|text| text.parse().unwrap()).to_vec();
        let filter = AddressFilter { listeners, aliases: vec![[192, 0, 2, 2].into()] };
        let is_local = |ip: IpAddr| ip == IpAddr::from([192, 0, 2, 1]);
        let rejected = "169.254.0.1:80 [::ffff:169.254.0.1]:80 [fe80::1]:80 0.0.0.0:9900 [::]:80 \
                        224.0.0.1:80 192.0.2.3:0 127.0.0.1:9900 [::ffff:127.0.0.1]:9900 \
                        127.0.0.9:9090 192.0.2.1:9090 192.0.2.2:9090";
        for address in rejected.split(' ') {
            assert!(
                filter.rejection(address.parse().unwrap(), &[].into(), is_local).is_some(),
                "{address}"
            );
        }
        for address in ["127.0.0.1:80", "192.0.2.1:9900", "192.0.2.3:9090", "[2001:db8::1]:80"] {
            assert_eq!(
                filter.rejection(address.parse().unwrap(), &[].into(), is_local),
                None,
                "{address}"
            );
        }
    }
}
