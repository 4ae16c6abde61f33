//! Divides the floating IPs into the groups that move together.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::plan::FloatingIpPlan;

/// What the rules and the host's networks show about the floating IPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// Pairs of a listen address and a gateway through which its backends reply.
    pub gateways: BTreeSet<(IpAddr, IpAddr)>,
    /// The addresses on which no rule listens.
    pub without_listener: BTreeSet<IpAddr>,
}

/// Floating IPs that one node holds together. An independent address is a group of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The configured name, or else the first address. An independent address has none.
    pub name: Option<String>,
    /// The addresses. Gateways come last, because moving a gateway breaks no proxied connection.
    /// If the holders differ, the first address stays.
    pub addresses: Vec<IpAddr>,
    /// The entry that determines the priorities of the nodes.
    pub(super) preference: FloatingIpPlan,
    pub(super) preempt: bool,
}

impl Topology {
    fn is_gateway(&self, address: IpAddr) -> bool {
        self.without_listener.contains(&address)
            || self.gateways.iter().any(|(_, gateway)| *gateway == address)
    }

    fn ties(&self, a: &FloatingIpPlan, b: &FloatingIpPlan) -> bool {
        a.shares_group_with(b)
            || self.gateways.contains(&(a.address, b.address))
            || self.gateways.contains(&(b.address, a.address))
    }
}

/// Returns the groups of `plans`. Each address is in exactly one group.
pub(super) fn form(plans: &[FloatingIpPlan], topology: &Topology) -> Vec<Group> {
    // The members of a group get the same label.
    let mut labels: Vec<usize> = (0..plans.len()).collect();
    for later in 0..plans.len() {
        for earlier in (0..later).filter(|index| topology.ties(&plans[*index], &plans[later])) {
            let (kept, merged) = (labels[earlier], labels[later]);
            labels.iter_mut().filter(|label| **label == merged).for_each(|label| *label = kept);
        }
    }
    let group = |wanted: usize| {
        let members = plans.iter().zip(&labels).filter(|(_, label)| **label == wanted);
        describe(&members.map(|(plan, _)| plan).collect::<Vec<_>>(), topology)
    };
    (0..plans.len()).filter_map(group).collect()
}

/// Builds the group of `members`, which are in the order of the configuration.
fn describe(members: &[&FloatingIpPlan], topology: &Topology) -> Option<Group> {
    // With `preempt`, new priorities would move the group, so an appended entry must not be chosen.
    let preference = members
        .iter()
        .min_by_key(|plan| (plan.nodes.is_empty(), topology.is_gateway(plan.address)));
    let preference = FloatingIpPlan::clone(preference?);
    // Nodes must agree on this order even if their files list the addresses differently.
    let mut addresses: Vec<_> = members.iter().map(|plan| plan.address).collect();
    addresses.sort_by_key(|address| (topology.is_gateway(*address), *address));
    let name = members.iter().find_map(|plan| plan.group.clone());
    let name = name.or_else(|| (addresses.len() > 1).then(|| addresses[0].to_string()));
    let preempt = members.iter().any(|plan| plan.preempt);
    Some(Group { name, addresses, preference, preempt })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    fn plan(host: u8, group: Option<&str>) -> FloatingIpPlan {
        FloatingIpPlan {
            address: ip(host),
            group: group.map(str::to_owned),
            interface: None,
            nodes: Vec::new(),
            preempt: false,
            on_change: None,
        }
    }

    #[test]
    fn names_and_gateways_tie_addresses_transitively() {
        let db = Some("db");
        let plans = [(1, None), (2, db), (3, None), (4, db), (5, None), (6, None), (7, None)];
        let gateways = [(ip(3), ip(1)), (ip(4), ip(1)), (ip(6), ip(5))].into();
        let topology = Topology { gateways, ..Topology::default() };
        let groups = form(&plans.map(|(host, group)| plan(host, group)), &topology);
        let mut groups: Vec<_> =
            groups.iter().map(|group| (group.name.as_deref(), group.addresses.clone())).collect();
        groups.sort();
        let expected = [
            (None, vec![ip(7)]),
            (Some("10.0.0.6"), vec![ip(6), ip(5)]),
            (db, vec![ip(2), ip(3), ip(4), ip(1)]),
        ];
        assert_eq!(groups, expected);
    }

    #[test]
    fn first_entry_sets_the_priorities_unless_another_lists_nodes() {
        let mut plans = [9, 1].map(|host| plan(host, Some("db")));
        assert_eq!(form(&plans, &Topology::default())[0].preference, plans[0]);
        (plans[0].preempt, plans[1].nodes) = (true, vec!["n1".into()]);
        let group = form(&plans, &Topology::default()).remove(0);
        assert_eq!((&group.preference, group.preempt), (&plans[1], true));
    }
}
