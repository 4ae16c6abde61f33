//! Reports a disk that does not respond. A stalled write returns no error, so its writer cannot
//! report it.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_cluster::state::DiskActivity;

use super::changes::SCAN_INTERVAL;
use super::disk_queue::{DiskQueue, stall_error};
use super::state_file::create_dir;
use crate::services::{Hook, Service, Startup, UpgradeCheck, done};
use crate::state::{NodeHandles, Tasks, Ticks};

const LOG_TARGET: &str = "tidegate::node::state_file";

/// This exceeds the time for which callers wait, because a write includes encoding a large state.
const REPORT_DELAY: Duration = Duration::from_secs(10);

/// Watches all threads that use `state_dir` or the last good directory.
pub(crate) struct StallMonitor {
    activities: Vec<DiskActivity>,
    dir: Option<PathBuf>,
    probes: DiskQueue,
    ticks: Ticks,
}

impl StallMonitor {
    /// Watches `activities`, and the writers that `node` has itself.
    pub(crate) fn new(node: &NodeHandles, mut activities: Vec<DiskActivity>) -> Self {
        if let Some(cluster) = &node.cluster {
            activities.extend(cluster.state_writes().map(|writer| writer.activity().clone()));
            activities.extend(cluster.usage_writes().map(|writer| writer.activity().clone()));
        }
        if let Some(store) = &node.standalone_store {
            activities.push(store.status().activity().clone());
        }
        let probes = DiskQueue::default();
        activities.push(probes.activity());
        let dir = node.config.boot_plan.state_dir.clone();
        StallMonitor { activities, dir, probes, ticks: node.ticks }
    }

    fn is_stalled(&self) -> bool {
        let now = time::now();
        self.activities.iter().any(|activity| activity.is_busy_for(now, REPORT_DELAY))
    }

    /// Fails if the new process of an upgrade would block on the disk. Reloads would wait for that
    /// process, and not even SIGKILL would end it.
    async fn check_before_launch(&self) -> io::Result<()> {
        if self.is_stalled() {
            return Err(stall_error());
        }
        let Some(dir) = self.dir.clone() else { return Ok(()) };
        // The new process starts with the same call, and tolerates its errors.
        self.probes.run(move || drop(create_dir(&dir))).await
    }
}

impl Service for Arc<StallMonitor> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("disk stalls", log_stalls(Arc::downgrade(self), self.ticks));
        }
        done()
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(async move {
            if !matches!(step, UpgradeCheck::Launch) {
                return Ok(());
            }
            self.check_before_launch().await.map_err(|error| {
                format!("the new process could not start, because {error}; fix the disk, and retry")
            })
        })
    }

    fn metrics(&self, out: &mut dyn Sink) {
        let help = "1 while the disk of the state or the last good configuration does not respond.";
        out.flag("tidegate_disk_stalled", help, &[], self.is_stalled());
    }

    fn problems(&self) -> Vec<Problem> {
        let error = self.is_stalled().then(|| {
            "a restart would lose recent changes; check the disk of `state_dir` and `--last-good`"
                .to_owned()
        });
        Vec::from_iter(ProblemCode::DiskStalled.report(error))
    }
}

async fn log_stalls(monitor: Weak<StallMonitor>, ticks: Ticks) {
    let mut was_stalled = false;
    loop {
        ticks.sleep_until_multiple(SCAN_INTERVAL).await;
        let Some(is_stalled) = monitor.upgrade().map(|monitor| monitor.is_stalled()) else {
            return;
        };
        match (was_stalled, is_stalled) {
            (false, true) => tracing::error!(
                target: LOG_TARGET,
                "the disk does not respond; changes apply, but are not saved"
            ),
            (true, false) => tracing::info!(target: LOG_TARGET, "the disk responds again"),
            _ => {}
        }
        was_stalled = is_stalled;
    }
}
