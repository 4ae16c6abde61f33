//! Starts a change of the voters when this node joins, or when a voter is no longer a member.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Weak;
use std::time::Duration;

use tidegate_base::common::time;
use tokio::time::sleep;

use super::activation::Replicator;
use super::proposer::voter;
use crate::peers::fanout;
use crate::state::ByAddress;

/// Interval between comparisons of the voters with the member list, which send nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum interval between attempts while nothing changes, for example without a quorum.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum random delay of an attempt, per member. One attempt does the work of all nodes.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(20);

/// Proposes a new set of voters whenever the current set no longer fits the member list, until the
/// node is dropped. Retries back off exponentially while the situation stays the same.
pub(super) async fn run(replicator: Weak<Replicator>) {
    let (mut attempted, mut interval, mut retry_at) = (None, CHECK_INTERVAL, time::now());
    let (mut settled_inputs, mut waiting_since) = (None, time::now());
    let mut known_decision = None;
    loop {
        let Some(replicator) = replicator.upgrade() else { return };
        let Some(cluster) = &replicator.node.cluster else { return };
        let acceptor = replicator.shared.acceptor.current();
        let decision = acceptor.rank();
        let unsupported_count = replicator.shared.unsupported.lock().len();
        let inputs = Some((
            replicator.may_propose(),
            ByAddress(cluster.members()),
            ByAddress(acceptor),
            unsupported_count,
        ));
        let situation =
            if inputs == settled_inputs { None } else { replicator.unsettled_situation() };
        settled_inputs = if situation.is_none() { inputs } else { None };
        let can_attempt = situation.is_some() && !replicator.awaits_confirmation();
        // A new decision shows that another node is making progress.
        if !can_attempt || decision != known_decision {
            (waiting_since, known_decision) = (time::now(), decision);
        }
        if can_attempt
            && (situation != attempted || time::now() >= retry_at)
            && time::now() >= waiting_since + replicator.turn_delay(cluster.slowdown())
        {
            let max_delay = DELAY_PER_MEMBER * replicator.known_members().len() as u32;
            sleep(max_delay.mul_f64(rand::random())).await;
            // Another node may have done the work during the random delay.
            if replicator.unsettled_situation().is_some() {
                Box::pin(replicator.reconcile()).await;
            }
            interval = if situation == attempted { 2 * interval } else { CHECK_INTERVAL };
            interval = interval.min(MAX_RETRY_INTERVAL);
            (attempted, retry_at) = (situation, time::now() + interval);
            waiting_since = time::now();
        }
        let ticks = replicator.node.ticks;
        // The task must not keep the node alive while it is idle.
        drop(replicator);
        ticks.sleep(CHECK_INTERVAL).await;
    }
}

impl Replicator {
    fn may_propose(&self) -> bool {
        self.owns_votes() && !self.node.phase.is_draining()
    }

    /// Whether an attempt would only poll all members of a large cluster, because an unconfirmed node
    /// cannot propose the first voters.
    fn awaits_confirmation(&self) -> bool {
        let members = self.node.cluster.as_deref().map_or(0, |cluster| cluster.members().len());
        fanout::is_large(members.saturating_sub(1))
            && self.shared.acceptor.current().decision.is_none()
            && !self.shared.replica.lock().is_confirmed()
    }

    /// How long this node leaves an attempt to other nodes. An attempt sends several requests to
    /// every member, so concurrent attempts would overload a large cluster and defeat each other.
    fn turn_delay(&self, slowdown: u32) -> Duration {
        let (acceptor, mut members) = (self.shared.acceptor.current(), self.replicating_members());
        members.retain(|member| member.is_local || member.state.is_active());
        let Some((local, peers)) = members.split_first() else { return Duration::ZERO };
        if !fanout::is_large(peers.len()) {
            return Duration::ZERO;
        }
        let voters = acceptor.decision.as_ref().map_or(&[][..], |decision| &decision.voters);
        let is_voter = voters.contains(&voter(local, acceptor.disk));
        let voting_nodes: HashSet<_> = voters.iter().map(|voter| voter.id.node).collect();
        // A voter does not notice that another node wants to vote, so it is no candidate for that.
        let candidates =
            peers.iter().filter(|peer| is_voter || !voting_nodes.contains(&peer.node_id));
        let position = candidates.filter(|peer| peer.node_id < local.node_id).count();
        fanout::exclusive_turn_delay(position, peers.len(), slowdown)
    }

    /// Returns `None` if this node has no change of voters to propose: it may not vote, or it is a
    /// voter, all voters are members and no round is unfinished. Otherwise, returns a hash of the
    /// decision and the members, by which the caller recognizes a repeated attempt.
    fn unsettled_situation(&self) -> Option<u64> {
        if !self.may_propose() {
            return None;
        }
        let (acceptor, members) = (self.shared.acceptor.current(), self.replicating_members());
        let local = voter(members.first()?, acceptor.disk);
        let listed: HashSet<_> = members.iter().map(|member| member.node_id).collect();
        let is_settled = acceptor.decision.as_ref().is_some_and(|decision| {
            decision.voters.contains(&local)
                && decision.voters.iter().all(|voter| listed.contains(&voter.id.node))
        });
        if is_settled && acceptor.accepted.is_none() {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        (acceptor.rank(), self.shared.replica.lock().is_confirmed()).hash(&mut hasher);
        for member in &members {
            (member.node_id, member.boot_id, member.state.is_active()).hash(&mut hasher);
        }
        Some(hasher.finish())
    }
}
