//! Starts a change of the voters when this node joins, or when a voter is no longer a member.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Weak;
use std::time::Duration;

use tidegate_base::common::time;
use tokio::time::sleep;

use super::activation::Replicator;
use super::proposer::voter;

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
    loop {
        let Some(replicator) = replicator.upgrade() else { return };
        let situation = replicator.unsettled_situation();
        if situation.is_some() && (situation != attempted || time::now() >= retry_at) {
            let max_delay = DELAY_PER_MEMBER * replicator.known_members().len() as u32;
            sleep(max_delay.mul_f64(rand::random())).await;
            // Another node may have done the work during the random delay.
            if replicator.unsettled_situation().is_some() {
                Box::pin(replicator.reconcile()).await;
            }
            interval = if situation == attempted { 2 * interval } else { CHECK_INTERVAL };
            interval = interval.min(MAX_RETRY_INTERVAL);
            (attempted, retry_at) = (situation, time::now() + interval);
        }
        // The task must not keep the node alive while it is idle.
        drop(replicator);
        sleep(CHECK_INTERVAL).await;
    }
}

impl Replicator {
    /// Returns `None` if this node has no change of voters to propose: it may not vote, or it is a
    /// voter, all voters are members and no round is unfinished. Otherwise, returns a hash of the
    /// decision and the members, by which the caller recognizes a repeated attempt.
    fn unsettled_situation(&self) -> Option<u64> {
        if !self.owns_votes() || self.node.phase.is_draining() {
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
