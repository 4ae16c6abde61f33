//! The interface of a node-level feature. Each enum lists its steps in the order in which they run.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tidegate_admin::problems::Problem;
use tidegate_base::common::metrics::Sink;
use tidegate_cluster::state::DiskActivity;
use tidegate_config::Plan;

use super::{InheritedState, LoadedState};
use crate::barrier::StartupTopic;
use crate::lifecycle::boot_error::BootError;
use crate::lifecycle::upgrade::Prepared;
use crate::state::Tasks;
use crate::storage::state_file::StateFile;

/// The node waits for a hook before it calls the next service.
pub(crate) type Hook<'a, T = ()> = BoxFuture<'a, T>;

/// The result of a hook that has nothing to wait for.
pub(crate) fn done() -> Hook<'static> {
    Box::pin(async {})
}

/// A feature that owns its state, and follows the lifecycle of the node.
pub(crate) trait Service: Send + Sync {
    fn start<'a>(&'a self, _tasks: &'a Tasks, _step: Startup) -> Hook<'a> {
        done()
    }

    /// The state that the node fetches from its peers before [`Startup::Opening`].
    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        None
    }

    fn drain<'a>(&'a self, _step: Drain) -> Hook<'a> {
        done()
    }

    /// Can cancel an upgrade, in the running process.
    fn check_upgrade<'a>(&'a self, _step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    fn upgrade<'a>(&'a self, _step: Upgrade<'a>) -> Hook<'a> {
        done()
    }

    /// Describes the new process for [`UpgradeCheck::Successor`].
    fn report_loaded(&self, _state: &mut LoadedState) {}

    /// Saves the state of the suspended process for [`Upgrade::Import`].
    fn export(&self, _state: &mut InheritedState) {}

    /// The service's file in `state_dir`. The node saves it from [`Startup::Complete`] on, suspends
    /// it during an upgrade, and reports its failed writes.
    fn state_file(&self) -> Option<Arc<StateFile>> {
        None
    }

    /// The service's disk access other than its [`Service::state_file`]. The node reports stalls.
    fn disk_activities(&self) -> Vec<DiskActivity> {
        Vec::new()
    }

    fn metrics(&self, _out: &mut dyn Sink) {}

    /// The current problems. The node polls them, and records when each one started.
    fn problems(&self) -> Vec<Problem> {
        Vec::new()
    }
}

/// A service whose settings are part of the plan.
pub(crate) trait Reloadable: Send + Sync {
    /// Can reject a plan, including the first one. It must not affect the running plan.
    fn prepare(&self, _plan: &Plan, _step: Prepare) -> Result<(), BootError> {
        Ok(())
    }

    /// Applies a plan that all services have accepted.
    fn reload<'a>(&'a self, _plan: &'a Plan, _step: Reload) -> Hook<'a> {
        done()
    }
}

/// The services of a node. Every step runs them in this order.
pub(crate) struct Services(pub(crate) Vec<Box<dyn Service>>);

/// The services that follow the plan. Every step runs them in this order.
pub(crate) struct Reloadables(pub(crate) Vec<Box<dyn Reloadable>>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Startup {
    /// The node exists, and has no rules yet.
    Created,
    /// Peers can connect to the TLS channels.
    Reachable,
    /// The first plan is loaded, and the barrier fetches the startup topics next. A standalone node
    /// and the new process of an upgrade skip this step.
    Joining,
    /// The node has the state of its predecessor or its peers, and opens the listeners next.
    Opening,
    /// The listeners of the rules are open.
    Accepting,
    /// The node can report that it is ready.
    Serving,
    /// The admin API is served, also by the new process of an upgrade.
    Complete,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prepare {
    /// No new listener is bound yet. This step changes nothing, because a dry run also takes it.
    Validate,
    /// The listeners are bound. Acquire the resources that [`Reload`] needs.
    Reserve,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reload {
    /// The previous plan is still running.
    Load,
    /// The plan is current, and its snapshot is published next. This step must not wait.
    Switch,
    /// The previous rules receive no more connections.
    Release,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drain {
    /// The node is not ready. This step runs during `drain_delay`.
    Announced,
    /// The listeners are closed. This step runs while the open connections finish.
    Closed,
    /// No connection is left, and the node leaves the cluster next.
    Idle { remaining_timeout: Duration },
}

#[derive(Clone, Copy)]
pub(crate) enum UpgradeCheck<'a> {
    /// Reloads are blocked, and the new process starts next.
    Launch,
    /// The new process is ready, and admin commands are blocked.
    Successor(&'a Prepared),
    /// All other checks have passed.
    Handover,
}

#[derive(Clone, Copy)]
pub(crate) enum Upgrade<'a> {
    /// Reloads are not blocked yet.
    Requested,
    /// The checks follow.
    Announce,
    /// The checks have passed. Stop changing the state.
    Suspend,
    /// Runs in the new process, before it resumes gossip.
    Import(&'a InheritedState),
    /// This process runs the node: it has taken over, or its upgrade has failed.
    Resume,
    /// The new process has replaced this one.
    Stop,
}

impl Services {
    pub(crate) async fn start(&self, tasks: &Tasks, step: Startup) {
        for service in &self.0 {
            service.start(tasks, step).await;
        }
        if step == Startup::Complete {
            for file in self.state_files() {
                tasks.spawn("state file", file.keep_saved());
            }
        }
    }

    pub(crate) async fn drain(&self, step: Drain) {
        for service in &self.0 {
            service.drain(step).await;
        }
    }

    pub(crate) async fn check_upgrade(&self, step: UpgradeCheck<'_>) -> Result<(), String> {
        for service in &self.0 {
            service.check_upgrade(step).await?;
        }
        Ok(())
    }

    pub(crate) async fn upgrade(&self, step: Upgrade<'_>) {
        // The files come first, so that no service is suspended while the node waits for the disk.
        let files = self.state_files();
        match step {
            Upgrade::Suspend => {
                let suspensions: Vec<_> = files.iter().map(|file| file.suspend()).collect();
                join_all(suspensions).await;
            }
            Upgrade::Resume => files.iter().for_each(|file| file.resume()),
            _ => {}
        }
        for service in &self.0 {
            service.upgrade(step).await;
        }
    }

    pub(crate) fn startup_topics(&self) -> Vec<Arc<dyn StartupTopic>> {
        self.0.iter().filter_map(|service| service.startup_topic()).collect()
    }

    pub(crate) fn state_files(&self) -> Vec<Arc<StateFile>> {
        self.0.iter().filter_map(|service| service.state_file()).collect()
    }

    pub(crate) fn disk_activities(&self) -> Vec<DiskActivity> {
        let files = self.state_files().into_iter().map(|file| file.disk_activity());
        files.chain(self.0.iter().flat_map(|service| service.disk_activities())).collect()
    }

    pub(crate) fn loaded_state(&self) -> LoadedState {
        let mut state = LoadedState::default();
        self.0.iter().for_each(|service| service.report_loaded(&mut state));
        state
    }

    pub(crate) fn export(&self) -> InheritedState {
        let mut state = InheritedState::default();
        self.0.iter().for_each(|service| service.export(&mut state));
        state
    }

    pub(crate) fn metrics(&self, out: &mut dyn Sink) {
        self.0.iter().for_each(|service| service.metrics(out));
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.0.iter().flat_map(|service| service.problems()).collect()
    }
}

impl Reloadables {
    pub(crate) fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        self.0.iter().try_for_each(|service| service.prepare(plan, step))
    }

    pub(crate) async fn reload(&self, plan: &Plan, step: Reload) {
        for service in &self.0 {
            service.reload(plan, step).await;
        }
    }
}
