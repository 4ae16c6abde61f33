//! Rejects a configuration file that would rename existing users. The prefixes of their names are
//! saved, so that a restart or an upgrade with an edited file is checked like a reload.

mod prefixes;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_config::Plan;

use self::prefixes::check;
pub(crate) use self::prefixes::{RuleUsers, check_user_names, renaming_in_rollback, users_of};
use crate::lifecycle::boot_error::BootError;
use crate::services::{Drain, Hook, Prepare, Reload, Reloadable, Service, done};
use crate::storage::registry::{Item, USER_PREFIXES};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the prefixes of user names",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(2),
};

/// Remembers how the latest rules name their users.
pub(crate) struct UserNames {
    file: Arc<StateFile<CurrentUsers>>,
}

struct CurrentUsers(Mutex<Vec<RuleUsers>>);

impl UserNames {
    pub(crate) fn open(boot_plan: &Plan) -> Self {
        let dir = boot_plan.state_dir.clone();
        let saved = dir.as_ref().map(|dir| json::load(dir, &USER_PREFIXES)).unwrap_or_default();
        UserNames { file: StateFile::new(dir, POLICY, CurrentUsers(Mutex::new(saved))) }
    }

    /// Whether the first plan needs [`UserNames::assume_earlier`], as it does after a release that saved
    /// no prefixes.
    pub(crate) fn lack_record(plan: &Plan) -> bool {
        let is_saved = plan.state_dir.as_ref().is_some_and(|dir| USER_PREFIXES.path(dir).exists());
        !is_saved && !users_of(plan).is_empty()
    }

    /// Compares the first plan with the `earlier` users, unless prefixes were saved.
    pub(crate) fn assume_earlier(&self, earlier: &[RuleUsers]) {
        let mut current = self.file.source().0.lock();
        if current.is_empty() {
            *current = earlier.to_vec();
            // The first plan may have the same users, and would then cause no save.
            self.file.mark_changed();
        }
    }
}

impl Reloadable for Arc<UserNames> {
    fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        let current = self.file.source().0.lock();
        // The coordinator of an apply checks a revision, because every node must follow it. A node
        // returns from a revision to its own file only if its first revision is aborted, also by a crash.
        let follows_cluster = plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config);
        let is_return = follows_cluster && current.iter().any(|rule| rule.is_shared);
        let is_shared = plan.written.has_shared_rules() || is_return;
        if step != Prepare::Validate || is_shared || current.is_empty() {
            return Ok(());
        }
        check(&current, &users_of(plan)).map_err(BootError::RenamedUsers)
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Release {
            let (users, mut current) = (users_of(plan), self.file.source().0.lock());
            if *current != users {
                *current = users;
                self.file.mark_changed();
            }
        }
        done()
    }
}

impl Service for Arc<UserNames> {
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

impl StateSource for CurrentUsers {
    fn items(&self) -> &'static [Item] {
        &[USER_PREFIXES]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let users = self.0.lock().clone();
        json::save_or_remove(dir, &USER_PREFIXES, &users)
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
        let names = Arc::new(UserNames::open(&running));
        names.reload(&running, Reload::Release).await;
        let result = names.prepare(&edited, Prepare::Validate);
        assert!(matches!(result, Err(BootError::RenamedUsers(_))));

        // A first revision with those users is on probation when the node crashes.
        let rules = serde_json::json!({
            "name": "rules.yaml", "variables": {}, "files": {}, "missing_dir": "/nowhere/missing",
            "texts": [["", "rules: [{ listen: 8080, protocol: http, backends: ['10.0.0.1:80'], auth: { jwt: \
                [{ issuer: 'https://a.test', audience: api, user_prefix: 'a#' }] } }]"]],
        });
        let rules = Arc::new(serde_json::from_value(rules).unwrap());
        names.reload(&running.with_shared_rules(&rules).unwrap().0, Reload::Release).await;
        names.file.flush().await;
        let restarted = Arc::new(UserNames::open(&running));
        restarted.prepare(&running, Prepare::Validate).unwrap();

        // Leaving the shared configuration is an edit.
        let mut standalone = running.clone();
        standalone.node.cluster = None;
        assert!(restarted.prepare(&standalone, Prepare::Validate).is_err());
    }
}
