//! The state of this node: its configuration, certificates, tickets and gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::api::certificates::acme_status;
use tidegate_admin::api_types;
use tidegate_admin::overview::history::TrafficHistory;
use tidegate_base::common::time;
use tidegate_cluster::overrides::OverrideValue;
use tidegate_cluster::{Cluster, MemberState};
use tidegate_net::tls::{Expiring, TicketKeys};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::{BackendState, PoolMemo, PoolStatus};

use super::certificates::CertificateViews;
use super::members::{MemberList, broken_links};
use super::problems::ProblemList;
use crate::admin::limited_clients::full_limit_tables;
use crate::admin::listed_pools::listed_groups;
use crate::admin::overload::rules_shedding_low_priority;
use crate::admin::problems::ProblemTimes;
use crate::admission::StateOwner;
use crate::change::reload::FileRefresher;
use crate::change::reload_status::ReloadStatus;
use crate::change::summary::keys_requiring_restart;
use crate::lifecycle::upgrade::{OldProcesses, ProcessGroup};
use crate::overrides::backend_overrides::OverrideEntry;
use crate::overrides::bans::BanEnforcer;
use crate::overrides::pools::PoolOverrides;
use crate::services::acme::Acme;
use crate::services::attendance::Attendance;
use crate::services::credential_files::CredentialSync;
use crate::services::floating_ips::FloatingIpService;
use crate::services::gossip_keys::GossipKeys;
use crate::services::kernel_forwarding::diagnosis;
use crate::services::maintenance::Maintenance;
use crate::services::readiness::Readiness;
use crate::shared_config::SharedConfig;
use crate::state::NodeHandles;
use crate::storage::disk_writes::DiskWriteStats;

/// The warning for unauthenticated gossip.
const UNAUTHENTICATED_WARNING: &str = "anyone who reaches the gossip port can join";
/// The warning for unauthenticated gossip on a loopback address.
const LOOPBACK_WARNING: &str = "only processes on this host can join; before adding other hosts";
const KEYS_HINT: &str = "encrypt gossip: run `tidegate keys generate --file cluster.keys`, copy the \
     file to every node and set `cluster.keys_file`. To keep the running cluster together, generate \
     the file with `--keep-usage`, and set `cluster.accept_plaintext_until` to the end of the rollout";

/// Collects the status from the services that own its parts.
pub(crate) struct StatusView {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) certificates: Arc<CertificateViews>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) reload_status: Arc<ReloadStatus>,
    pub(crate) last_good_writes: Arc<DiskWriteStats>,
    pub(crate) problem_times: Arc<Mutex<ProblemTimes>>,
    pub(crate) traffic: Arc<Mutex<TrafficHistory>>,
    pub(crate) tickets: Arc<TicketKeys>,
    pub(crate) state_owner: Option<Arc<StateOwner>>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) credential_files: Arc<CredentialSync>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) acme: Arc<Acme>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) gossip_keys: Arc<GossipKeys>,
    pub(crate) files: Arc<FileRefresher>,
    pub(crate) members: Arc<MemberList>,
    pub(crate) problems: Arc<ProblemList>,
}

/// The number of a pool's backends in each state.
#[derive(Clone, Default)]
struct StateCounts {
    by_state: BTreeMap<&'static str, usize>,
    panic: bool,
}

impl From<PoolStatus> for StateCounts {
    fn from(pool: PoolStatus) -> Self {
        let mut by_state = BTreeMap::new();
        for backend in pool.backends {
            let state = match backend.state {
                _ if backend.weight == 0 => "with weight 0",
                _ if backend.is_standby => "standby",
                BackendState::Draining => "drained",
                other => other.label(),
            };
            *by_state.entry(state).or_insert(0) += 1;
        }
        StateCounts { by_state, panic: pool.panic }
    }
}

