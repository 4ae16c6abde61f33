//! Service discovery in the startup, reload, upgrade and shutdown of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::drains::end_obsolete_drains;
use super::watches::Watches;
use crate::base::metrics::Sink;
use crate::config::Plan;
use crate::node::boot_error::BootError;
use crate::node::instance::Node;
use crate::node::problems::ProblemCause;
use crate::node::services::{
    Drain, Hook, InheritedState, LoadedState, Prepare, Reload, Service, Startup, Upgrade,
    UpgradeCheck, done,
};
use crate::node::state_file;

const FILE_NAME: &str = "discovery.json";
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Unchanged lists are also saved, which updates their age and retries a failed write.
const MAX_SAVE_INTERVAL: Duration = Duration::from_secs(60);
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

impl Service for Arc<Watches> {
    fn start<'a>(&'a self, node: &'a Arc<Node>, step: Startup) -> Hook<'a> {
        match (step, &node.boot_plan.acme.state_dir) {
            // The previous process has newer lists than the file.
            (Startup::Created, _) if node.is_successor => {
                self.deps.awaits_handover.store(true, Relaxed);
            }
            (Startup::Created, Some(dir)) => {
                self.import(&state_file::load(dir, FILE_NAME));
            }
            (Startup::Serving, Some(dir)) => {
                node.spawn("discovery store", save_changes(Arc::clone(self), dir.clone()));
            }
            (Startup::Complete, _) => {
                let changed = Arc::new(Notify::new());
                let task = end_obsolete_drains(Arc::downgrade(node), Arc::clone(&changed));
                node.overrides.on_change(move || changed.notify_one());
                node.spawn("discovery drains", task);
            }
            _ => {}
        }
        done()
    }

    fn prepare(&self, node: &Node, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        if step == Prepare::Reserve {
            self.stage(plan);
            // Reloads and upgrades must not take a serving node out of service. With shared
            // configuration, the first rules can arrive after startup.
            let is_first = !node.is_successor && node.snapshot.current().rules.is_empty();
            if is_first && node.check_ready().is_err() {
                self.await_first_lists();
            }
        }
        Ok(())
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Switch {
            self.configure(plan);
        }
        done()
    }

    fn drain<'a>(&'a self, node: &'a Arc<Node>, step: Drain) -> Hook<'a> {
        Box::pin(async move {
            if let (Drain::Closed, Some(dir)) = (step, &node.boot_plan.acme.state_dir) {
                let _ = timeout(FINAL_SAVE_TIMEOUT, save(Arc::clone(self), dir.clone())).await;
            }
        })
    }

    fn report_loaded(&self, node: &Node, state: &mut LoadedState) {
        state.empty_services = node.empty_services();
    }

    fn check_upgrade<'a>(
        &'a self,
        node: &'a Node,
        step: UpgradeCheck<'a>,
    ) -> Hook<'a, Result<(), String>> {
        Box::pin(async move {
            let UpgradeCheck::Successor(prepared) = step else { return Ok(()) };
            let empty = prepared.services.empty_services.as_ref();
            empty.map_or(Ok(()), |empty| node.check_empty_services(empty))
        })
    }

    fn upgrade<'a>(&'a self, _node: &'a Node, step: Upgrade<'a>) -> Hook<'a> {
        match step {
            Upgrade::Import(state) => self.import(&state.discovery),
            Upgrade::Stop => self.is_replaced.store(true, Relaxed),
            _ => {}
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.discovery = self.saved_lists();
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.collect(out);
    }

    fn problems(&self, node: &Node) -> Vec<ProblemCause> {
        self.problem_causes(&node.snapshot.current())
    }
}

async fn save_changes(watches: Arc<Watches>, dir: PathBuf) {
    watches.deps.list_changed.notified().await;
    loop {
        save(Arc::clone(&watches), dir.clone()).await;
        sleep(MIN_SAVE_INTERVAL).await;
        let _ = timeout(MAX_SAVE_INTERVAL, watches.deps.list_changed.notified()).await;
    }
}

async fn save(watches: Arc<Watches>, dir: PathBuf) {
    if watches.feeds().is_empty() && watches.writes.last_error().is_none() {
        return;
    }
    let write = move || {
        let _guard = watches.write_lock.lock();
        if !watches.is_replaced.load(Relaxed) {
            let result = state_file::save(&dir, FILE_NAME, &watches.saved_lists());
            if let (true, Err(error)) = (watches.writes.record(&result), result) {
                tracing::warn!(%error, "cannot save discovered backends");
            }
        }
    };
    let _ = spawn_blocking(write).await;
}
