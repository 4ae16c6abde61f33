//! Shared configuration in the startup, shutdown and upgrade of a node.

use std::sync::Arc;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;
use tidegate_cluster::state::DiskActivity;
use tidegate_config::Plan;

use super::activation::Replicator;
use super::state::SharedConfig;
use super::{older_revisions, sync, voters};
use crate::lifecycle::upgrade::{CHANGE_IN_PROGRESS, Prepared};
use crate::peers::exchange;
use crate::services::{Drain, Hook, LoadedState, Service, Startup, Upgrade, UpgradeCheck, done};
use crate::state::{ActiveConfig, Tasks};

/// Runs the tasks of shared configuration. Without it, an upgrade is still checked for lost rules.
pub(crate) struct SharedConfigService {
    config: Arc<ActiveConfig>,
    shared_config: Option<Arc<SharedConfig>>,
    replicator: Option<Arc<Replicator>>,
}

impl SharedConfigService {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        shared_config: Option<Arc<SharedConfig>>,
        replicator: Option<Arc<Replicator>>,
    ) -> Self {
        SharedConfigService { config, shared_config, replicator }
    }
}

impl Service for Arc<SharedConfigService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if let Some(replicator) = &self.replicator
            && step == Startup::Serving
        {
            tasks.spawn("shared configuration", sync::run(Arc::downgrade(replicator)));
            exchange::spawn(tasks, &replicator.node, replicator);
            tasks.spawn("older revisions", older_revisions::run(Arc::downgrade(replicator)));
            tasks.spawn("voters", voters::run(Arc::downgrade(replicator)));
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match (&self.replicator, step) {
            (Some(replicator), Drain::Closed) => Box::pin(replicator.resign()),
            _ => done(),
        }
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(std::future::ready(match (&self.shared_config, step) {
            // Reloads are blocked, so the node cannot validate another change afterwards.
            (Some(shared), UpgradeCheck::Launch) if shared.has_pending_change() => {
                Err(CHANGE_IN_PROGRESS.to_owned())
            }
            // A stalled write could later replace the votes of the new process.
            (Some(shared), UpgradeCheck::Launch) => {
                shared.disk.check_responsive().map_err(|error| {
                    format!(
                        "cannot store the shared configuration: {error}; fix the disk, and retry"
                    )
                })
            }
            (_, UpgradeCheck::Successor(next)) => {
                check_successor(self.shared_config.as_deref(), &self.config.plan(), next)
            }
            _ => Ok(()),
        }))
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        match (&self.replicator, step) {
            // The new process reads the revision from disk.
            (Some(replicator), Upgrade::Requested) => Box::pin(replicator.repair()),
            _ => done(),
        }
    }

    fn report_loaded(&self, state: &mut LoadedState) {
        state.revision = self.shared_config.as_deref().map(running_revision);
    }

    fn disk_activities(&self) -> Vec<DiskActivity> {
        self.shared_config.iter().flat_map(|shared| shared.disk.activities()).collect()
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.shared_config.iter().for_each(|shared| shared.collect(out));
    }

    fn problems(&self) -> Vec<Problem> {
        let error = self.shared_config.as_deref().and_then(SharedConfig::error);
        Vec::from_iter(ProblemCode::SharedConfigRejected.report(error))
    }
}

fn running_revision(shared: &SharedConfig) -> u64 {
    shared.status().revision.unwrap_or(0)
}

/// Checks that the new process loses no rules.
fn check_successor(
    shared: Option<&SharedConfig>,
    plan: &Plan,
    prepared: &Prepared,
) -> Result<(), String> {
    let revisions = (shared.map(running_revision), prepared.services.revision);
    if let (Some(running), Some(next)) = revisions
        && next < running
    {
        return Err(format!(
            "the new process would replace shared revision {running} with older rules, because \
             that revision is not in `state_dir`; check `tidegate status`, and retry when it \
             has been committed and stored"
        ));
    }
    if let Some((revision, error)) = shared.and_then(SharedConfig::unstored_revision) {
        return Err(format!(
            "the new process would not know that its rules are outdated, because {revision} is \
             not stored: {error}"
        ));
    }
    if let (Some(running @ 1..), None) = revisions {
        return Err(format!(
            "the new process would replace shared revision {running} with the rules in its \
             file; restore `cluster.shared_config`, or restart the node to stop using it"
        ));
    }
    // A new process fetches a shared configuration only after it has taken over.
    if prepared.listeners.is_empty() && prepared.udp_listeners.is_empty() && !plan.rules.is_empty()
    {
        return Err("the new process would have no rules; keep the rules in the file until the \
                    node has received the shared configuration"
            .to_owned());
    }
    Ok(())
}
