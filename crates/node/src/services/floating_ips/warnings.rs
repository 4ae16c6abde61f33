//! Problems that leave a node eligible. They are reported only if they last, because all of them
//! can appear briefly during a start or a failover.

use std::time::{Duration, Instant};

use tidegate_base::common::NodeName;
use tidegate_cluster::floating_ips::{ElectionView, Fitness, FloatingIpPlan};

use super::backends::UnreachablePools;
use super::diagnosis::Problem;

const REPORT_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Warning {
    found: Option<(Problem, Instant)>,
    is_reported: bool,
}

/// The state of an address's group.
#[derive(Clone, Copy)]
pub(super) struct GroupState {
    /// Whether a rule listens on any address of the group. The other addresses are then gateways.
    pub(super) has_listener: bool,
    /// Whether different nodes hold addresses of the group.
    pub(super) is_split: bool,
}

impl Warning {
    /// Sets the current problem. Returns it once, when it has lasted long enough.
    pub(super) fn update(&mut self, now: Instant, problem: Option<Problem>) -> Option<Problem> {
        if self.found.as_ref().map(|(known, _)| known) != problem.as_ref() {
            *self = Warning { found: problem.map(|problem| (problem, now)), is_reported: false };
        }
        let (problem, _) = self.found.as_ref().filter(|(_, since)| now >= *since + REPORT_DELAY)?;
        (!std::mem::replace(&mut self.is_reported, true)).then(|| problem.clone())
    }

    pub(super) fn reported(&self) -> Option<Problem> {
        if !self.is_reported {
            return None;
        }
        let (problem, _) = self.found.as_ref()?;
        Some(problem.clone())
    }
}

/// Returns the most important warning about the address on this node, if there is one.
pub(super) fn find(
    plan: &FloatingIpPlan,
    node: &NodeName,
    view: &ElectionView,
    pools: UnreachablePools,
    group: GroupState,
) -> Option<Problem> {
    if view.holder.is_none() && view.standbys.is_empty() {
        let Problem { cause, fix } = Problem::unlisted(plan, node)?;
        Some(Problem::new(format!("no node can hold the address, and {cause}"), fix))
    } else if view.fitness == Fitness::Ineligible {
        None
    } else if view.is_cut_off {
        let fix =
            "check the switch port and VLAN, and that the firewall allows gossip and ICMP echo";
        Some(Problem::new("this node is cut off from the address's network", fix))
    } else if view.has_unheard_holder {
        let fix =
            "allow the gossip port in the firewalls, and check that both nodes are in one cluster";
        Some(Problem::new("another node holds the address, but its gossip does not arrive", fix))
    } else if group.is_split {
        let fix = "give all nodes the same version and `floating_ips`, or run `tidegate ips move`";
        Some(Problem::new("different nodes hold the addresses of its group", fix))
    } else if !group.has_listener {
        let fix = "add the address to a rule's `listen`, or use `[::]:PORT` for all addresses";
        Some(Problem::new("no rule on this node listens on the address", fix))
    } else if pools.confirmed > 0 || view.lacks_pools {
        let cause = "this node reaches no backend of a rule or route that listens on the address";
        Some(Problem::new(cause, "run `tidegate backends` on this node"))
    } else {
        None
    }
}
