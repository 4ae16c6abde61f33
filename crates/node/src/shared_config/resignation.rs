//! Removes a stopping node from the voters. If most voters exited before their removal, the
//! remaining nodes could never form a quorum again.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::replication::quorum::{Decision, Resignation};
use tokio::time::{sleep, timeout};

use super::activation::Replicator;
use super::proposer::pause;

const LOG_TARGET: &str = "tidegate::node::shared_config::voters";

/// The time limit for all attempts is `shutdown_timeout`, but at least this long.
const MIN_TIMEOUT: Duration = Duration::from_secs(8);
/// Keeps an error that is quick and permanent, such as a full disk, from delaying the shutdown.
const MAX_ATTEMPTS: u32 = 16;
const MAX_BACKOFF: Duration = Duration::from_secs(5);

impl Replicator {
    /// Has the voters remove this node, which must be draining, so that they keep their majority
    /// without it. If that fails, it counts as a voter until the others can remove it. Also leaves
    /// complete files for the next start.
    pub(super) async fn resign(&self) {
        let resigning = Box::pin(async {
            self.leave_voters().await;
            self.repair().await;
        });
        let limit = self.node.config.plan().shutdown_timeout.max(MIN_TIMEOUT);
        if timeout(limit, resigning).await.is_err() {
            tracing::warn!(target: LOG_TARGET, "timed out while leaving the voting members");
        }
    }

    async fn leave_voters(&self) {
        let Some(local) = self.local_id() else { return };
        let mut initial = None;
        for attempt in 0..MAX_ATTEMPTS {
            pause(attempt).await;
            let known = self.shared.acceptor.current().rank();
            let poll = self.poll().await;
            let Some(base) = &poll.survey.base else { return };
            let initial = *initial.get_or_insert(base.rank());
            // A status that predates the decision could bring back a voter that has just left.
            if known != Some(base.rank()) {
                continue;
            }
            let mut members = self.replicating_members();
            members.retain(|member| member.state.is_active());
            let active: HashSet<_> = members.iter().map(|member| member.node_id).collect();
            match poll.survey.resignation(local, initial, &active) {
                Resignation::Exit => return,
                Resignation::Retry => {}
                Resignation::Announce => _ = self.announce(&poll, base).await,
                Resignation::Propose(voters) => {
                    let history = self.shared.replica.lock().history().cloned();
                    let own = Decision::after(Some(base), rand::random(), voters, history.as_ref());
                    let started = time::now();
                    if self.run_round(&poll, own, &BTreeSet::new()).await.is_err() {
                        // Nodes that stop together interrupt each other's rounds, unless their
                        // pauses grow with the duration of a round.
                        let backoff = (time::now() - started) * active.len() as u32;
                        sleep(backoff.min(MAX_BACKOFF).mul_f64(rand::random())).await;
                    }
                }
            }
        }
        tracing::warn!(target: LOG_TARGET, "cannot leave the voting members");
    }
}