impl StatusView {
    /// Builds the response to `GET /api/v1/status`.
    pub(crate) fn node_status(&self) -> api_types::Status {
        let ready = self.readiness.check_ready();
        let members = self.members.member_list();
        let mut acme = acme_status(&self.certificates.acme_names());
        if let Some(acme) = &mut acme {
            acme.on_demand = self.acme.on_demand_status();
        }
        let mut problems = self.problems.current_problems();
        problems
            .extend(self.problem_times.lock().update_acme(acme.as_ref(), time::unix_ms() / 1000));
        problems.sort_by_key(|problem| problem.kind);
        let mut differs_from = self.credential_files.drifting_peers();
        differs_from.extend(members.drifting_peers().map(|peer| peer.name.clone()));
        differs_from.sort_by(|a, b| tidegate_admin::humanize::natural_order(a, b));
        differs_from.dedup();
        let (active_backends, active_unavailable) = self.active_backends();
        api_types::Status {
            node: self.node.name.to_string(),
            version: tidegate_base::common::version::version().to_owned(),
            uptime_s: (time::now() - self.node.phase.started).as_secs_f64(),
            ready: ready.is_ok(),
            not_ready: ready.err().unwrap_or_default(),
            maintenance: self.maintenance.is_enabled(),
            active_backends,
            active_unavailable,
            config: api_types::ConfigStatus {
                not_kept: self.last_good_writes.last_error(),
                waits_for_restart: keys_requiring_restart(
                    &self.node.config.boot_plan,
                    &self.node.config.plan(),
                ),
                differs_from,
                ..self.reload_status.status()
            },
            shared_config: self.shared_config.as_deref().map(|shared| shared.status()),
            certificates_fault: self.files.error(),
            problems,
            certificates: self.certificate_statuses(),
            acme,
            connections: self.processes.open_connections(),
            bans: self.bans.ban_count(),
            overlay: self
                .pool_overrides
                .backend_overrides()
                .into_iter()
                .map(api_backend_override)
                .chain(self.pool_overrides.split_overrides())
                .collect(),
            workers: self.node.config.boot_plan.workers,
            pid: std::process::id(),
            tickets: self.ticket_status(),
            unserved: self.unserved_rules(),
            failing: self.failing_rules(),
            shedding_low_priority: rules_shedding_low_priority(
                &self.node.config.snapshot(),
                time::now(),
            ),
            full_limit_tables: full_limit_tables(&self.node.config.snapshot()),
            floating_ip_problems: self.floating_ips.errors(),
            udp_ports: self.listen_ports(|rule| rule.udp.is_some()),
            http3_ports: self.listen_ports(RuleSpec::has_http3),
            kernel_ip_versions: self.kernel_ip_versions(),
            old_processes: self.old_processes.status(),
            gossip: self.node.cluster.as_deref().map(|cluster| self.gossip_status(cluster)),
        }
    }

    /// The active backend of each `active_standby` pool, and the pools in which it is not up.
    fn active_backends(&self) -> (BTreeMap<String, String>, Vec<String>) {
        let (mut addresses, mut unavailable) = (BTreeMap::new(), BTreeSet::new());
        for pool in self.node.config.snapshot().active_standby_pools() {
            let Some(address) = pool.active_address() else { continue };
            let name = pool.plan().rule.to_string();
            // Every other backend is a standby, so only the active one can be usable.
            if !pool.snapshot().backends.iter().any(|backend| backend.is_usable()) {
                unavailable.insert(name.clone());
            }
            addresses.insert(name, address.to_string());
        }
        (addresses, unavailable.into_iter().collect())
    }

    fn listen_ports(&self, is_selected: fn(&RuleSpec) -> bool) -> Vec<u16> {
        let snapshot = self.node.config.snapshot();
        let rules = snapshot.rules.iter().filter(|rule| is_selected(&rule.plan));
        let mut ports: Vec<_> =
            rules.flat_map(|rule| &rule.plan.listen).map(|address| address.port()).collect();
        ports.sort_unstable();
        ports.dedup();
        ports
    }

