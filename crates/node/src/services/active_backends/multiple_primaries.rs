//! Finds the pools with several writable MySQL servers. A failover would send writes to a server
//! whose changes are not replicated.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use tidegate_base::health::ServerRole;
use tidegate_base::health::active::{Observation, PoolView, WriterMarks};
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{BackendState, BackendStatus};

/// A switchover can overlap briefly, and the servers are checked at different times.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// Describes each such pool, with the time from which to report it.
pub(super) fn find(snapshot: &Snapshot, now: Instant) -> Vec<(String, Instant)> {
    let mut conditions = Vec::new();
    for pool in snapshot.active_standby_pools().filter(|pool| pool.plan().expects_one_primary) {
        let addresses = writable_servers(&pool.snapshot().backends);
        if addresses.len() > 1 {
            let description = format!(
                "in {}, `read_only` is off on {}; set it on all but one of them, or set \
                 `health_check.allow_multiple_primaries`",
                pool.plan().rule,
                addresses.join(", ")
            );
            conditions.push((description, now + REPORT_AFTER));
        }
    }
    conditions
}

/// Describes each pool that has lost its writer, and does not use another writable server.
pub(super) fn blocked_failovers(
    snapshot: &Snapshot,
    views: &BTreeMap<String, PoolView>,
    marks: &WriterMarks,
) -> Vec<String> {
    let mut descriptions = Vec::new();
    for pool in snapshot.active_standby_pools() {
        let name = &pool.plan().rule;
        if let Some(address) = pool.excluded_successors(marks).first()
            && views.get(&*name.0).is_some_and(has_lost_writer)
        {
            descriptions.push(format!(
                "in {name}, {address} was writable beside or before the active backend, so it may \
                 lack data; to use it anyway, set its `read_only` for a few seconds, or \
                 `tidegate drain` the active backend"
            ));
        }
    }
    descriptions
}

fn has_lost_writer(view: &PoolView) -> bool {
    let active = view.active().and_then(|id| view.candidate(id));
    active
        .is_none_or(|active| matches!(active.observation, Observation::Down | Observation::Demoted))
}

/// The addresses of the writable servers outside Galera that could become active.
fn writable_servers(backends: &[BackendStatus]) -> Vec<String> {
    let (mut ipv4_names, mut writable) = (HashSet::new(), Vec::new());
    for backend in backends {
        if backend.role == Some(ServerRole::Primary)
            && backend.state == BackendState::Up
            && backend.weight > 0
            && let Some(address) = &backend.address
        {
            let is_ipv6 = address.tcp().is_some_and(|address| address.is_ipv6());
            if !is_ipv6 {
                ipv4_names.insert(&backend.name);
            }
            writable.push((&backend.name, is_ipv6, address));
        }
    }
    // A dual-stack server has an address in each family.
    writable.retain(|(name, is_ipv6, _)| !(*is_ipv6 && ipv4_names.contains(name)));
    writable.iter().map(|(_, _, address)| address.to_string()).collect()
}
