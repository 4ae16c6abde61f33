//! Keeps the address off nodes whose network works only in part.
//!
//! A holder yields to a higher term, so two holders never yield to each other. The holder with the
//! better connectivity or health prevails by raising its term.

use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::{Election, Peer, TAKEOVER_TIMEOUT, UPGRADE_TIMEOUT};
use crate::wire::records::{Condition, Fitness, HeartbeatRow, Reach};

/// Time after which a detached holder's heartbeats no longer renew its claim. Two nodes notice the
/// same change of the network at different times.
const DETACHMENT_GRACE: Duration = Duration::from_millis(400);
/// Time after which the heartbeats of a holder that should have handed over no longer renew its claim.
const HANDOVER_GRACE: Duration = Duration::from_secs(1);
/// A rival that has not yielded after this long does not receive this node's heartbeats.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(2);
const INQUIRY_TIMEOUT: Duration = Duration::from_millis(500);
/// Time for which an objection postpones a takeover, if its sender is known in no other way.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(1);

impl Election {
    /// Whether this node must send objections, which assert its claim to a peer that does not
    /// receive its heartbeats. Only a working holder objects. It does so after a recent inquiry, or
    /// while a peer is isolated or should have yielded to it.
    pub(in crate::floating_ips) fn must_object(&self, now: Instant) -> bool {
        let must_yield = |peer: &Peer| {
            let is_overdue = peer.inferior_since.is_some_and(|at| now >= at + HANDOVER_GRACE);
            peer.condition.is_some_and(|condition| {
                condition.reach == Reach::Isolated
                    || ((condition.is_deaf || is_overdue)
                        && self.surpasses(now, peer.row.fitness, condition))
            })
        };
        self.is_confirmed(now)
            && self.can_serve(now)
            && !self.must_inquire(now)
            && (now < self.inquired_until || self.eligible_peers(now).any(must_yield))
    }

    /// Whether this node must send inquiries to find a holder whose heartbeats it may not receive.
    /// This applies if it is isolated, is newly eligible, is a standby without its gossip link, or
    /// is unready and hears no holder.
    pub(in crate::floating_ips) fn must_inquire(&self, now: Instant) -> bool {
        let local = self.condition(now);
        let knows_no_holder = self.holding.is_none() && self.remote_holder(now).is_none();
        local.reach == Reach::Isolated
            || self.seeks_holder(now)
            || self.is_unplugged_standby(now)
            || (self.fitness < Fitness::Ready && (local.is_deaf || knows_no_holder))
    }

    /// Handles an inquiry from a node that is looking for the holder, which makes a working holder
    /// send objections for a short time. The sender may be unknown, because a node that has
    /// received nothing since it started has no session in which to send heartbeats.
    pub(in crate::floating_ips) fn receive_inquiry(&mut self, now: Instant) {
        let is_new = now >= self.inquired_until;
        self.inquired_until = now + INQUIRY_TIMEOUT;
        // The sender may have held and announced the address.
        if is_new
            && self.must_object(now)
            && let Some(holding) = &mut self.holding
        {
            holding.disturbances += 1;
        }
    }

    /// Handles an objection, with which a holder asserts its claim. If this node may be missing
    /// that holder's heartbeats, it gives up the address and postpones any takeover. Objections are
    /// not authenticated, so other nodes ignore them, as does a holder that is itself objecting.
    pub(in crate::floating_ips) fn receive_objection(&mut self, now: Instant) {
        let defers = self.condition(now).is_deaf
            || self.seeks_holder(now)
            || self.is_unplugged_standby(now)
            || (self.fitness < Fitness::Ready && self.remote_holder(now).is_none());
        if defers && !self.must_object(now) {
            self.holding = None;
            // A holder's link reports show when it fails, so its objections must not outlast them.
            let timeout =
                if self.has_unheard_holder(now) { TAKEOVER_TIMEOUT } else { OBJECTION_TIMEOUT };
            self.objected_until = now + timeout;
        }
    }

    /// Whether another node is known to be better connected to the address's network.
    pub(in crate::floating_ips) fn is_cut_off(&self, now: Instant) -> bool {
        let local = self.condition(now).attachment;
        let mut conditions = self.eligible_peers(now).filter_map(|peer| peer.condition);
        // If the holder's link reports arrive, the link works and only gossip is missing.
        let has_only_objections = now < self.objected_until && !self.has_unheard_holder(now);
        has_only_objections || conditions.any(|peer| peer.attachment > local)
    }

