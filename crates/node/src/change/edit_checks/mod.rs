//! Rejects an edit that would rename existing users, or whose new protection an existing exception
//! would hide. A summary of the rules is saved, so that a restart or an upgrade with an edited file is
//! checked like a reload.

mod exceptions;
mod user_names;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_config::Plan;

use self::exceptions::{RuleExceptions, exceptions_of};
pub(crate) use self::user_names::renaming_in_rollback;
use self::user_names::{RuleUsers, users_of};
use crate::lifecycle::boot_error::BootError;
use crate::services::{Drain, Hook, Prepare, Reload, Reloadable, Service, done};
use crate::storage::registry::{Item, LAST_RULES};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the summary of the rules",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(2),
};

/// Compares `plan` with the rules that last ran in its state directory, as a start does.
///
/// # Errors
/// The node would reject the edit. The message names the fix.
pub fn check_edit_of_last_rules(plan: &Plan) -> Result<(), String> {
    RuleSummary::read_saved(plan).map_or(Ok(()), |saved| saved.check_local_edit(plan))
}

/// The properties of the rules that an edit must not change by accident. The field names are a storage
/// format.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RuleSummary {
    users: Vec<RuleUsers>,
    exceptions: Vec<RuleExceptions>,
    /// Whether the rules come from a revision of the shared configuration.
    is_shared: bool,
}

impl RuleSummary {
    pub(crate) fn of(plan: &Plan) -> Self {
        RuleSummary {
            users: users_of(plan),
            exceptions: exceptions_of(plan),
            is_shared: plan.written.has_shared_rules(),
        }
    }

    /// Checks the edit that turns these rules into those of `plan`. The error names its fix.
    pub(crate) fn check_edit(&self, plan: &Plan) -> Result<(), String> {
        if self.is_empty() {
            return Ok(());
        }
        user_names::check(&self.users, &users_of(plan))?;
        exceptions::check(&self.exceptions, &exceptions_of(plan))
    }

    /// Like [`RuleSummary::check_edit`], but accepts every revision of the shared configuration.
    fn check_local_edit(&self, plan: &Plan) -> Result<(), String> {
        // The coordinator of an apply checks a revision, because every node must follow it. A node
        // returns from a revision to its own file only if its first revision is aborted, also by a crash.
        let follows_cluster = plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config);
        if plan.written.has_shared_rules() || follows_cluster && self.is_shared {
            return Ok(());
        }
        self.check_edit(plan)
    }

    /// Reads the summary in the state directory of `plan`, without changing that directory.
    fn read_saved(plan: &Plan) -> Option<Self> {
        json::read(plan.state_dir.as_ref()?, &LAST_RULES).ok()?.pop()
    }

    fn is_empty(&self) -> bool {
        self.users.is_empty() && self.exceptions.is_empty()
    }
}

/// Remembers the summary of the latest rules, and checks the next rules against it.
pub(crate) struct EditChecks {
    file: Arc<StateFile<LatestRules>>,
}

struct LatestRules(Mutex<RuleSummary>);

impl EditChecks {
    pub(crate) fn open(boot_plan: &Plan) -> Self {
        let dir = boot_plan.state_dir.clone();
        let saved: Option<RuleSummary> =
            dir.as_ref().and_then(|dir| json::load(dir, &LAST_RULES).pop());
        let latest = LatestRules(Mutex::new(saved.unwrap_or_default()));
        EditChecks { file: StateFile::new(dir, POLICY, latest) }
    }

    /// Whether the first plan should be compared with the last good configuration instead of the saved
    /// summary. That summary may be missing or outdated, for example after a return to 0.8.0, and must
    /// not keep a node from starting with the rules that it last ran.
    pub(crate) fn need_last_good(plan: &Plan) -> bool {
        match RuleSummary::read_saved(plan) {
            // The last good configuration has only the node's own rules.
            Some(saved) => !saved.is_shared && saved.check_edit(plan).is_err(),
            None => !RuleSummary::of(plan).is_empty(),
        }
    }

    /// Compares the next plan with `rules`.
    pub(crate) fn remember(&self, rules: RuleSummary) {
        let mut latest = self.file.source().0.lock();
        let needs_save = *latest != rules && !(latest.is_empty() && rules.is_empty());
        *latest = rules;
        if needs_save {
            self.file.mark_changed();
        }
    }
}

impl Reloadable for Arc<EditChecks> {
    fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        if step != Prepare::Validate {
            return Ok(());
        }
        self.file.source().0.lock().check_local_edit(plan).map_err(BootError::UnsafeEdit)
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Release {
            self.remember(RuleSummary::of(plan));
        }
        done()
    }
}

impl Service for Arc<EditChecks> {
    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        if step == Drain::Closed {
            return Box::pin(self.file.flush());
        }
        done()
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.file.clone())
    }
}

impl StateSource for LatestRules {
    fn items(&self) -> &'static [Item] {
        &[LAST_RULES]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let mut saved = vec![self.0.lock().clone()];
        saved.retain(|rules| !rules.is_empty());
        json::save_or_remove(dir, &LAST_RULES, &saved)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn own_file_is_checked_unless_the_node_returns_to_it_from_a_revision() {
        let dir = tempfile::tempdir().unwrap();
        let load = |second_issuer: &str| {
            let text = format!(
                "
state_dir: state
cluster: {{ shared_config: true }}
rules:
  - listen: 8080
    protocol: http
    backends: ['10.0.0.1:80']
    auth: {{ jwt: [{{ issuer: 'https://a.test', audience: api }}{second_issuer}] }}
"
            );
            let text = tidegate_test_support::cluster::with_secret(&text);
            let loaded = tidegate_config::parse(&text, "lb.yaml", dir.path());
            loaded.unwrap_or_else(|errors| panic!("{errors}")).plan
        };
        let (running, edited) = (load(""), load(", { issuer: 'https://b.test', audience: api }"));
        let checks = Arc::new(EditChecks::open(&running));
        checks.reload(&running, Reload::Release).await;
        let result = checks.prepare(&edited, Prepare::Validate);
        assert!(matches!(result, Err(BootError::UnsafeEdit(_))));

        // A first revision with those users is on probation when the node crashes.
        let rules = serde_json::json!({
            "name": "rules.yaml", "variables": {}, "files": {}, "missing_dir": "/nowhere/missing",
            "texts": [["", "rules: [{ listen: 8080, protocol: http, backends: ['10.0.0.1:80'], auth: { jwt: \
                [{ issuer: 'https://a.test', audience: api, user_prefix: 'a#' }] } }]"]],
        });
        let rules = Arc::new(serde_json::from_value(rules).unwrap());
        checks.reload(&running.with_shared_rules(&rules).unwrap().0, Reload::Release).await;
        checks.file.flush().await;
        let restarted = Arc::new(EditChecks::open(&running));
        restarted.prepare(&running, Prepare::Validate).unwrap();

        // Leaving the shared configuration is an edit.
        let mut standalone = running.clone();
        standalone.node.cluster = None;
        assert!(restarted.prepare(&standalone, Prepare::Validate).is_err());
    }
}
