//! The list of this node's problems that `status`, `doctor`, `top` and the dashboard show.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::api_types::ProblemKind::{
    Certificates, Config, Disk, Gossip, Keys, LimitTable, Other,
};
use tidegate_admin::api_types::StatusProblem;
use tidegate_admin::overview::summary::DNS_FAILURE;
use tidegate_base::common::time;
use tidegate_cluster::Cluster;

use crate::admin::limited_clients::full_limit_tables;
use crate::admin::overload::overloads;
use crate::admin::problems::ProblemTimes;
use crate::change::dns_failures::dns_failure;
use crate::change::reload::FileRefresher;
use crate::change::reload_status::ReloadStatus;
use crate::change::warnings::unsafe_settings;
use crate::services::Services;
use crate::services::attendance::Attendance;
use crate::services::gossip_keys::GossipKeys;
use crate::state::NodeHandles;
use crate::storage::default_dir;
use crate::storage::disk_writes::DiskWriteStats;

const DRILL_EFFECT: &str = "it holds no floating IP, renews no certificate and sends no webhook; \
                            remove `drill` before it serves real clients";

/// Polls every source of problems.
pub(crate) struct ProblemList {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) last_good_writes: Arc<DiskWriteStats>,
    pub(crate) problem_times: Arc<Mutex<ProblemTimes>>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) gossip_keys: Arc<GossipKeys>,
    pub(crate) files: Arc<FileRefresher>,
    pub(crate) services: Arc<Services>,
}

impl ProblemList {
    /// Returns the current problems other than ACME's, and records the start time of each new one.
    pub(crate) fn current_problems(&self) -> Vec<StatusProblem> {
        let config = self.reload_status.status().error;
        let certificates = self.files.error();
        let keys = self.gossip_keys.error();
        let (tables, last_good) =
            (full_limit_tables(&self.node.config.snapshot()), self.last_good_writes.last_error());
        let cluster =
            |error: fn(&Cluster) -> Option<String>| self.node.cluster.as_deref().and_then(error);
        let (join, isolation) = (cluster(Cluster::join_error), cluster(Cluster::isolation_reason));
        let isolation = if self.attendance.is_absence_planned() { None } else { isolation };
        let (id, state) =
            (cluster(Cluster::duplicate_id_error), cluster(Cluster::state_write_error));
        let usage = cluster(|cluster| cluster.usage_writes()?.last_error());
        let drill = self.node.config.plan().drill.then(|| DRILL_EFFECT.to_owned());
        let mut causes = vec![
            (Config, "the configuration file was rejected", config, "TidegateConfigRefused"),
            (
                Certificates,
                "a referenced file was rejected",
                certificates,
                "TidegateCertificatesRefused",
            ),
            (Gossip, "cannot join the cluster", join, "TidegateNodeAlone"),
            (Gossip, "receives no messages from its peers", isolation, "TidegateNodeAlone"),
            (Gossip, "another process uses the same node ID", id, "TidegateClonedNode"),
            (
                LimitTable,
                "a rate limit has more keys than `max_keys`",
                tables,
                "TidegateLimitTableFull",
            ),
            (Keys, "the key file was rejected", keys, "TidegateGossipDropped"),
            (Disk, "cannot write the cluster state", state, "TidegateStateNotWritten"),
            (Other, DNS_FAILURE, dns_failure(&self.node.config.snapshot()), "TidegateBackendDown"),
            (Other, "cannot save rate limit usage", usage, "TidegateStateNotWritten"),
            (Disk, "cannot save the last good configuration", last_good, "TidegateStateNotWritten"),
            (Other, "this node runs a drill", drill, "Drill"),
        ];
        let writer = self.files.writes.problem(time::now());
        causes.push((Other, "a changed file is not loaded yet", writer, "Unfinished files"));
        causes.push(unsafe_settings::problem(&self.node.config));
        causes.push(default_dir::problem(&self.node.config.boot_plan));
        causes.extend(self.services.problems());
        causes.extend(self.services.state_files().iter().map(|file| file.problem()));
        causes.sort_by_key(|(kind, ..)| *kind);
        let overloads = overloads(&self.node.config.snapshot(), time::now());
        let (mut times, now) = (self.problem_times.lock(), time::unix_ms() / 1000);
        let mut problems = times.update(causes, now as f64);
        problems.extend(times.update_overloads(overloads, now));
        problems
    }
}
