//! Counts the nodes of the cluster, whether or not they are running.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_cluster::{Cluster, MemberState};

use super::Attendance;
use super::register::Standing;

/// The first roll call can precede gossip's own lookup of the seeds, and then misses absent peers.
pub(super) const MIN_ROLL_CALLS: u64 = 2;

impl Attendance {
    /// The number of nodes that are running or may return, including this node.
    pub(crate) fn cluster_size(&self) -> usize {
        let Some(cluster) = &self.deps.node.cluster else { return 1 };
        self.count_nodes(cluster, &BTreeSet::new())
    }

    /// Like [`Attendance::cluster_size`], without the nodes that have left gracefully.
    pub(crate) fn voter_count(&self) -> usize {
        let Some(cluster) = &self.deps.node.cluster else { return 1 };
        let mut departed = BTreeSet::new();
        for record in self.register().iter().filter(|record| record.standing != Standing::Member) {
            departed.insert(record.address.to_string());
        }
        // The member list is more recent than the register.
        let members = cluster.members();
        for member in members.iter() {
            if member.state == MemberState::Left {
                departed.insert(member.address.0.to_string());
            } else {
                departed.remove(&member.address.0.to_string());
            }
        }
        self.count_nodes(cluster, &departed)
    }

    /// Counts the running nodes, and the other known nodes whose address is not `excluded`.
    fn count_nodes(&self, cluster: &Cluster, excluded: &BTreeSet<String>) -> usize {
        let members = cluster.members();
        let mut away = self.known_peers(cluster);
        away.extend(members.iter().map(|peer| (peer.address.0.to_string(), peer.name.to_string())));
        away.retain(|address, _| !excluded.contains(address));
        let mut running = Vec::new();
        for member in members.iter().filter(|member| member.is_local || member.state.is_active()) {
            away.remove(&member.address.0.to_string());
            running.push(member.name.to_string());
        }
        // A node that has changed its address counts only once.
        let mut names: BTreeSet<String> = away.into_values().collect();
        for name in &running {
            names.remove(name);
        }
        running.len() + names.len()
    }

    /// The names of the saved and the absent peers, by address. The address stands in for an
    /// unknown name.
    fn known_peers(&self, cluster: &Cluster) -> BTreeMap<String, String> {
        let mut peers = BTreeMap::new();
        let mut addresses: Vec<SocketAddr> = cluster.saved_peers();
        // Only a roll call can tell an absent seed from another address of a running member.
        if self.roll_calls.load(Relaxed) < MIN_ROLL_CALLS {
            addresses.extend(cluster.absent_peers().iter().map(|peer| peer.address));
        }
        for address in addresses {
            let name = match self.register().get(address) {
                Some(record) if !record.is_awaited() => continue,
                Some(record) => record.name.clone(),
                None => address.to_string(),
            };
            peers.insert(address.to_string(), name);
        }
        peers.extend(self.absent_members().into_iter().map(|peer| (peer.address, peer.name)));
        peers
    }
}
