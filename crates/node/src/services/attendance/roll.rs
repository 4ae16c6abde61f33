//! Decides which of the expected nodes are away.
//!
//! A member can be listed under an address that it does not advertise, as with NAT or a host name
//! with two address families. An address that never belonged to a member may be such an alias.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use super::register::Register;

/// An entry of `cluster.peers`.
#[derive(Clone, PartialEq)]
pub(super) struct Entry {
    pub(super) text: String,
    /// The result of the last successful lookup.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) is_resolved: bool,
}

/// The addresses of the entries that name one node each. A host name with several addresses names a
/// group whose size may change, and so may a host name that is the only entry.
pub(super) fn individual_addresses(entries: &[Entry]) -> HashSet<SocketAddr> {
    let mut addresses = HashSet::new();
    for entry in entries {
        if let [address] = entry.addresses[..]
            && (entries.len() > 1 || entry.text.parse::<SocketAddr>().is_ok())
        {
            addresses.insert(address);
        }
    }
    addresses
}

/// The number of `running` members that the `listed` seeds may name under another address.
pub(crate) fn possible_aliases(
    mut running: HashSet<SocketAddr>,
    listed: &[SocketAddr],
    local: SocketAddr,
) -> usize {
    for address in listed {
        running.remove(address);
    }
    // Many lists simply omit the node itself.
    if running.len() == 1 && running.contains(&local) { 0 } else { running.len() }
}

/// What this node knows about gossip addresses.
#[derive(Default)]
pub(super) struct Roll {
    /// The names of the running members, including this node.
    pub(super) running: HashMap<SocketAddr, String>,
    /// The name of the last member at each address.
    pub(super) names: HashMap<SocketAddr, String>,
    /// The addresses at which gossip waits for a node. Forgotten members are not among them.
    pub(super) awaited: HashSet<SocketAddr>,
    /// The nodes that the cluster expects, whether or not this node lists them.
    expected: Vec<(SocketAddr, String)>,
    forgotten: HashSet<SocketAddr>,
}

impl Roll {
    pub(super) fn read_register(&mut self, register: &Register) {
        self.expected.clear();
        self.forgotten.clear();
        for record in register.iter() {
            self.names.insert(record.address, record.name.clone());
            if record.is_expected() {
                self.expected.push((record.address, record.name.clone()));
            } else if record.is_forgotten() {
                self.forgotten.insert(record.address);
            }
        }
    }

    /// Returns the address and name of each peer that is away. `local` is this node's address.
    pub(super) fn find_absent(
        &self,
        entries: &[Entry],
        local: SocketAddr,
    ) -> Vec<(String, String)> {
        let running_names: HashSet<&String> = self.running.values().collect();
        let (mut absent, mut never_seen) = (Vec::new(), Vec::new());
        for entry in entries {
            if entry.addresses.is_empty() {
                never_seen.push((entry.text.clone(), entry.text.clone()));
            }
            for address in self.awaited_addresses(entry) {
                match self.names.get(&address) {
                    // The member is running at another address now.
                    Some(name) if running_names.contains(name) => {}
                    Some(name) => absent.push((address.to_string(), name.clone())),
                    None => never_seen.push((address.to_string(), entry.text.clone())),
                }
            }
        }
        for (address, name) in &self.expected {
            let peer = (address.to_string(), name.clone());
            let is_running = self.running.contains_key(address) || running_names.contains(name);
            if !is_running && !absent.contains(&peer) {
                absent.push(peer);
            }
        }
        // An address that never had a member may be an alias of a running member. Such addresses
        // are reported only if there are too many for that explanation.
        let listed = Vec::from_iter(entries.iter().flat_map(|entry| &entry.addresses).copied());
        let running = self.running.keys().copied().collect();
        if never_seen.len() > possible_aliases(running, &listed, local) {
            absent.extend(never_seen);
        }
        absent
    }

    /// The awaited addresses of `entry`, in the address family that its members use.
    fn awaited_addresses(&self, entry: &Entry) -> Vec<SocketAddr> {
        let used = entry.addresses.iter().find(|address| self.names.contains_key(*address));
        let is_ipv4 = used.or(entry.addresses.first()).is_some_and(SocketAddr::is_ipv4);
        let mut addresses = entry.addresses.clone();
        addresses
            .retain(|address| address.is_ipv4() == is_ipv4 && !self.forgotten.contains(address));
        // The name of a stopped container no longer resolves, so gossip has dropped its address.
        if entry.is_resolved {
            addresses.retain(|address| self.awaited.contains(address));
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, host], 9090))
    }

    fn entry(addresses: Vec<SocketAddr>) -> Entry {
        Entry { text: "seed".into(), is_resolved: !addresses.is_empty(), addresses }
    }

    /// The names of the absent peers, as host 1 sees them.
    fn absent(entries: &[Entry], running: &[u8], departed: &[u8]) -> Vec<String> {
        let member = |host: &u8| (address(*host), format!("n{host}"));
        let roll = Roll {
            running: running.iter().map(member).collect(),
            names: running.iter().chain(departed).map(member).collect(),
            awaited: entries.iter().flat_map(|entry| entry.addresses.clone()).collect(),
            ..Roll::default()
        };
        roll.find_absent(entries, address(1)).into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn listed_peer_is_absent_whether_or_not_it_was_a_member() {
        let entries = [2, 3].map(|host| entry(vec![address(host)]));
        assert_eq!(absent(&entries, &[1, 2, 4, 5], &[3]), ["n3"]);
        assert_eq!(absent(&entries, &[1, 2], &[]), ["seed"]);
        assert_eq!(absent(&[entry(Vec::new())], &[1], &[]), ["seed"]);
        assert!(absent(&entries, &[1, 2, 3], &[4]).is_empty());
    }

    #[test]
    fn name_of_a_group_makes_no_node_expected() {
        assert!(individual_addresses(&[entry(vec![address(1)])]).is_empty());
        let entries = [entry(vec![address(1)]), entry(vec![address(2), address(3)])];
        assert_eq!(individual_addresses(&entries), HashSet::from([address(1)]));
    }

    #[test]
    fn other_addresses_of_running_members_are_not_absent() {
        let translated = [11, 12].map(|host| entry(vec![address(host)]));
        assert!(absent(&translated, &[1, 2], &[]).is_empty());
        let dual_stack = entry(vec!["[fd00::2]:9090".parse().unwrap(), address(2)]);
        assert!(absent(&[dual_stack], &[1, 2], &[]).is_empty());
    }
}