    fn kernel_ip_versions(&self) -> Vec<u8> {
        let families = diagnosis::families(&self.node.config.plan());
        families.ipv4.then_some(4).into_iter().chain(families.ipv6.then_some(6)).collect()
    }

    /// Rules and routes with a high error rate, in name order.
    fn failing_rules(&self) -> Vec<api_types::FailingRule> {
        let mut failing = Vec::new();
        for (key, rates) in self.traffic.lock().current_rates() {
            if key.can_fail()
                && let Some(ratio) = rates.failing_ratio()
            {
                failing.push(api_types::FailingRule { rule: key.rule, route: key.route, ratio });
            }
        }
        failing.sort_by(|left, right| (&left.rule, &left.route).cmp(&(&right.rule, &right.route)));
        // If the default route has all of the traffic, it only repeats its rule.
        failing.dedup_by(|route, rule| {
            route.route.as_deref() == Some("")
                && route.rule == rule.rule
                && route.ratio == rule.ratio
        });
        failing
    }

    /// Rules and routes that need a backend and have none available.
    fn unserved_rules(&self) -> Vec<api_types::UnservedRule> {
        let snapshot = self.node.config.snapshot();
        let mut usable = PoolMemo::default();
        let mut states = PoolMemo::default();
        let removed = self.pool_overrides.removed_backends();
        let mut unserved = Vec::new();
        for (rule, group) in listed_groups(&snapshot) {
            if group.has_usable_backend(&mut usable, |_, backend| backend.is_usable()) {
                continue;
            }
            let pools = group.pools.iter().filter(|(weight, _)| *weight > 0);
            let pools: Vec<_> =
                pools.map(|(_, pool)| states.get(pool, StateCounts::from)).collect();
            let is_empty = pools.iter().all(|pool| pool.by_state.is_empty());
            let has_removals =
                group.pools.iter().any(|(_, pool)| removed.contains_key(&pool.plan().rule));
            let why = if is_empty && has_removals {
                "all removed with `tidegate backend remove`: clients are rejected".to_owned()
            } else if is_empty && rule.http.is_some() {
                // An HTTP rule does not need backends of its own.
                continue;
            } else {
                describe_outage(&pools)
            };
            unserved.push(api_types::UnservedRule { rule: group.name.to_string(), why });
        }
        unserved
    }

    fn certificate_statuses(&self) -> Vec<api_types::CertificateStatus> {
        let to_api = |expiring: Expiring| api_types::CertificateStatus {
            kind: expiring.kind.label().to_owned(),
            expires: time::rfc3339(expiring.until_ms),
            expires_s: expiring.until_ms as f64 / 1000.0,
            trouble: expiring.trouble(time::unix_ms()),
            file: expiring.file.display().to_string(),
            name: expiring.name,
            serial: expiring.serial,
        };
        self.node.config.plan().expiring().into_iter().map(to_api).collect()
    }

    /// The state of the TLS session ticket secrets. `sealing_s` is the number of seconds for which the
    /// current secret has been encrypting tickets.
    fn ticket_status(&self) -> api_types::TicketStatus {
        let ticket_set = self.tickets.current();
        let age_seconds = |_| time::unix_ms().saturating_sub(ticket_set.since_ms) as f64 / 1000.0;
        api_types::TicketStatus {
            secrets: ticket_set.secrets.len(),
            sealing_s: ticket_set.sealing.map(age_seconds),
            shared: ticket_set.shared,
        }
    }

