//! Finds the floating IPs through which the backends of rules with `preserve_client_ip` reply.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use tidegate_cluster::floating_ips::{FloatingIpPlan, Topology};
use tidegate_proxy::Snapshot;

use super::backends::accepts;

/// The addresses of one rule.
struct RuleAddresses {
    /// One listener for each IP address.
    listeners: Vec<SocketAddr>,
    /// The backends that see the client's address.
    backends: BTreeSet<IpAddr>,
}

/// A floating IP, and how the rules and this host use it.
struct Address<'a> {
    plan: &'a FloatingIpPlan,
    network: Option<IpNet>,
    listener: Listener,
}

/// How the rules listen on an address. A gateway is most likely to have the first value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Listener {
    Absent,
    Wildcard,
    Explicit,
}

/// Pairs the listen addresses with their gateways. `networks` has the known network of each
/// floating IP.
pub(super) fn topology(
    snapshot: &Snapshot,
    plans: &[FloatingIpPlan],
    networks: &BTreeMap<IpAddr, IpNet>,
) -> Topology {
    let mut rules = Vec::new();
    for rule in &snapshot.rules {
        let mut listeners: Vec<_> = rule.plan.all_listeners().collect();
        listeners.dedup_by_key(|listener| listener.ip());
        let mut backends = BTreeSet::new();
        if rule.plan.forwarding.preserves_client_ip() {
            let members = rule.pool.members();
            let sockets = members.iter().filter_map(|(_, socket)| socket.tcp());
            backends.extend(sockets.map(|socket| socket.ip().to_canonical()));
            // This is the address of a name that has not been resolved.
            backends.retain(|backend| !backend.is_unspecified());
        }
        rules.push(RuleAddresses { listeners, backends });
    }
    infer(&rules, plans, networks)
}

fn infer(
    rules: &[RuleAddresses],
    plans: &[FloatingIpPlan],
    networks: &BTreeMap<IpAddr, IpNet>,
) -> Topology {
    let addresses: Vec<_> = plans
        .iter()
        .map(|plan| Address {
            plan,
            network: networks.get(&plan.address).copied(),
            listener: find_listener(rules, plan.address),
        })
        .collect();
    let mut topology = Topology::default();
    for listen in &addresses {
        let ip = listen.plan.address;
        if listen.listener == Listener::Absent {
            topology.without_listener.insert(ip);
        }
        let served = rules.iter().filter(|rule| rule.accepts(ip));
        for backend in served.flat_map(|rule| &rule.backends) {
            let gateways = find_gateways(listen, *backend, &addresses);
            topology.gateways.extend(gateways.into_iter().map(|gateway| (ip, gateway)));
        }
    }
    topology
}

impl RuleAddresses {
    fn accepts(&self, address: IpAddr) -> bool {
        self.listeners.iter().any(|listener| accepts(listener, address))
    }
}

fn find_listener(rules: &[RuleAddresses], address: IpAddr) -> Listener {
    if rules.iter().flat_map(|rule| &rule.listeners).any(|listener| listener.ip() == address) {
        Listener::Explicit
    } else if rules.iter().any(|rule| rule.accepts(address)) {
        Listener::Wildcard
    } else {
        Listener::Absent
    }
}

/// Returns the other floating IPs through which `backend` may reply to the clients of `listen`. If
/// several remain plausible, all are returned, because a missed gateway would cause an outage.
fn find_gateways(listen: &Address<'_>, backend: IpAddr, addresses: &[Address<'_>]) -> Vec<IpAddr> {
    let own = listen.plan;
    // NAT does not translate between IP versions.
    let usable = addresses.iter().filter(|other| {
        [own.address, other.plan.address].iter().all(|ip| ip.is_ipv4() == backend.is_ipv4())
            && FloatingIpPlan::have_common_node(&[own, other.plan])
    });
    let (mut found, mut elsewhere): (Vec<_>, Vec<_>) =
        usable.partition(|other| other.network.is_some_and(|network| network.contains(&backend)));
    if found.is_empty() {
        // The backend is behind a router, or this host has not seen the gateway's network yet. An
        // address without a listener has no other use than that of a gateway.
        elsewhere.retain(|other| other.listener == Listener::Absent);
        found = elsewhere;
    }
    prefer(&mut found, |other| other.plan.shares_group_with(own));
    prefer(&mut found, |other| other.listener == Listener::Absent);
    prefer(&mut found, |other| other.plan.address == own.address);
    prefer(&mut found, |other| other.listener == Listener::Wildcard);
    prefer(&mut found, |other| other.plan.nodes == own.nodes);
    found.iter().map(|other| other.plan.address).filter(|ip| *ip != own.address).collect()
}

