//! Where a node's round robin begins. If every node began with the first backend, that one would
//! get the first connection of each after a roll-out, and whoever asks three nodes in turn would
//! take the other backends for dead.

use crate::base::Host;
use crate::cluster::ClusterPlan;

/// The place in the order of backends at which this node begins: its own among the nodes that its
/// configuration names, so that neighbours begin at different ones. `random` where it names no
/// others.
pub(super) fn first_turn(cluster: Option<&ClusterPlan>, random: u32) -> u32 {
    let Some(cluster) = cluster.filter(|cluster| !cluster.peers.is_empty()) else { return random };
    let address = cluster.advertise.unwrap_or(cluster.bind).ip();
    // A node that listens everywhere is known by a name, if by anything.
    let own = match address.is_unspecified() {
        true => Host::Name(cluster.node_name.to_string().into()),
        false => Host::Ip(address),
    };
    let before = cluster.peers.iter().filter(|peer| peer.host < own);
    before.count() as u32
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn node(bind: &str, name: &str, peers: &[&str]) -> ClusterPlan {
        let peers = peers.iter().map(|peer| peer.parse().unwrap()).collect();
        ClusterPlan { peers, ..ClusterPlan::new(bind.parse().unwrap(), name.into()) }
    }

    #[test]
    fn nodes_that_name_each_other_begin_at_different_places() {
        let hosts = ["10.0.0.9", "10.0.0.10", "10.0.0.11"];
        let by_address = |own: &str| {
            // Some files list the node itself, others do not.
            let others =
                hosts.iter().filter(|host| **host != own).map(|host| format!("{host}:9090"));
            let others: Vec<String> = others.collect();
            let others: Vec<&str> = others.iter().map(String::as_str).collect();
            first_turn(Some(&node(&format!("{own}:9090"), "x", &others)), 77)
        };
        assert_eq!(hosts.map(by_address).into_iter().collect::<HashSet<_>>(), [0, 1, 2].into());
        let all = ["node1:9090", "node2:9090", "node3:9090"];
        let by_name = |own: &str| first_turn(Some(&node("0.0.0.0:9090", own, &all)), 77);
        assert_eq!(["node1", "node2", "node3"].map(by_name), [0, 1, 2]);
    }

    #[test]
    fn a_node_that_names_no_others_begins_anywhere() {
        assert_eq!(first_turn(None, 77), 77);
        assert_eq!(first_turn(Some(&node("10.0.0.1:9090", "x", &[])), 77), 77);
    }
}
