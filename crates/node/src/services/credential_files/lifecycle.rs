//! Records the marks of each plan, and reports differing credential files.

use std::sync::Arc;

use tidegate_admin::humanize;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;
use tidegate_config::Plan;

use super::sync::CredentialSync;
use crate::replicated::Replicated as _;
use crate::services::{Hook, Reload, Reloadable, Service, done};

const LOG_TARGET: &str = "tidegate::node::reload";

impl Reloadable for Arc<CredentialSync> {
    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        match step {
            Reload::Switch => self.record_marks(plan),
            // The first plan is loaded before the node owns its state directory.
            Reload::Release if self.node.phase.is_serving() => {
                return Box::pin(self.replica.file.flush());
            }
            _ => {}
        }
        done()
    }
}

impl Service for Arc<CredentialSync> {
    fn metrics(&self, out: &mut dyn Sink) {
        if self.node.cluster.is_some() {
            // The scrape adds this sample to the number of members with another digest.
            let help = "Live members whose configuration differs from this node's.";
            out.gauge("tidegate_config_drift", help, &[], self.drifting_peers().len() as f64);
        }
    }

    fn problems(&self) -> Vec<Problem> {
        let drift = self.drift.lock();
        let cause = drift.drifting().next().map(|(_, path)| {
            let peers = drift.drifting().filter(|(_, other)| *other == path).map(|(name, _)| name);
            format!("{path} differs on {}", humanize::short_list(peers))
        });
        Vec::from_iter(ProblemCode::CredentialFilesDiffer.report(cause))
    }
}

impl CredentialSync {
    /// Remembers the marks in the keys files of `plan`, and logs the rows that stay revoked.
    fn record_marks(&self, plan: &Plan) {
        let files = plan.credential_files();
        let key_files = || files.iter().filter_map(|(_, file)| Some((file.path(), file.keys()?)));
        let marks = key_files().flat_map(|(_, keys)| keys.marks().as_slice());
        self.add(&Vec::from_iter(marks.copied()));
        for (path, keys) in key_files() {
            let users = keys.revoked_by(&self.revocations.current());
            if !users.is_empty() {
                let (file, users) = (path.display(), humanize::short_list(users));
                tracing::warn!(target: LOG_TARGET, %file, users, "ignoring revoked API keys");
            }
        }
    }
}