    /// Builds a peer's state from its heartbeat, including how long its claim to the address lasts.
    /// `recent` is the peer's previous state if it was live, from which the start times of ongoing
    /// conditions are carried over.
    pub(super) fn assess(
        &self,
        now: Instant,
        recent: Option<Peer>,
        (row, condition): (HeartbeatRow, Option<Condition>),
        timeout: Duration,
    ) -> Peer {
        let local = self.condition(now).attachment;
        // A peer in a binary upgrade has the longer timeout, and its claim is not cut short.
        let is_detached = condition.is_some_and(|peer| peer.attachment < local)
            && self.can_serve(now)
            && timeout < UPGRADE_TIMEOUT;
        let detached_since =
            is_detached.then(|| recent.and_then(|peer| peer.detached_since).unwrap_or(now));
        let is_inferior = row.holds
            && !self.ties.excuses_holder
            && condition.is_some_and(|peer| self.surpasses(now, row.fitness, peer))
            && timeout < UPGRADE_TIMEOUT;
        let inferior_since =
            is_inferior.then(|| recent.and_then(|peer| peer.inferior_since).unwrap_or(now));
        let is_rival = row.holds
            && !is_inferior
            && self.holding.is_some()
            && row.fitness >= self.fitness
            && condition.is_some_and(|peer| peer.reach >= Reach::Recovering);
        let rival_since = is_rival.then(|| recent.and_then(|peer| peer.rival_since).unwrap_or(now));
        // The heartbeats of a detached or inferior holder renew its claim only for a grace period.
        let mut renewed_at = now;
        if let Some(since) = detached_since {
            renewed_at = renewed_at.min(since + DETACHMENT_GRACE);
        }
        if let Some(since) = inferior_since {
            renewed_at = renewed_at.min(since + HANDOVER_GRACE);
        }
        let holds_until = row.holds.then(|| renewed_at + timeout);
        Peer {
            row,
            condition,
            heard_at: now,
            holds_until,
            detached_since,
            inferior_since,
            rival_since,
        }
    }

    /// Decides whether this node remains the holder although `rival` claims the address.
    /// `was_live` is false if the rival had been silent, as in a partition.
    pub(super) fn settle_dispute(
        &mut self,
        now: Instant,
        node: NodeId,
        rival: &Peer,
        was_offered: bool,
        was_live: bool,
    ) {
        let local = self.condition(now);
        let is_worse =
            |rival: Condition| rival.reach < local.reach && rival.attachment <= local.attachment;
        let has_better_reach = !was_offered
            && rival.condition.is_some_and(is_worse)
            // After a partition, the rival's heartbeat is older than this node's own recovery.
            && (was_live || local.reach == Reach::Full);
        // A rival with a better reach defends its claim, and only one of two holders may do that.
        let serves_better = was_live
            && rival.inferior_since.is_some()
            && rival.condition.is_some_and(|rival| rival.reach <= local.reach);
        let defends = (has_better_reach || serves_better)
            && self.can_serve(now)
            && self.is_confirmed(now)
            && !self.is_tentative();
        let Some(holding) = &mut self.holding else { return };
        let is_outranked =
            (rival.row.term, rival.row.priority, node) > (holding.term, self.priority, self.local);
        // The higher term wins, so raising the term makes the rival yield. A rival that never
        // yields does not receive this node's heartbeats, so this node yields instead.
        if is_outranked && defends {
            self.term = self.term.saturating_add(1);
            holding.term = self.term;
        } else if is_outranked || rival.rival_since.is_some_and(|at| now >= at + RIVAL_TIMEOUT) {
            self.holding = None;
        }
    }

    pub(super) fn can_serve(&self, now: Instant) -> bool {
        self.fitness > Fitness::Stalled && self.condition(now).reach >= Reach::Inbound
    }

    /// Whether this node is a standby whose own gossip link has failed. Missing heartbeats alone do
    /// not show that: the failed link may be the holder's, and may also lead to its backends.
    fn is_unplugged_standby(&self, now: Instant) -> bool {
        self.holding.is_none() && self.connectivity.has_lost_gossip_link(now)
    }

    /// Returns the live peers that may hold the address.
    fn eligible_peers(&self, now: Instant) -> impl Iterator<Item = &Peer> {
        let is_eligible =
            move |peer: &&Peer| peer.is_live(now) && peer.row.fitness > Fitness::Ineligible;
        self.peers.values().filter(is_eligible)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::floating_ips::simulation::{Failure, Simulation, id};

    #[test]
    fn standby_that_receives_objections_blames_gossip_and_takes_over_after_the_usual_timeout() {
        // A restarted standby sends inquiries, and so does a standby that receives no echo replies.
        for (restarts, has_icmp) in [(true, true), (true, false), (false, false)] {
            let case = format!("restarts: {restarts}, ICMP: {has_icmp}");
            let mut sim = Simulation::start(0, 2, false);
            sim.block_gossip(|_, _| true);
            sim.run(1000);
            if restarts {
                sim.nodes[1].election = Election::new([10, 0, 0, 100].into(), id(1), sim.now);
                sim.set_fitness(1, Fitness::Ready);
            }
            if !has_icmp {
                sim.nodes[1].failure = Some(Failure::Input);
            }
            sim.run(5000);
            assert_eq!((sim.holders(), sim.claims), (vec![0], 1), "{case}");
            assert!(sim.nodes[0].election.must_object(sim.now), "{case}");
            let standby = &sim.nodes[1].election;
            assert!(standby.has_unheard_holder(sim.now) && !standby.is_cut_off(sim.now), "{case}");
            sim.pause(0, 1000);
            sim.run(400);
            assert_eq!(sim.holders(), [1], "{case}");
        }
    }
}
