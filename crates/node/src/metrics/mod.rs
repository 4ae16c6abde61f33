//! Metrics of the node itself: its configuration, overrides, certificates and session tickets.

pub(crate) mod certificates;

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::guard::AuthFailures;
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::time;
use tidegate_base::common::version::version;
use tidegate_cluster::Cluster;
use tidegate_cluster::overrides::Overrides;
use tidegate_http::cache::Caches;
use tidegate_limits::PermitStore;
use tidegate_net::tls::TicketKeys;

use crate::change::reload::FileRefresher;
use crate::change::reload_status::ReloadStatus;
use crate::lifecycle::upgrade::{OldProcesses, ProcessGroup};
use crate::overrides::pools::PoolOverrides;
use crate::services::Services;
use crate::services::memory::MemoryMonitor;
use crate::services::readiness::Readiness;
use crate::state::NodeHandles;
use crate::storage::disk_writes::DiskWriteStats;

/// Collects the metrics from the services that count them.
pub(crate) struct NodeMetrics {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) memory: Arc<MemoryMonitor>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) last_good_writes: Arc<DiskWriteStats>,
    pub(crate) auth_failures: Arc<Mutex<AuthFailures>>,
    pub(crate) permits: Arc<PermitStore>,
    pub(crate) caches: Arc<Caches>,
    pub(crate) tickets: Arc<TicketKeys>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) files: Arc<FileRefresher>,
    pub(crate) services: Arc<Services>,
}

impl NodeMetrics {
    /// Reports the metrics of the node and of all modules that it runs.
    pub(crate) fn collect_metrics(&self, out: &mut dyn Sink) {
        let help = "Version of the binary. The value is always 1.";
        out.gauge("tidegate_build_info", help, &[("version", version())], 1.0);
        let uptime = (time::now() - self.node.phase.started).as_secs_f64();
        out.gauge("tidegate_uptime_seconds", "Time since the node started.", &[], uptime);
        out.flag(
            "tidegate_ready",
            "1 if /readyz returns 200.",
            &[],
            self.readiness.check_ready().is_ok(),
        );
        self.collect_config_metrics(out);
        self.collect_override_metrics(out);
        self.collect_tls_metrics(out);
        self.services.metrics(out);
        self.memory.collect(out);
        self.auth_failures.lock().collect(out);
        let help = "Processes that were replaced by an upgrade and are still draining.";
        out.gauge("tidegate_old_processes", help, &[], self.old_processes.count() as f64);
        self.processes.collect_traffic_metrics(out);
        match &self.node.cluster {
            Some(cluster) => {
                cluster.collect(out);
                self.permits.collect(out);
                if self
                    .node
                    .config
                    .boot_plan
                    .cluster
                    .as_ref()
                    .is_some_and(|plan| plan.cache_bind.is_some())
                {
                    crate::services::cache::collect_peer_metrics(&self.caches, out);
                }
            }
            None => Cluster::collect_standalone(out),
        }
    }

    fn collect_config_metrics(&self, out: &mut dyn Sink) {
        let reloads = &self.reload_status;
        let help = "1 if the last configuration read was valid, 0 while an older one stays in use.";
        out.flag("tidegate_config_ok", help, &[], reloads.status().ok);
        let help = "Unix time at which the running configuration was loaded.";
        out.gauge("tidegate_config_loaded_timestamp_seconds", help, &[], reloads.loaded_at());
        let help = "Configuration reloads by result: taken (applied) or refused (rejected).";
        let (applied, rejected) = reloads.counts();
        for (result, count) in [("taken", applied), ("refused", rejected)] {
            out.counter("tidegate_config_reloads_total", help, &[("result", result)], count);
        }
        let help = "Writes of state files and the last good configuration, by result: written or \
                    failed.";
        let mut files = vec![self.last_good_writes.counts()];
        files.extend(self.services.state_files().iter().map(|file| file.write_counts()));
        if let Some(cluster) = &self.node.cluster {
            files.push(cluster.metrics().state_writes);
            files.extend(cluster.usage_writes().map(|writes| (writes.written(), writes.errors())));
        }
        if let Some(store) = &self.node.standalone_store {
            files.push((store.status().written(), store.status().errors()));
        }
        let written: u64 = files.iter().map(|(written, _)| written).sum();
        let failed: u64 = files.iter().map(|(_, failed)| failed).sum();
        for (result, count) in [("written", written), ("failed", failed)] {
            out.counter("tidegate_state_writes_total", help, &[("result", result)], count);
        }
    }

    fn collect_override_metrics(&self, out: &mut dyn Sink) {
        let help = "Active overrides by kind: ban, drain, backend or split.";
        for (kind, count) in self.pool_overrides.override_counts() {
            out.gauge("tidegate_acts", help, &[("kind", kind)], count as f64);
        }
        let help = "Overrides rejected because this node's table was full.";
        let rejected = self.overrides.with_store(|store| store.rejected());
        out.counter("tidegate_acts_refused_total", help, &[], rejected);
    }

    fn collect_tls_metrics(&self, out: &mut dyn Sink) {
        let help = "1 if the watched files on disk, such as certificates and credentials, are in use, \
                    0 while an older version of any of them stays in use.";
        let is_current = self.files.error().is_none();
        out.flag("tidegate_certificates_ok", help, &[], is_current);
        self.node
            .config
            .plan()
            .expiring()
            .iter()
            .for_each(|item| certificates::collect_file(item, out));

        let tickets = self.tickets.current();
        let help = "Session ticket secrets that this node holds.";
        out.gauge("tidegate_ticket_secrets", help, &[], tickets.secrets.len() as f64);
        let help = "Time for which the current secret has been encrypting session tickets.";
        let age_ms =
            tickets.sealing.map_or(0, |_| time::unix_ms().saturating_sub(tickets.since_ms));
        out.gauge("tidegate_ticket_sealing_age_seconds", help, &[], age_ms as f64 / 1000.0);
        let help = "1 if session ticket secrets are shared over encrypted gossip.";
        out.flag("tidegate_tickets_shared", help, &[], tickets.shared);
    }
}
