//! Keeps a node that has started with an empty disk unready until it has the state that it needs,
//! or until every seed has reported that the cluster has none. The wait never starts again.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::humanize;
use tidegate_base::common::time;

use super::key_check::KeyCheck;
use super::marker;
use super::seed_reports::{Need, Report, SeedReports, Verdict};
use crate::change::shared_config::{SEED_NAME_TIMEOUT, SharedConfig};
use crate::services::credentials::{CredentialStore, uses_store};
use crate::state::NodeHandles;

const REMOVAL_HINT: &str = "edit `cluster.peers` and reload";

pub(crate) struct StateWait {
    pub(super) node: Arc<NodeHandles>,
    pub(super) shared_config: Option<Arc<SharedConfig>>,
    pub(super) credentials: Arc<CredentialStore>,
    pub(super) reports: Mutex<SeedReports>,
    key_check: Arc<KeyCheck>,
}

/// How the node treats an apply or a new credential.
pub(crate) enum FirstChange {
    /// The change does not start a cluster's state, so the usual rules apply.
    Ordinary,
    /// The change starts the state without the absent nodes. The text is a warning.
    Accepted(String),
    /// The cluster probably has state that this node lacks. The text is the reason.
    Rejected(String),
}

impl StateWait {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        shared_config: Option<Arc<SharedConfig>>,
        credentials: Arc<CredentialStore>,
        key_check: Arc<KeyCheck>,
    ) -> Self {
        StateWait { node, shared_config, credentials, key_check, reports: Mutex::default() }
    }

    /// Names the state and the seeds that the node is waiting for, and how to proceed without them.
    pub(crate) fn not_ready_reason(&self) -> Option<String> {
        if !self.node.phase.is_awaiting_state() {
            return None;
        }
        let need = self.need()?;
        let (subject, command) = describe(need);
        Some(match self.verdict(need) {
            Verdict::HasState(seeds) => format!(
                "{subject}: waiting to receive them from {}; `tidegate doctor` shows why a seed \
                 does not join; to proceed without a seed, {REMOVAL_HINT}",
                list(&seeds)
            ),
            Verdict::Silent(seeds) => self.lockout_reason(need).unwrap_or_else(|| {
                format!(
                    "{subject}: waiting for a response from {}; to proceed without a seed, \
                     {REMOVAL_HINT}, or {command} to start a new cluster",
                    list(&seeds)
                )
            }),
            Verdict::Pending | Verdict::Empty => {
                format!(
                    "{subject}: looking for peers that have them; if the cluster is new, wait up to \
                     {} s and then {command}",
                    SEED_NAME_TIMEOUT.as_secs()
                )
            }
        })
    }

    /// Like [`StateWait::not_ready_reason`], but only if a seed has, or may have, the missing state.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        match self.verdict(self.need()?) {
            Verdict::HasState(_) | Verdict::Silent(_) => self.not_ready_reason(),
            Verdict::Pending | Verdict::Empty => None,
        }
    }

    /// Delays a change that would create the state for `need` until the gossip keys have been tested.
    /// A script can make that change as soon as the node has started.
    pub(crate) async fn delay_first_change(&self, need: Need) {
        if self.need() == Some(need) {
            self.key_check.wait_for_result().await;
        }
    }

    /// Evaluates a change that creates the state for `need`. The caller must first try to fetch
    /// that state from the members.
    pub(crate) fn check_first_change(&self, need: Need) -> FirstChange {
        if self.need() != Some(need) {
            return FirstChange::Ordinary;
        }
        let is_waiting = self.node.phase.is_awaiting_state();
        let warning = match self.verdict(need) {
            Verdict::HasState(seeds) if is_waiting => {
                return FirstChange::Rejected(format!(
                    "this node has not received the existing state from {} yet; retry when it is ready",
                    list(&seeds)
                ));
            }
            Verdict::Silent(seeds) if is_waiting => format!(
                "this node has stopped waiting for {}; the state of a silent seed can conflict \
                 with this change",
                list(&seeds)
            ),
            // The seeds are names that do not exist, or the wait has ended without members.
            Verdict::Empty if !is_waiting && !self.is_confirmed(need) => {
                "no peer has confirmed that the cluster is new".to_owned()
            }
            _ => return FirstChange::Ordinary,
        };
        // The seeds of a locked-out node are silent although they are running.
        match self.key_check.not_ready_reason().or_else(|| self.lockout_reason(need)) {
            Some(reason) => FirstChange::Rejected(format!("this node is not ready: {reason}")),
            None => FirstChange::Accepted(warning),
        }
    }

    /// Stops waiting for silent seeds, because this node has taken part in a cluster's first apply.
    pub(crate) async fn end_after_first_apply(&self) {
        if !matches!(self.verdict(Need::Credentials), Verdict::HasState(_)) {
            self.end().await;
        }
    }

    /// Ends the wait if the node has what it needs, or if the cluster has no such state.
    pub(crate) async fn end_if_due(&self) {
        if self.may_end() && !self.node.phase.is_superseded() {
            self.end().await;
        }
    }

    /// The state that the node lacks now.
    pub(super) fn need(&self) -> Option<Need> {
        if self.shared_config.as_deref().is_some_and(SharedConfig::lacks_rules) {
            Some(Need::Rules)
        } else if !self.credentials.is_filled() && uses_store(&self.node.config.plan()) {
            Some(Need::Credentials)
        } else {
            None
        }
    }

    fn may_end(&self) -> bool {
        // The first plan determines what the node needs.
        if !self.node.phase.is_serving() {
            return false;
        }
        let Some(need) = self.need() else { return true };
        let is_late = time::now() >= self.node.phase.started + SEED_NAME_TIMEOUT;
        self.verdict(need) == Verdict::Empty && (is_late || self.is_confirmed(need))
    }

    /// Saves the end of the wait before the node reports it, so that a power cut cannot undo it.
    async fn end(&self) {
        if self.node.phase.is_awaiting_state() {
            self.remove_marker().await;
            self.node.phase.set_awaiting_state(false);
        }
    }

    pub(super) async fn remove_marker(&self) {
        let plan = self.node.config.boot_plan.cluster.as_ref();
        if let Some(dir) = plan.and_then(|plan| plan.state_dir.clone()) {
            marker::remove(dir).await;
        }
    }

    /// Names the seeds that reject this node's key. The key check can miss them, because new nodes
    /// with the same retired key confirm each other.
    fn lockout_reason(&self, need: Need) -> Option<String> {
        let seeds = self.reports.lock().names_with(Report::Rejected);
        let plan = self.node.config.plan();
        if seeds.is_empty() || plan.cluster.as_ref()?.ready_when_locked_out {
            return None;
        }
        let (subject, _) = describe(need);
        Some(format!(
            "locked out: this node has {subject}, and its gossip key or label is rejected by {}; \
             replace its key file with the output of `tidegate keys export` on a peer; to proceed \
             without a seed, {REMOVAL_HINT}",
            list(&seeds)
        ))
    }

    fn verdict(&self, need: Need) -> Verdict {
        self.reports.lock().verdict(need)
    }

    /// Credentials get no extra time for DNS, which would delay the first node of every new cluster.
    /// A node whose seed names list only itself therefore ends its wait immediately.
    fn is_confirmed(&self, need: Need) -> bool {
        need == Need::Credentials
            || self.shared_config.as_deref().is_some_and(SharedConfig::is_confirmed)
    }
}

/// Names the missing state, and the command that creates it.
fn describe(need: Need) -> (&'static str, &'static str) {
    match need {
        Need::Rules => ("no rules", "run `tidegate apply`"),
        Need::Credentials => ("no API keys", "run `tidegate api-keys add`"),
    }
}

fn list(seeds: &[String]) -> String {
    humanize::short_list(seeds.iter().map(String::as_str))
}
