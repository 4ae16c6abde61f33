//! The backends of every rule and route, with each node's health check results.

use std::collections::BTreeMap;
use std::time::Instant;

use tidegate_admin::api_types;
use tidegate_admin::humanize::natural_order;
use tidegate_base::common::{NodeName, time};
use tidegate_base::health::HealthReport;
use tidegate_discovery::Watches;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{BackendStatus, CircuitStatus};

use super::requests;
use crate::admin::listed_pools::{ListedPool, listed_pools};

/// Builds the response to `GET /api/v1/backends`, which includes the backends of auth services.
pub(super) fn view(
    local: &NodeName,
    snapshot: &Snapshot,
    discovery: &Watches,
) -> api_types::Backends {
    let idle = snapshot.idle_pools();
    let backends = listed_pools(snapshot).into_iter().flat_map(|listed| {
        let statuses = idle.status(listed.pool).backends.into_iter();
        let is_idle = idle.contains(listed.pool);
        statuses.map(move |status| api_backend(local, listed, status, is_idle))
    });
    api_types::Backends { backends: backends.collect(), services: discovery.view(snapshot) }
}

/// Converts a backend's status to its API form. The health check results of this node and of its
/// peers are listed by node name: briefly in `votes`, and with details in `opinions`.
fn api_backend(
    local: &NodeName,
    listed: ListedPool<'_>,
    backend: BackendStatus,
    idle: bool,
) -> api_types::Backend {
    let now = time::now();
    let state = backend.state_label().to_owned();
    let mut check_results = BTreeMap::new();
    for vote in &backend.votes {
        let mut name = vote.observer.to_string();
        // Nodes can share a name, so add the node ID to keep their results apart.
        if vote.observer == *local || check_results.contains_key(&name) {
            name = format!("{name} ({})", vote.node);
        }
        check_results.insert(name, api_check_result(&vote.report, now));
    }
    let mut checkers: Vec<&str> = check_results.keys().map(String::as_str).collect();
    checkers.sort_by(|left, right| natural_order(left, right));
    let last_check = match backend.checked_here || checkers.is_empty() {
        true => backend.last_check,
        false => format!("by {}", checkers.join(", ")),
    };
    if let Some(local_report) = backend.own {
        check_results.insert(local.to_string(), api_check_result(&local_report, now));
    }
    let verdicts =
        check_results.iter().map(|(name, result)| (name.clone(), result.verdict.clone()));
    let votes = verdicts.collect();
    let name = backend.name.to_string();
    api_types::Backend {
        rule: listed.pool.plan().rule.to_string(),
        upstream: listed.pool.plan().upstream.as_deref().map(str::to_owned),
        label: backend.label.as_deref().map(str::to_owned),
        address: backend
            .address
            .as_ref()
            .map_or_else(|| name.clone(), |address| address.to_string()),
        name,
        state,
        weight: backend.weight,
        zone: backend.zone.as_deref().map(str::to_owned),
        backup: backend.backup,
        idle,
        active: backend.active.into(),
        cluster_active: u64::from(backend.active) + u64::from(backend.elsewhere),
        limit: backend.limit,
        connections: backend.connections,
        connect_failures: backend.connect_failures,
        requests: listed.serves_http.then(|| requests::view(&backend.requests)),
        last_check,
        votes,
        opinions: check_results,
        checked_here: backend.checked_here,
        circuit: backend.circuit.map(|status| api_circuit(status, now)),
        ejection: backend.ejection.map(|ejection| api_types::Ejection {
            reason: ejection.reason,
            since_s: now.saturating_duration_since(ejection.since).as_secs_f64(),
            keeps_clients: ejection.keeps_clients,
        }),
    }
}

fn api_circuit(api_circuit: CircuitStatus, now: Instant) -> api_types::Circuit {
    match api_circuit {
        CircuitStatus::Closed => {
            api_types::Circuit { state: "closed".to_owned(), ..api_types::Circuit::default() }
        }
        CircuitStatus::Open(open) => api_types::Circuit {
            state: if open.half_open { "half_open" } else { "open" }.to_owned(),
            reason: Some(open.reason),
            open_s: Some(now.saturating_duration_since(open.since).as_secs_f64()),
        },
    }
}

fn api_check_result(report: &HealthReport, now: Instant) -> api_types::CheckResult {
    api_types::CheckResult {
        verdict: report.verdict.label().to_owned(),
        since_s: now.saturating_duration_since(report.since).as_secs_f64(),
        streak: report.streak,
        latency_ms: report.latency.map(|latency| latency.as_secs_f64() * 1000.0),
        seq: report.seq,
    }
}
