//! Floating IPs in the startup, reload, shutdown and upgrade of a node.

use std::sync::Arc;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;
use tidegate_cluster::floating_ips::Fitness;
use tidegate_config::Plan;

use super::context::SessionCloser;
use super::health::{FloatingIpMonitor, monitor_health};
use crate::lifecycle::boot_error::BootError;
use crate::services::{
    Drain, Hook, InheritedState, Prepare, Reload, Reloadable, Service, Startup, Upgrade, done,
};
use crate::state::Tasks;

impl Service for Arc<FloatingIpMonitor> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        self.floating_ips.context.session_closer.get_or_init(|| {
            let old_processes = Arc::downgrade(&self.old_processes);
            SessionCloser {
                workers: Box::new(self.workers.datagram_session_closer()),
                old_processes: Box::new(move |address| {
                    old_processes.upgrade().is_some_and(|old| old.close_datagram_sessions(address))
                }),
            }
        });
        match step {
            Startup::Accepting => {
                self.report_initial_pools();
                self.floating_ips.resume();
            }
            Startup::Complete => tasks.spawn("floating IPs", monitor_health(Arc::downgrade(self))),
            _ => {}
        }
        done()
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match step {
            Drain::Announced => Box::pin(self.floating_ips.hand_over()),
            Drain::Closed => done(),
            Drain::Idle { remaining_timeout } => Box::pin(async move {
                self.floating_ips.wait_for_delivery(remaining_timeout).await;
                self.floating_ips.release().await;
            }),
        }
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        match step {
            Upgrade::Requested => {}
            Upgrade::Announce => return Box::pin(self.floating_ips.announce_upgrade()),
            Upgrade::Suspend => self.floating_ips.suspend(),
            Upgrade::Import(state) => {
                self.floating_ips.restore(&state.floating_ips);
                if self.maintenance.is_enabled() {
                    self.floating_ips.update_inputs(|inputs| inputs.health = Fitness::Leaving);
                }
            }
            Upgrade::Resume => self.floating_ips.resume(),
            Upgrade::Stop => self.floating_ips.stop(),
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.floating_ips = self.floating_ips.save();
    }

    fn metrics(&self, out: &mut dyn Sink) {
        self.floating_ips.collect(out);
    }

    fn problems(&self) -> Vec<Problem> {
        let error = self.floating_ips.errors().into_iter().next();
        Vec::from_iter(ProblemCode::FloatingIpFailed.report(error))
    }
}

impl Reloadable for Arc<FloatingIpMonitor> {
    fn prepare(&self, plan: &Plan, step: Prepare) -> Result<(), BootError> {
        if step == Prepare::Reserve {
            self.floating_ips.start_threads(&plan.floating_ips).map_err(BootError::FloatingIps)?;
        }
        Ok(())
    }

    fn reload<'a>(&'a self, plan: &'a Plan, step: Reload) -> Hook<'a> {
        if step == Reload::Switch {
            self.floating_ips.configure(&plan.floating_ips);
        }
        done()
    }
}
