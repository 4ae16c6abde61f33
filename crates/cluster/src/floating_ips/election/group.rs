//! Couples the elections of a group, so that one node wins all of them.
//!
//! Each address keeps its own election, and a group only changes when a node claims an address and
//! to whom it offers one. An address therefore has one holder even while the nodes disagree about
//! the groups, as they do during a rolling reload or upgrade.
//!
//! The first address that has a holder is the *anchor*, which the other addresses follow.

use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::{Election, can_claim};
use crate::floating_ips::tenure::Cause;
use crate::wire::records::{Attachment, Fitness, Offer, Reach};

/// Time for which a vacant address is left to the node that holds the rest of its group.
pub(super) const GROUP_DELAY: Duration = Duration::from_secs(2);
/// Time for nodes that have just been given an address to probe its network and find its holder.
const SETTLING_PERIOD: Duration = Duration::from_secs(2);

/// The influence of a group on one of its elections. The default is that of an independent address.
#[derive(Default)]
pub(super) struct Ties {
    /// The worst connectivity of this node in the networks of the other addresses.
    pub(super) ceiling: Option<(Reach, Attachment)>,
    pub(super) turn: Turn,
    pub(super) lead: Lead,
    /// Whether this node holds the anchor.
    pub(super) holds_anchor: bool,
    /// Whether the holder is fitter for another address of the group, by which it must be judged.
    pub(super) excuses_holder: bool,
    /// Whether an operator has moved an address of the group to this node.
    pub(super) is_pinned: bool,
    /// Whether this node holds the address only because the group's holder could not.
    is_substitute: bool,
    /// Since when another node has had the address in its configuration.
    shared_since: Option<Instant>,
}

/// When this node claims a vacant address.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Turn {
    /// After the preferred candidates.
    #[default]
    Ranked,
    /// Before all other candidates, because this node holds the rest of the group.
    First,
    /// [`GROUP_DELAY`] after its rank, because another node should claim the address.
    Deferred,
}

/// Who decides to which node the holder offers the address.
#[derive(Clone, Copy, Default)]
pub(super) enum Lead {
    /// The address's own election.
    #[default]
    Own,
    /// The anchor, which requires this offer or none.
    Anchor(Option<Offer>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Local,
    Peer(NodeId),
    /// A node whose gossip does not arrive.
    Unheard,
}

/// Polls the elections of one group, which are in the group's order. Returns the earliest time at
/// which this node may claim one of the addresses.
pub(in crate::floating_ips) fn poll_group(
    now: Instant,
    members: &mut [&mut Election],
) -> Option<Instant> {
    for member in members.iter_mut() {
        member.detect_pause(now);
        let since = member.ties.shared_since.unwrap_or(now);
        member.ties.shared_since = (!member.peers.is_empty()).then_some(since);
    }
    // An address that has just been added must follow the others, rather than attract them.
    members.sort_by_key(|member| !member.is_settled(now) || member.ties.is_substitute);
    let mut next_turn = None;
    for index in 0..members.len() {
        members[index].ties.ceiling = ceiling(now, members, index);
        members[index].ties.turn = turn(now, members, index);
        let anchor = find_anchor(now, members);
        members[index].ties.holds_anchor = matches!(anchor, Some((_, Holder::Local)));
        next_turn = next_turn.into_iter().chain(members[index].poll(now)).min();
    }
    for index in 0..members.len() {
        members[index].ties.is_substitute = is_substitute(now, members, index);
        members[index].ties.excuses_holder = excuses_holder(now, members, index);
    }
    follow_anchor(now, members);
    next_turn
}

impl Election {
    fn holder(&self, now: Instant) -> Option<Holder> {
        if self.holding.is_some() {
            Some(Holder::Local)
        } else if let Some(node) = self.remote_holder(now) {
            Some(Holder::Peer(node))
        } else {
            (self.has_unheard_holder(now) || now < self.objected_until).then_some(Holder::Unheard)
        }
    }

    fn is_settled(&self, now: Instant) -> bool {
        self.ties.shared_since.is_some_and(|since| now >= since + SETTLING_PERIOD)
    }

