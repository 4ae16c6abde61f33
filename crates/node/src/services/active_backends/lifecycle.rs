//! Restores the choices at startup, and runs the rounds.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tidegate_config::Plan;
use tokio::time::timeout;

use super::{ActiveBackends, multiple_primaries, store};
use crate::barrier::StartupTopic;
use crate::services::{Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::Tasks;

/// How often the results of the health checks are read.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);

impl Service for Arc<ActiveBackends> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        match step {
            Startup::Created => {
                // The new process of an upgrade receives the choices from the running process.
                if !self.deps.node.phase.is_successor {
                    store::import_file(&self.deps.node.config.boot_plan, &self.deps.overrides);
                }
                self.examine_saved_choices();
            }
            // By now, a renamed pool and the new process of an upgrade have inherited their choices.
            Startup::Opening => self.suspend_unconfirmed_pools(),
            Startup::Complete => {
                tasks.spawn("active backends", run(Arc::downgrade(self)));
                if let Some(path) = store::existing_file(&self.deps.node.config.boot_plan) {
                    let deletion = store::delete_file_when_saved(Arc::downgrade(self), path);
                    tasks.spawn("active backends file", deletion);
                }
            }
            _ => {}
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(Arc::new(self.clone()))
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        if let Upgrade::Import(state) = step {
            self.inherit_wait(state.has_unconfirmed_choices);
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.has_unconfirmed_choices = self.awaits_confirmation.load(Relaxed);
    }

    fn problems(&self) -> Vec<Problem> {
        let now = time::now();
        let error = self.blocked.lock().describe(now);
        let current = multiple_primaries::find(&self.deps.node.config.snapshot(), now);
        let mut primaries = self.multiple_primaries.lock();
        primaries.update(current);
        let problems = [
            ProblemCode::FailoverBlocked.report(error),
            ProblemCode::ActiveBackendUnconfirmed.report(self.describe_unconfirmed_pools()),
            ProblemCode::MultiplePrimaries.report(primaries.describe(now)),
        ];
        problems.into_iter().flatten().collect()
    }
}

impl StartupTopic for Arc<ActiveBackends> {
    fn name(&self) -> &'static str {
        "active_backends"
    }

    fn is_needed(&self, _plan: &Plan) -> bool {
        self.deps.node.config.snapshot().active_standby_pools().next().is_some()
    }

    fn fetch<'a>(&'a self, peer: &'a MemberView) -> Hook<'a, bool> {
        Box::pin(async move {
            let has_responded = Arc::clone(self).query(peer.name.clone()).await;
            // On a running node, the next round adopts the choices.
            if !self.deps.node.phase.is_serving() {
                adopt_at_startup(self);
            }
            has_responded
        })
    }
}

/// Adopts the peers' choices before the node accepts its first client.
fn adopt_at_startup(service: &ActiveBackends) {
    let now = time::now();
    let reports = service.reports.lock();
    let reports = reports.current(now);
    service.adopt_choices(now, &reports);
    if service.is_confirmed_by(&reports) {
        service.update_confirmation(true);
    } else if !reports.is_empty() && service.lacks_history.load(Relaxed) {
        // The adopted choices are the ones that the peers hold back.
        service.awaits_confirmation.store(true, Relaxed);
    }
}

/// Runs until the node is dropped, and sleeps while no pool uses `active_standby`.
async fn run(service: Weak<ActiveBackends>) {
    while let Some(service) = service.upgrade() {
        let changed = Arc::clone(&service.deps.pool_overrides.choice_inputs_changed);
        // An old process only follows the choices. It keeps polling, because its upgrade can fail.
        let keeps_polling = service.deps.node.phase.is_superseded() || service.run_round();
        drop(service);
        if keeps_polling {
            let _ = timeout(ROUND_INTERVAL, changed.notified()).await;
        } else {
            changed.notified().await;
        }
    }
}