/// Keeps only the preferred addresses, if there are any.
fn prefer(found: &mut Vec<&Address<'_>>, is_preferred: impl Fn(&Address<'_>) -> bool) {
    if found.iter().any(|address| is_preferred(address)) {
        found.retain(|address| is_preferred(address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the inferred pairs for a host on 10.0.0.0/24 and 10.9.0.0/24. Each floating IP is an
    /// address, optionally followed by its nodes or by `@GROUP`. Each rule is a listen address,
    /// followed by the backends that see the client's address.
    fn pairs(floating_ips: &[&str], rules: &[&str]) -> Vec<String> {
        let plan = |text: &&str| {
            let mut words = text.split(' ');
            let address = words.next().unwrap().parse().unwrap();
            let (groups, nodes): (Vec<_>, Vec<_>) = words.partition(|word| word.starts_with('@'));
            let group = groups.first().map(|name| (*name).to_owned());
            let nodes = nodes.into_iter().map(Into::into).collect();
            FloatingIpPlan {
                address,
                group,
                interface: None,
                nodes,
                preempt: false,
                on_change: None,
            }
        };
        let rule = |text: &&str| {
            let mut ips = text.split(' ').map(|ip| ip.parse::<IpAddr>().unwrap());
            let listeners = vec![SocketAddr::new(ips.next().unwrap(), 80)];
            RuleAddresses { listeners, backends: ips.collect() }
        };
        let plans: Vec<_> = floating_ips.iter().map(plan).collect();
        let host = ["10.0.0.0/24", "10.9.0.0/24"].map(|text| text.parse::<IpNet>().unwrap());
        let networks = plans.iter().filter_map(|plan| {
            Some((plan.address, *host.iter().find(|network| network.contains(&plan.address))?))
        });
        let rules: Vec<_> = rules.iter().map(rule).collect();
        let topology = infer(&rules, &plans, &networks.collect());
        topology.gateways.iter().map(|(listen, gateway)| format!("{listen} {gateway}")).collect()
    }

    #[test]
    fn gateway_is_the_floating_ip_in_the_network_of_the_backends() {
        let ips = ["10.9.0.1", "10.0.0.1"];
        for rules in [
            &["10.9.0.1 10.0.0.11"][..],
            &["0.0.0.0 10.0.0.11"],
            &["10.9.0.1 10.0.0.11", "10.0.0.1"],
            &["10.9.0.1 10.2.0.11"],
        ] {
            assert_eq!(pairs(&ips, rules), ["10.9.0.1 10.0.0.1"], "{rules:?}");
        }
        let unknown_network = pairs(&["10.9.0.1", "10.1.0.1"], &["10.9.0.1 10.1.0.11"]);
        assert_eq!(unknown_network, ["10.9.0.1 10.1.0.1"]);
        let one_network = pairs(&["10.0.0.1", "10.0.0.2"], &["10.0.0.1 10.0.0.11"]);
        assert_eq!(one_network, ["10.0.0.1 10.0.0.2"]);
    }

    #[test]
    fn unrelated_addresses_stay_independent() {
        for (ips, rules) in [
            (["10.9.0.1", "10.0.0.1"], &["10.9.0.1"][..]),
            (["10.9.0.1", "10.9.0.2"], &["10.9.0.1 10.0.0.11", "10.9.0.2"]),
            (["10.0.0.1", "10.0.0.2"], &["0.0.0.0 10.0.0.11"]),
            (["10.9.0.1", "fd00::1"], &["10.9.0.1 10.0.0.11 fd00::11"]),
            (["10.9.0.1 a", "10.0.0.1 b"], &["10.9.0.1 10.0.0.11"]),
        ] {
            assert!(pairs(&ips, rules).is_empty(), "{ips:?} {rules:?}");
        }
    }

    #[test]
    fn groups_and_nodes_choose_between_several_gateways() {
        let rules = ["10.9.0.1 10.0.0.11", "10.9.0.2 10.0.0.12"];
        for ips in [
            ["10.9.0.1 a b", "10.9.0.2 b a", "10.0.0.1 a b", "10.0.0.2 b a"],
            ["10.9.0.1 @a", "10.9.0.2 @b", "10.0.0.1 @a", "10.0.0.2 @b"],
        ] {
            assert_eq!(pairs(&ips, &rules), ["10.9.0.1 10.0.0.1", "10.9.0.2 10.0.0.2"]);
        }
        assert_eq!(pairs(&["10.9.0.1", "10.9.0.2", "10.0.0.1", "10.0.0.2"], &rules).len(), 4);
    }
}