    fn is_candidate(&self, now: Instant, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_candidate(now))
    }

    /// Whether any node can claim the address, or holds it without being heard.
    fn may_get_holder(&self, now: Instant) -> bool {
        match self.holder(now) {
            Some(holder) => holder == Holder::Unheard,
            None => {
                can_claim(self.fitness) || self.peers.values().any(|peer| peer.is_candidate(now))
            }
        }
    }
}

fn others<'a>(members: &'a [&mut Election], index: usize) -> impl Iterator<Item = &'a Election> {
    let others = members.iter().enumerate().filter(move |(other, _)| *other != index);
    others.map(|(_, member)| &**member)
}

/// Returns the index of the anchor, and its holder.
fn find_anchor(now: Instant, members: &[&mut Election]) -> Option<(usize, Holder)> {
    members.iter().enumerate().find_map(|(index, member)| Some((index, member.holder(now)?)))
}

/// A node that is cut off from one network of the group must lose all its addresses. A new address
/// does not count, because its network may have no known host to probe yet.
fn ceiling(now: Instant, members: &[&mut Election], index: usize) -> Option<(Reach, Attachment)> {
    let settled = others(members, index).filter(|other| other.is_settled(now));
    let ratings = settled.map(|other| other.rate_connectivity(now));
    ratings.reduce(|worst, rating| (worst.0.min(rating.0), worst.1.min(rating.1)))
}

fn turn(now: Instant, members: &[&mut Election], index: usize) -> Turn {
    match others(members, index).find_map(|other| other.holder(now)) {
        Some(Holder::Local) => Turn::First,
        Some(Holder::Peer(node)) if members[index].is_candidate(now, node) => Turn::Deferred,
        // The winner of an earlier address claims this address too.
        _ if members[..index].iter().any(|earlier| earlier.may_get_holder(now)) => Turn::Deferred,
        _ => Turn::Ranked,
    }
}

/// A node becomes a substitute if the holder of another address is not eligible for this one. It
/// remains one until the group is united.
fn is_substitute(now: Instant, members: &[&mut Election], index: usize) -> bool {
    let member = &members[index];
    let is_ineligible = |node: NodeId| {
        member.peers.get(&node).is_none_or(|peer| peer.row.fitness == Fitness::Ineligible)
    };
    let mut holders = others(members, index).filter_map(|other| other.remote_holder(now));
    member.holding.is_some() && holders.any(|node| member.ties.is_substitute || is_ineligible(node))
}

/// A holder is unready for an address without a listener, such as a gateway. A standby that has a
/// listener there must not take that address away from its group.
fn excuses_holder(now: Instant, members: &[&mut Election], index: usize) -> bool {
    let Some(holder) = members[index].remote_holder(now) else { return false };
    let fitness = |member: &Election| {
        member.peers.get(&holder).filter(|peer| peer.row.holds).map(|peer| peer.row.fitness)
    };
    others(members, index).any(|other| fitness(other) > fitness(&*members[index]))
}

/// Makes the addresses that this node holds stay with the anchor, or move to it.
fn follow_anchor(now: Instant, members: &mut [&mut Election]) {
    let mut holdings = members.iter().filter_map(|member| member.holding);
    let is_pinned = holdings.any(|holding| holding.cause == Cause::Manual);
    for member in members.iter_mut() {
        (member.ties.lead, member.ties.is_pinned) = (Lead::Own, is_pinned);
    }
    let Some((anchor, holder)) = find_anchor(now, members) else { return };
    let offer = match holder {
        Holder::Local => members[anchor].row(now).offer,
        // After a manual move, `preempt` does not return the address, even on a node that lacks the
        // group.
        Holder::Peer(to) => Some(Offer { to, manual: members[anchor].preempt }),
        // No offer would arrive, so that node takes the addresses through its link reports.
        Holder::Unheard => return,
    };
    for member in &mut members[anchor + 1..] {
        // A target that would hand the address back must not get it.
        if offer.is_none_or(|offer| member.check_target(now, offer.to).is_ok()) {
            member.ties.lead = Lead::Anchor(offer);
        }
    }
}
