//! The state of this node: its configuration, certificates, tickets and gossip.

use std::collections::BTreeMap;

use tidegate_admin::api::certificates::acme_status;
use tidegate_admin::api_types;
use tidegate_base::common::time;
use tidegate_cluster::overrides::OverrideValue;
use tidegate_cluster::{Cluster, MemberState};
use tidegate_net::tls::Expiring;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::{BackendState, PoolMemo, PoolStatus};

use crate::admin::listed_pools::listed_groups;
use crate::change::summary::keys_requiring_restart;
use crate::instance::Node;
use crate::overrides::backend_overrides::OverrideEntry;

/// The warning for unauthenticated gossip.
const UNAUTHENTICATED_WARNING: &str = "anyone who reaches the gossip port can join";
/// The warning for unauthenticated gossip on a loopback address.
const LOOPBACK_WARNING: &str = "only processes on this host can join; before adding other hosts";
const KEYS_HINT: &str = "encrypt gossip: run `tidegate keys generate --file cluster.keys`, copy the \
     file to every node and set `cluster.keys_file`";

/// Builds the response to `GET /api/v1/status`.
pub(crate) fn view(node: &Node) -> api_types::Status {
    let ready = node.check_ready();
    let members = super::members::view(node);
    let mut acme = acme_status(&super::certificates::acme_view(node));
    if let Some(acme) = &mut acme {
        acme.on_demand = node.services.acme.on_demand_status();
    }
    let mut problems = super::problems::current_problems(node);
    problems.extend(node.problem_times.lock().update_acme(acme.as_ref(), time::unix_ms() / 1000));
    problems.sort_by_key(|problem| problem.kind);
    api_types::Status {
        node: node.name.to_string(),
        version: tidegate_base::common::version::version().to_owned(),
        uptime_s: (time::now() - node.started).as_secs_f64(),
        ready: ready.is_ok(),
        not_ready: ready.err().unwrap_or_default(),
        maintenance: node.services.maintenance.is_enabled(),
        config: api_types::ConfigStatus {
            not_kept: node.last_good_writes.last_error(),
            waits_for_restart: keys_requiring_restart(&node.boot_plan, &node.plan()),
            differs_from: members.drifting_peers().map(|peer| peer.name.clone()).collect(),
            ..node.reload_status.status()
        },
        shared_config: node.services.shared_config.as_ref().map(|shared| shared.status()),
        certificates_fault: node.certificates_error.lock().clone(),
        problems,
        certificates: certificate_statuses(node),
        acme,
        connections: node.open_connections(),
        bans: node.ban_count(),
        overlay: node
            .backend_overrides()
            .into_iter()
            .map(api_backend_override)
            .chain(node.split_overrides())
            .collect(),
        workers: node.boot_plan.workers,
        pid: std::process::id(),
        tickets: ticket_status(node),
        unserved: unserved_rules(node),
        failing: failing_rules(node),
        full_limit_tables: node.full_limit_tables(),
        floating_ip_problems: node.services.floating_ips.errors(),
        udp_ports: listen_ports(node, |rule| rule.udp.is_some()),
        http3_ports: listen_ports(node, RuleSpec::has_http3),
        old_processes: node.upgrade.old_processes.status(),
        gossip: node.cluster.as_ref().map(|cluster| gossip_status(node, cluster)),
    }
}

fn listen_ports(node: &Node, is_selected: fn(&RuleSpec) -> bool) -> Vec<u16> {
    let snapshot = node.snapshot.current();
    let rules = snapshot.rules.iter().filter(|rule| is_selected(&rule.plan));
    let mut ports: Vec<_> =
        rules.flat_map(|rule| &rule.plan.listen).map(|address| address.port()).collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

/// Rules and routes with a high error rate, in name order.
fn failing_rules(node: &Node) -> Vec<api_types::FailingRule> {
    let mut failing = Vec::new();
    for (key, rates) in node.traffic.lock().current_rates() {
        if key.can_fail()
            && let Some(ratio) = rates.failing_ratio()
        {
            failing.push(api_types::FailingRule { rule: key.rule, route: key.route, ratio });
        }
    }
    failing.sort_by(|left, right| (&left.rule, &left.route).cmp(&(&right.rule, &right.route)));
    // If the default route has all of the traffic, it only repeats its rule.
    failing.dedup_by(|route, rule| {
        route.route.as_deref() == Some("") && route.rule == rule.rule && route.ratio == rule.ratio
    });
    failing
}

/// Rules and routes that need a backend and have none available.
fn unserved_rules(node: &Node) -> Vec<api_types::UnservedRule> {
    let snapshot = node.snapshot.current();
    let mut usable = PoolMemo::default();
    let mut states = PoolMemo::default();
    let mut unserved = Vec::new();
    for (rule, group) in listed_groups(&snapshot) {
        if group.has_usable_backend(&mut usable, |_, _| true) {
            continue;
        }
        let pools = group.pools.iter().filter(|(weight, _)| *weight > 0);
        let pools: Vec<_> = pools.map(|(_, pool)| states.get(pool, StateCounts::from)).collect();
        // An HTTP rule does not need backends of its own.
        if rule.http.is_some() && pools.iter().all(|pool| pool.by_state.is_empty()) {
            continue;
        }
        unserved.push(api_types::UnservedRule {
            rule: group.name.to_string(),
            why: describe_outage(&pools),
        });
    }
    unserved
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
                BackendState::Draining => "drained",
                other => other.label(),
            };
            *by_state.entry(state).or_insert(0) += 1;
        }
        StateCounts { by_state, panic: pool.panic }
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

