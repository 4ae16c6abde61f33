//! ACME in the startup, reload, shutdown and upgrade of a node.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::metrics::Sink;
use tidegate_cluster::state::DiskActivity;
use tidegate_config::Plan;

use super::context::{AcmeService, Context};
use super::scheduler;
use super::startup::CertificateTopic;
use super::state::Acme;
use crate::barrier::StartupTopic;
use crate::lifecycle::boot_error::BootError;
use crate::metrics::certificates::collect_acme;
use crate::peers::exchange;
use crate::services::{
    Drain, Hook, LoadedState, Prepare, Reload, Reloadable, Service, Startup, UpgradeCheck, done,
};
use crate::state::Tasks;
use crate::storage::paths::path_differs;

/// Maximum wait for the records to reach the disk in an upgrade.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

impl Service for Arc<AcmeService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let context = Context::of(self);
        match (step, self.acme.deps.channel.clone()) {
            // This starts early, so that peers wait until this node has loaded its records.
            (Startup::Reachable, Some(channel)) => {
                let handler = move |request, _| std::future::ready(((), context.respond(request)));
                tasks.spawn("ACME peers", async move { channel.serve(handler).await });
            }
            (Startup::Serving, _) => {
                exchange::spawn(tasks, &self.node, self);
                tasks.spawn("ACME on demand", context.clone().admit_names());
                tasks.spawn("ACME takeovers", context.clone().take_over_names());
                tasks.spawn("ACME", context.maintain(self.node.phase.is_successor));
            }
            _ => {}
        }
        done()
    }

    fn startup_topic(&self) -> Option<Arc<dyn StartupTopic>> {
        Some(Arc::new(CertificateTopic::new(Context::of(self))))
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match step {
            Drain::Announced => {}
            Drain::Closed => self.acme.waiting.shut_down(),
            Drain::Idle { .. } => return Box::pin(Context::of(self).finish_txt_cleanups()),
        }
        done()
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(async move {
            match step {
                UpgradeCheck::Launch | UpgradeCheck::Handover => {
                    self.acme.save_for_successor().await
                }
                UpgradeCheck::Successor(next) => {
                    self.acme.check_successor(&self.node.config.boot_plan, &next.services)
                }
            }
        })
    }

    fn report_loaded(&self, state: &mut LoadedState) {
        state.state_dir.clone_from(&self.node.config.boot_plan.state_dir);
        state.missing_certificates = self.acme.names(false);
    }

    fn disk_activities(&self) -> Vec<DiskActivity> {
        vec![self.acme.disk.clone()]
    }

    fn metrics(&self, out: &mut dyn Sink) {
        collect_acme(&self.acme.statuses(), self.acme.counts(), out);
        self.acme.collect_on_demand(out);
    }
}

impl Reloadable for Arc<AcmeService> {
    fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        let lacks_keys = self.node.cluster.is_some() && self.acme.deps.channel.is_none();
        if step == Prepare::Validate && lacks_keys && plan.acme.may_order() {
            return Err(BootError::AcmeWithoutKeys);
        }
        Ok(())
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        match step {
            Reload::Load => return Box::pin(self.acme.configure(plan)),
            Reload::Switch => {}
            Reload::Release => self.acme.release_removed_names(&plan.acme),
        }
        done()
    }
}

impl Acme {
    /// Writes the records to `state_dir`, from where the new process reads them.
    async fn save_for_successor(self: &Arc<Self>) -> Result<(), String> {
        let saved = tokio::time::timeout(SAVE_TIMEOUT, self.save()).await;
        let saved = saved.unwrap_or_else(|_| Err("the disk is not responding".to_owned()));
        saved.map_err(|error| format!("the new process would lose automatic certificates: {error}"))
    }

    /// Rejects an upgrade that switches to another `state_dir`, if that directory lacks a
    /// certificate that this process has.
    fn check_successor(&self, boot_plan: &Plan, next: &LoadedState) -> Result<(), String> {
        if path_differs(boot_plan.state_dir.as_ref(), next.state_dir.as_ref()) {
            let issued = self.names(true);
            if let Some(name) = next.missing_certificates.iter().find(|n| issued.contains(n)) {
                return Err(format!(
                    "the certificate for {name} is not in the new `state_dir`; copy the directory first"
                ));
            }
        }
        Ok(())
    }
}

impl Context {
    /// Orders and renews certificates.
    async fn maintain(self, is_successor: bool) {
        if is_successor {
            self.acme.reread().await;
        }
        self.acme.load_leftovers().await;
        scheduler::run(self).await;
    }
}