    /// The gossip section of the status: membership counts, current errors and advice on encryption.
    fn gossip_status(&self, cluster: &Cluster) -> api_types::GossipStatus {
        let (metrics, members) = (cluster.metrics(), cluster.members());
        let members = members.iter();
        let plan = self.node.config.boot_plan.cluster.as_ref();
        let is_loopback = plan.is_some_and(|plan| plan.bind.ip().is_loopback());
        let plaintext_until = plan.and_then(|plan| plan.plaintext_until);
        let plaintext_until = plaintext_until
            .filter(|plaintext_until| *plaintext_until > time::unix_ms())
            .map(time::rfc3339);
        let advice = match (metrics.key_ids.first(), &plaintext_until) {
            (None, _) if plan.is_some_and(|plan| plan.only_known_peers) => {
                format!("only seeds and saved members can join; {KEYS_HINT}")
            }
            (None, _) if is_loopback => format!("{LOOPBACK_WARNING}, {KEYS_HINT}"),
            (None, _) => format!("{UNAUTHENTICATED_WARNING}; {KEYS_HINT}"),
            (Some(_), Some(plaintext_until)) => format!(
                "plaintext gossip from any sender is accepted until {plaintext_until}; once all nodes have keys, \
                 remove `cluster.accept_plaintext_until` and run `tidegate upgrade`"
            ),
            (Some(primary_key), None) => format!("primary key {primary_key}"),
        };
        let topics = self.node.topics.lock().to_api();
        api_types::GossipStatus {
            address: cluster.address().to_string(),
            authenticated: metrics.authenticated,
            advice,
            label: plan.map(|plan| plan.label.clone()),
            alive: metrics.alive as usize,
            failed: members.filter(|member| member.state == MemberState::Failed).count(),
            absent: self.attendance.absent_members(),
            broken_links: broken_links(cluster),
            setting_differences: self.attendance.setting_differences(),
            fault: cluster.join_error().or_else(|| self.state_owner.as_deref()?.conflict()),
            alone: cluster.isolation_reason(),
            topics,
            state: self
                .state_dir()
                .map(|dir| api_types::StateStatus { dir, error: cluster.state_write_error() }),
            keys: metrics.key_ids,
            plaintext_until,
            cloned: cluster.duplicate_id_error(),
            keys_fault: self.gossip_keys.error(),
            outdated_keys_file: self.gossip_keys.outdated_file(),
        }
    }

    /// The state directory from startup, because a reload does not change it.
    fn state_dir(&self) -> Option<String> {
        let dir = self.node.config.boot_plan.cluster.as_ref()?.state_dir.as_ref()?;
        Some(std::path::absolute(dir).as_ref().unwrap_or(dir).display().to_string())
    }
}

/// Summarizes the backend states of `pools` and the effect on clients.
fn describe_outage(pools: &[StateCounts]) -> String {
    let mut counts = BTreeMap::new();
    for (state, count) in pools.iter().flat_map(|pool| &pool.by_state) {
        *counts.entry(state).or_insert(0) += *count;
    }
    let counts: Vec<_> = counts.iter().map(|(state, n)| format!("{n} {state}")).collect();
    let counts = if counts.is_empty() {
        "none configured or resolved".to_owned()
    } else {
        counts.join(", ")
    };
    let panic = pools.iter().any(|pool| pool.panic);
    let effect = if panic { "all are tried" } else { "clients are rejected" };
    format!("{counts}: {effect}")
}

/// Converts a backend override to its API form, where `act` is the kind of override and `idle` the
/// reason why it has no effect on this node.
fn api_backend_override(entry: OverrideEntry) -> api_types::BackendOverride {
    let (kind, weight) = match entry.value {
        OverrideValue::Drain { .. } => ("drain", None),
        OverrideValue::Add { weight } => ("add", Some(weight)),
        OverrideValue::Weight { weight, .. } => ("weight", Some(weight)),
        OverrideValue::Remove { .. } | OverrideValue::Lifted | OverrideValue::Ban { .. } => {
            ("remove", None)
        }
    };
    api_types::BackendOverride {
        rule: entry.target.rule.to_string(),
        backend: entry.target.backend.to_string(),
        label: entry.label.as_deref().map(str::to_owned),
        act: kind.to_owned(),
        weight,
        by: entry.issued_by,
        since: time::rfc3339(entry.since_ms),
        idle: entry.inactive_reason.map(str::to_owned),
    }
}
