//! Lists the pools behind each group of floating IPs, and whether this node's health checks pass in them.

use std::net::IpAddr;

use tidegate_base::health::Verdict;
use tidegate_cluster::floating_ips::{Group, Pools};
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{BackendState, BackendStatus};

use super::backends::{VOTE_DELAY, accepts};

/// The checks that must confirm a difference between two nodes, after the check that revealed it.
const CONFIRMING_CHECKS: u32 = 2;

/// Lists the pools behind each of `groups`, with whether this node can serve them. Pools without
/// health checks are omitted, because a standby has no traffic that would show their state.
pub(super) fn list<'a>(snapshot: &Snapshot, groups: &'a [Group]) -> Vec<(&'a [IpAddr], Pools)> {
    let mut lists: Vec<_> =
        groups.iter().map(|group| (group.addresses.as_slice(), Pools::default())).collect();
    let mut rules: Vec<_> = snapshot.rules.iter().collect();
    rules.sort_by_cached_key(|rule| rule.plan.name.to_string());
    let idle = snapshot.idle_pools();
    for rule in rules {
        for pool in rule.serving_pools().filter(|pool| pool.plan().check.kind.is_some()) {
            let (name, check) = (pool.plan().rule.to_string(), &pool.plan().check);
            let delay = check.interval * CONFIRMING_CHECKS + check.timeout + VOTE_DELAY;
            // No client uses a group with weight 0, so its failure is no reason to move.
            let is_served = idle.contains(pool) || pool.snapshot().backends.iter().any(is_healthy);
            for (addresses, pools) in &mut lists {
                let mut listeners = rule.plan.all_listeners();
                if listeners.any(|listener| addresses.iter().any(|ip| accepts(&listener, *ip))) {
                    pools.push(&name, is_served, delay);
                }
            }
        }
    }
    lists
}

/// Whether `backend` is in use and passes its health checks. An ejected backend counts as
/// healthy, because ejection results from traffic, and would recur on any node that took the
/// address.
fn is_healthy(backend: &BackendStatus) -> bool {
    matches!(backend.state, BackendState::Up | BackendState::Ejected)
        && backend.weight > 0
        && !backend.is_standby
        && backend.own.is_none_or(|own| own.verdict != Verdict::Down)
}