fn certificate_statuses(node: &Node) -> Vec<api_types::CertificateStatus> {
    let to_api = |expiring: Expiring| api_types::CertificateStatus {
        kind: expiring.kind.label().to_owned(),
        expires: time::rfc3339(expiring.until_ms),
        expires_s: expiring.until_ms as f64 / 1000.0,
        trouble: expiring.trouble(time::unix_ms()),
        file: expiring.file.display().to_string(),
        name: expiring.name,
        serial: expiring.serial,
    };
    node.plan().expiring().into_iter().map(to_api).collect()
}

/// The state of the TLS session ticket secrets. `sealing_s` is the number of seconds for which the
/// current secret has been encrypting tickets.
fn ticket_status(node: &Node) -> api_types::TicketStatus {
    let ticket_set = node.rule_deps.tickets.current();
    let age_seconds = |_| time::unix_ms().saturating_sub(ticket_set.since_ms) as f64 / 1000.0;
    api_types::TicketStatus {
        secrets: ticket_set.secrets.len(),
        sealing_s: ticket_set.sealing.map(age_seconds),
        shared: ticket_set.shared,
    }
}

/// The gossip section of the status: membership counts, current errors and advice on encryption.
fn gossip_status(node: &Node, cluster: &Cluster) -> api_types::GossipStatus {
    let (metrics, members) = (cluster.metrics(), cluster.members());
    let members = members.iter();
    let plan = node.boot_plan.cluster.as_ref();
    let is_loopback = plan.is_some_and(|plan| plan.bind.ip().is_loopback());
    let plaintext_until = plan.and_then(|plan| plan.plaintext_until);
    let plaintext_until = plaintext_until
        .filter(|plaintext_until| *plaintext_until > time::unix_ms())
        .map(time::rfc3339);
    let advice = match (metrics.key_ids.first(), &plaintext_until) {
        (None, _) if is_loopback => format!("{LOOPBACK_WARNING}, {KEYS_HINT}"),
        (None, _) => format!("{UNAUTHENTICATED_WARNING}; {KEYS_HINT}"),
        (Some(_), Some(plaintext_until)) => format!(
            "plaintext gossip from any sender is accepted until {plaintext_until}; once all nodes have keys, \
             remove `cluster.accept_plaintext_until` and restart"
        ),
        (Some(primary_key), None) => format!("primary key {primary_key}"),
    };
    api_types::GossipStatus {
        address: cluster.address().to_string(),
        authenticated: metrics.authenticated,
        advice,
        label: plan.map(|plan| plan.label.clone()),
        alive: metrics.alive as usize,
        failed: members.filter(|member| member.state == MemberState::Failed).count(),
        absent: node.services.attendance.absent_members(node),
        fault: cluster.join_error().or_else(|| node.state_owner.as_ref()?.conflict()),
        alone: cluster.isolation_reason(),
        state: state_dir(node)
            .map(|dir| api_types::StateStatus { dir, error: cluster.state_write_error() }),
        keys: metrics.key_ids,
        plaintext_until,
        cloned: cluster.duplicate_id_error(),
        keys_fault: node.keys_error.lock().clone(),
    }
}

/// The state directory from startup, because a reload does not change it.
fn state_dir(node: &Node) -> Option<String> {
    let dir = node.boot_plan.cluster.as_ref()?.state_dir.as_ref()?;
    Some(std::path::absolute(dir).as_ref().unwrap_or(dir).display().to_string())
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
