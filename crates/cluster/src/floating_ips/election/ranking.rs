//! Orders the candidates, and chooses the target of a handover.

use std::cmp::{Ordering, Reverse};
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::group::Lead;
use super::{Election, can_claim};
use crate::floating_ips::tenure::{Cause, Holding, MoveError};
use crate::wire::records::{Attachment, Condition, Fitness, Offer};

/// Time after which the holder abandons an operator's move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The greatest candidate is preferred. Fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    attachment: Attachment,
    health: (Fitness, Reverse<u16>),
    failed_pools: Reverse<u32>,
    priority: u32,
    node: NodeId,
}

impl Election {
    /// Starts an operator's move of the address to `target`. Fails unless this node is the holder
    /// and `target` is a candidate that would serve the address no worse.
    pub(in crate::floating_ips) fn move_to(
        &mut self,
        now: Instant,
        target: NodeId,
    ) -> Result<(), MoveError> {
        self.check_target(now, target)?;
        if let Some(holding) = &mut self.holding {
            holding.manual_move = Some((target, now + MOVE_TIMEOUT));
        }
        Ok(())
    }

    /// Checks that this node is the holder, and that `target` would take the address and keep it.
    pub(in crate::floating_ips) fn check_target(
        &self,
        now: Instant,
        target: NodeId,
    ) -> Result<(), MoveError> {
        if self.holding.is_none() {
            return Err(MoveError::NotHolder);
        }
        let local = self.as_candidate(now);
        let candidate = self.candidates(now).find(|candidate| candidate.node == target);
        let candidate = candidate.ok_or(MoveError::NotCandidate)?;
        if (candidate.attachment, candidate.health) < (local.attachment, local.health) {
            return Err(MoveError::NotReady);
        }
        if candidate.health == local.health && self.coverage.serves_less(target) {
            return Err(MoveError::ServesLess);
        }
        Ok(())
    }

    /// Whether this node is the first to take over from the holder.
    pub(in crate::floating_ips) fn is_successor(&self, now: Instant) -> bool {
        self.is_standby() && self.rank(now) == 0
    }

    /// Returns the nodes that could take over, including this node, in order of preference.
    pub(in crate::floating_ips) fn standbys(&self, now: Instant) -> Vec<NodeId> {
        let local = self.is_standby().then(|| self.as_candidate(now));
        let mut standbys: Vec<_> = self.candidates(now).chain(local).collect();
        standbys.sort_unstable();
        standbys.into_iter().rev().map(|candidate| candidate.node).collect()
    }

    /// Chooses the peer to which this holder offers the address, if any. The target of an
    /// operator's move comes first, then the choice of the address's group, then a healthier peer,
    /// then an equally healthy peer that preempts this node or serves more pools. A better network
    /// attachment alone is no reason for an offer, because a detached holder may not know the
    /// candidates.
    pub(super) fn offer(&self, now: Instant, holding: &Holding) -> Option<Offer> {
        if let Some((to, _)) = holding.manual_move.filter(|(_, deadline)| now < *deadline) {
            return Some(Offer { to, manual: true });
        }
        if let Lead::Anchor(offer) = self.ties.lead {
            return offer;
        }
        let local = self.as_candidate(now);
        let best = self.candidates(now).max().filter(|best| best.attachment >= local.attachment)?;
        if best.health > local.health {
            return Some(Offer { to: best.node, manual: false });
        }
        // With `preempt`, a node that does not compare its pools would hand the address back.
        let compares_pools = !self.preempt
            || self.candidates(now).all(|peer| self.coverage.is_comparable(peer.node));
        let is_better = |peer: &Candidate| {
            let preempts = self.preempt
                && now >= self.preempts_from
                && holding.cause != Cause::Manual
                && !self.ties.is_pinned
                && (peer.priority, peer.node) > (local.priority, local.node)
                && !self.coverage.lacked_recently(now, peer.node);
            preempts || (compares_pools && self.coverage.serves_more(now, peer.node))
        };
        let equals = self
            .candidates(now)
            .filter(|peer| (peer.attachment, peer.health) == (best.attachment, local.health));
        // Waiting for the best of the leading peers avoids a second move.
        let next = equals.filter(|peer| is_better(peer) || self.coverage.leads(peer.node)).max()?;
        is_better(&next).then_some(Offer { to: next.node, manual: false })
    }

    /// Returns the number of candidates that are preferred to this node.
    pub(super) fn rank(&self, now: Instant) -> u32 {
        let local = self.as_candidate(now);
        self.candidates(now).filter(|candidate| *candidate > local).count() as u32
    }

    /// Whether this node would serve the address better than a peer. Between equally healthy nodes,
    /// a node that receives no heartbeats (`is_deaf`) is worse, because the firewall that drops its
    /// gossip may also drop its clients.
    pub(super) fn surpasses(&self, now: Instant, fitness: Fitness, peer: Condition) -> bool {
        let local = self.condition(now);
        let is_better = match health(self.fitness, local).cmp(&health(fitness, peer)) {
            Ordering::Equal => {
                peer.is_deaf && peer.reach <= local.reach && !self.connectivity.is_mute(now)
            }
            order => order.is_gt(),
        };
        is_better && !local.is_deaf && peer.attachment <= local.attachment && self.can_serve(now)
    }

    fn is_standby(&self) -> bool {
        self.holding.is_none() && can_claim(self.fitness)
    }

    fn candidate(
        &self,
        node: NodeId,
        priority: u32,
        fitness: Fitness,
        condition: Condition,
    ) -> Candidate {
        let health = health(fitness, condition);
        let failed_pools = Reverse(self.coverage.failed_count(node));
        Candidate { attachment: condition.attachment, health, failed_pools, priority, node }
    }

    fn as_candidate(&self, now: Instant) -> Candidate {
        self.candidate(self.local, self.priority, self.fitness, self.condition(now))
    }

    /// Returns the live peers that could take over the address. A peer whose condition is unknown
    /// is assumed to have the same condition as this node.
    fn candidates(&self, now: Instant) -> impl Iterator<Item = Candidate> {
        let local = self.condition(now);
        let standbys = self.peers.iter().filter(move |(_, peer)| peer.is_candidate(now));
        standbys.map(move |(node, peer)| {
            let condition = peer.condition.unwrap_or(local);
            self.candidate(*node, peer.row.priority, peer.row.fitness, condition)
        })
    }
}

/// Returns a sort key in which greater is healthier: higher fitness first, then fewer unreachable
/// pools.
fn health(fitness: Fitness, condition: Condition) -> (Fitness, Reverse<u16>) {
    (fitness, Reverse(condition.unreachable_pools))
}
