//! Orders the candidates, and chooses the target of a handover.

use std::cmp::{Ordering, Reverse};
use std::time::{Duration, Instant};

use super::{Election, can_claim};
use crate::base::NodeId;
use crate::cluster::floating_ips::tenure::{Cause, Holding, MoveError};
use crate::cluster::wire::records::{Attachment, Condition, Fitness, Offer};

/// Time after which the holder abandons an operator's move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The greatest candidate is preferred. Fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    attachment: Attachment,
    health: (Fitness, Reverse<u16>),
    priority: u32,
    node: NodeId,
}

impl Candidate {
    fn new(node: NodeId, priority: u32, fitness: Fitness, condition: Condition) -> Self {
        let health = health(fitness, condition);
        Candidate { attachment: condition.attachment, health, priority, node }
    }
}

impl Election {
    /// Starts an operator's move to `target`.
    pub(in crate::cluster::floating_ips) fn move_to(
        &mut self,
        now: Instant,
        target: NodeId,
    ) -> Result<(), MoveError> {
        let local = self.as_candidate(now);
        let candidate = self.candidates(now).find(|candidate| candidate.node == target);
        let holding = self.holding.as_mut().ok_or(MoveError::NotHolder)?;
        let candidate = candidate.ok_or(MoveError::NotCandidate)?;
        if (candidate.attachment, candidate.health) < (local.attachment, local.health) {
            return Err(MoveError::NotReady);
        }
        holding.manual_move = Some((target, now + MOVE_TIMEOUT));
        Ok(())
    }

    /// Whether this node is the first to take over from the holder.
    pub(in crate::cluster::floating_ips) fn is_successor(&self, now: Instant) -> bool {
        self.is_standby() && self.rank(now) == 0
    }

    /// Returns the nodes that could take over, including this node, in order of preference.
    pub(in crate::cluster::floating_ips) fn standbys(&self, now: Instant) -> Vec<NodeId> {
        let local = self.is_standby().then(|| self.as_candidate(now));
        let mut standbys: Vec<_> = self.candidates(now).chain(local).collect();
        standbys.sort_unstable();
        standbys.into_iter().rev().map(|candidate| candidate.node).collect()
    }

    /// Chooses the node that should hold the address instead of this one. A better attachment is no
    /// reason for an offer, because a detached holder may not know the candidates.
    pub(super) fn offer(&self, now: Instant, holding: &Holding) -> Option<Offer> {
        if let Some((to, _)) = holding.manual_move.filter(|(_, deadline)| now < *deadline) {
            return Some(Offer { to, manual: true });
        }
        let local = self.as_candidate(now);
        let best = self.candidates(now).max().filter(|best| best.attachment >= local.attachment)?;
        let preempts = self.preempt
            && holding.cause != Cause::Manual
            && Candidate { attachment: local.attachment, ..best } > local;
        (best.health > local.health || preempts).then_some(Offer { to: best.node, manual: false })
    }

    /// Returns the number of candidates that are preferred to this node.
    pub(super) fn rank(&self, now: Instant) -> u32 {
        let local = self.as_candidate(now);
        self.candidates(now).filter(|candidate| *candidate > local).count() as u32
    }

    /// Whether this node would serve the address better than a peer. Between equally healthy nodes,
    /// a deaf one is worse, because the firewall that drops its gossip may also drop its clients.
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

    fn as_candidate(&self, now: Instant) -> Candidate {
        Candidate::new(self.local, self.priority, self.fitness, self.condition(now))
    }

    /// Returns the peers that could take over. An older version ties with this node's condition.
    fn candidates(&self, now: Instant) -> impl Iterator<Item = Candidate> {
        let local = self.condition(now);
        let standbys = self.peers.iter().filter(move |(_, peer)| {
            peer.is_live(now) && !peer.row.holds && can_claim(peer.row.fitness)
        });
        standbys.map(move |(node, peer)| {
            let condition = peer.condition.unwrap_or(local);
            Candidate::new(*node, peer.row.priority, peer.row.fitness, condition)
        })
    }
}

fn health(fitness: Fitness, condition: Condition) -> (Fitness, Reverse<u16>) {
    (fitness, Reverse(condition.unreachable_pools))
}
