//! Finds the pools with several writable MySQL servers. A failover would send writes to a server
//! whose changes are not replicated.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use tidegate_base::health::ServerRole;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{BackendState, BackendStatus};

use crate::overrides::choices::active_standby_pools;

/// A switchover can overlap briefly, and the servers are checked at different times.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// Describes each such pool, with the time from which to report it.
pub(super) fn find(snapshot: &Snapshot, now: Instant) -> Vec<(String, Instant)> {
    let mut conditions = Vec::new();
    for pool in active_standby_pools(snapshot).filter(|pool| pool.plan().expects_one_primary) {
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
