//! Rates this node for the addresses of a group, each of which depends on the others.

use tidegate_cluster::floating_ips::{Fitness, FloatingIpPlan, Rating};

/// What this node knows about one address of a group.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    pub(super) plan: &'a FloatingIpPlan,
    /// Whether this node is a candidate, and has a usable interface.
    pub(super) has_link: bool,
    /// Whether the address has lacked its interface since a reload added it to a group that this
    /// node holds.
    pub(super) is_joining: bool,
    pub(super) unreachable_pools: u16,
    pub(super) lacks_listener: bool,
}

/// Returns the rating of each of `members` on a node with this `health`.
pub(super) fn rate(health: Fitness, members: &[Member<'_>]) -> Vec<Rating> {
    members.iter().map(|member| rate_member(health, member, members)).collect()
}

fn rate_member(health: Fitness, member: &Member<'_>, members: &[Member<'_>]) -> Rating {
    let address = member.plan.address;
    let missing =
        || members.iter().filter(|other| !other.has_link && other.plan.address != address);
    // A gateway keeps this lowest rating on all nodes. Nodes of 0.8.0 rate it that way, and would
    // otherwise give it away without its listen address.
    let unreachable_pools = if member.lacks_listener || missing().next().is_some() {
        u16::MAX
    } else {
        members.iter().map(|other| other.unreachable_pools).max().unwrap_or(0)
    };
    // Only a named group is held completely or not at all. An inferred group, or a mistake in a new
    // entry, must not leave a working address without a holder.
    let breaks_group =
        |other: &Member<'_>| other.plan.shares_group_with(member.plan) && !other.is_joining;
    let fitness = if !member.has_link || missing().any(breaks_group) {
        Fitness::Ineligible
    } else if unreachable_pools > 0 {
        health.min(Fitness::Unready)
    } else {
        health
    };
    Rating { address, fitness, unreachable_pools }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ratings of two healthy addresses after `edit` has changed the second.
    fn ratings(group: Option<&str>, edit: fn(&mut Member<'_>)) -> Vec<(Fitness, u16)> {
        let plans = [1, 2].map(|host| FloatingIpPlan {
            address: [10, 0, 0, host].into(),
            group: group.map(str::to_owned),
            interface: None,
            nodes: Vec::new(),
            preempt: false,
            on_change: None,
        });
        let mut members = plans.each_ref().map(|plan| Member {
            plan,
            has_link: true,
            is_joining: false,
            unreachable_pools: 0,
            lacks_listener: false,
        });
        edit(&mut members[1]);
        let ratings = rate(Fitness::Ready, &members);
        ratings.iter().map(|rating| (rating.fitness, rating.unreachable_pools)).collect()
    }

    #[test]
    fn lost_link_excludes_a_node_from_a_named_group_and_demotes_it_otherwise() {
        let demoted = (Fitness::Unready, u16::MAX);
        assert_eq!(ratings(Some("db"), |it| it.has_link = false)[0].0, Fitness::Ineligible);
        assert_eq!(ratings(None, |it| it.has_link = false)[0], demoted);
        let joining = ratings(Some("db"), |it| (it.has_link, it.is_joining) = (false, true));
        assert_eq!((joining[0], joining[1].0), (demoted, Fitness::Ineligible));
    }

    #[test]
    fn outage_counts_for_the_group_but_a_missing_listener_does_not() {
        assert_eq!(ratings(None, |it| it.unreachable_pools = 2), [(Fitness::Unready, 2); 2]);
        let expected = [(Fitness::Ready, 0), (Fitness::Unready, u16::MAX)];
        assert_eq!(ratings(None, |it| it.lacks_listener = true), expected);
    }
}
