//! Selects the rules with which a node starts.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_config::bundle::Extraction;

use super::activation::Replicator;
use super::participant;
use super::state::{ActiveRules, SharedConfigError};
use crate::state::Tasks;

const LOG_TARGET: &str = "tidegate::node::shared_config::startup";

const FIX_REVISION_HINT: &str =
    "run `tidegate config export DIR`, fix the files in DIR, and run `tidegate apply DIR`";

/// How long a starting node waits for a peer to confirm or replace its stored revision.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between attempts during that time.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The interval doubles up to this limit while the peers are unconfirmed too.
const MAX_RETRY_INTERVAL: Duration = Duration::from_millis(400);

impl Replicator {
    /// Returns a plan without rules. The node stays unready, and the synchronization task retries.
    fn suspend_rules(&self, error: String) -> Plan {
        *self.shared.active.lock() = ActiveRules::Nothing;
        self.record_activation(&Err(error));
        self.node.config.boot_plan.clone()
    }

    /// Fetches the cluster's newest revision, or gives up after `PEER_TIMEOUT`.
    async fn wait_for_confirmation(&self) {
        if let Some(error) = self.shared.revision_error() {
            tracing::error!(target: LOG_TARGET, error, "cannot use the stored revision");
        }
        let deadline = time::now() + PEER_TIMEOUT;
        let mut interval = RETRY_INTERVAL;
        loop {
            let has_peer = self.compare_with_peers(deadline).await;
            if self.shared.replica.lock().is_confirmed() {
                return;
            }
            if time::now() >= deadline {
                let revision = self.shared.replica.lock().head().map(|head| head.number);
                tracing::warn!(target: LOG_TARGET, revision, "no peer confirmed the stored revision");
                return;
            }
            // The last attempt needs some time for its responses.
            let remaining = deadline.saturating_duration_since(time::now());
            tokio::time::sleep(interval.min(remaining / 2).max(RETRY_INTERVAL)).await;
            if has_peer {
                interval = (2 * interval).min(MAX_RETRY_INTERVAL);
            }
        }
    }

    /// Returns the plan to start with, which has the rules of the cluster's newest revision if there
    /// is one. Also starts responding to peers.
    ///
    /// # Errors
    /// The stored revision is unusable, and this process `requires_revision` or is taking over from
    /// another one.
    pub(crate) async fn select_first_plan(
        self: &Arc<Self>,
        requires_revision: bool,
        tasks: &Tasks,
    ) -> Result<Plan, SharedConfigError> {
        self.serve_replication(tasks);
        // During an upgrade, the previous process still owns `state_dir` and the cluster sockets.
        let mode =
            if self.node.phase.is_taking_over() { Extraction::ReadOnly } else { Extraction::Write };
        if mode == Extraction::Write {
            Box::pin(self.wait_for_confirmation()).await;
            Box::pin(self.commit_decided()).await;
        }
        let has_revision = self.shared.replica.lock().head().is_some();
        let loaded = match self.shared.revision_error() {
            Some(error) if !has_revision => Err(error),
            _ => Box::pin(self.load_desired(mode)).await,
        };
        // A missing revision is no fault of the file. It can follow a deliberate move to another cluster.
        let requires_revision = requires_revision && has_revision;
        match loaded {
            // The running process may still serve what this one would have to narrow.
            Ok((plan, _))
                if mode == Extraction::ReadOnly && !plan.written.unsafe_settings().is_empty() =>
            {
                let errors = plan.written.unsafe_settings();
                Err(SharedConfigError::Stored(format!("{errors}\n{FIX_REVISION_HINT}")))
            }
            Ok((plan, active)) => {
                if plan.rules.is_empty() {
                    tracing::warn!(target: LOG_TARGET, "starting without rules, until a revision is applied or fetched");
                }
                self.reload_status.record_activation(&plan.digest);
                *self.shared.active.lock() = active;
                Ok(plan)
            }
            Err(error) if requires_revision || mode == Extraction::ReadOnly => {
                Err(SharedConfigError::Stored(error))
            }
            Err(error) => Ok(self.suspend_rules(error)),
        }
    }

    /// Handles a first plan that failed with `error`. If its rules came from a revision, returns a
    /// plan without rules, so that the node can still start and receive a correction.
    pub(crate) fn plan_without_revision(&self, error: &str) -> Option<Plan> {
        // An upgrade must fail instead, because the running process is still serving the rules.
        if self.node.phase.is_successor {
            return None;
        }
        let has_revision = self.shared.active.lock().revision().is_some();
        if !has_revision {
            return None;
        }
        Some(self.suspend_rules(error.to_owned()))
    }

    /// Responds to peers. This starts early, so that nodes that start together can compare their
    /// revisions.
    fn serve_replication(self: &Arc<Self>, tasks: &Tasks) {
        let channel = Arc::clone(&self.shared.channel);
        let weak = Arc::downgrade(self);
        let handler = move |request, payload| participant::respond(weak.clone(), request, payload);
        tasks.spawn("replication", async move { channel.serve(handler).await });
    }
}
