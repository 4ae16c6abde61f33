//! The settings of a floating IP.

use std::net::IpAddr;
use std::path::PathBuf;

use tidegate_base::common::{NodeName, stable_hash};

/// One entry of `floating_ips`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FloatingIpPlan {
    /// The address.
    pub address: IpAddr,
    /// Addresses with the same group name move together.
    pub group: Option<String>,
    /// `None` selects the interface whose network contains the address.
    pub interface: Option<String>,
    /// The candidates, in order of preference. If the list is empty, every node is a candidate.
    pub nodes: Vec<NodeName>,
    /// Whether a preferred node takes the address from a healthy holder.
    pub preempt: bool,
    /// The absolute path of the hook.
    pub on_change: Option<PathBuf>,
}

impl FloatingIpPlan {
    /// Returns the priority of `node`, or `None` if it is not a candidate. A higher value is
    /// preferred, and nodes listed earlier get higher values.
    pub fn priority(&self, node: &NodeName) -> Option<u32> {
        // Without a list, every node is a candidate. Hashing spreads the addresses over the nodes.
        if self.nodes.is_empty() {
            let key = format!("{} {node}", self.address);
            return Some((stable_hash(0, key.as_bytes()) >> 32) as u32);
        }
        let index = aliases(node)
            .find_map(|alias| self.nodes.iter().position(|listed| &*listed.0 == alias))?;
        Some(u32::MAX - index as u32)
    }

    /// Whether both entries name the same group.
    pub fn shares_group_with(&self, other: &FloatingIpPlan) -> bool {
        self.group.is_some() && self.group == other.group
    }

    /// Whether any node may hold all of `plans`.
    pub fn have_common_node(plans: &[&FloatingIpPlan]) -> bool {
        let mut listed = plans.iter().flat_map(|plan| &plan.nodes).peekable();
        listed.peek().is_none()
            || listed.any(|node| plans.iter().all(|plan| plan.priority(node).is_some()))
    }
}

/// Returns the names that select `node`, the most specific first. A default node name, such as
/// `lb1.example.com:9090`, is also selected by its host name, with or without the domain.
pub(super) fn aliases(node: &NodeName) -> impl Iterator<Item = &str> {
    let name = &*node.0;
    let host = name.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = host.map(|(host, _)| host);
    [Some(name), host, host.and_then(|host| host.split('.').next())].into_iter().flatten()
}
