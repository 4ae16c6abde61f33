//! Warnings about a command's side effects: a pool left without backends, sticky clients that stay,
//! or an override that a restart would lose.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tidegate_admin::api::commands::CommandError;
use tidegate_base::common::{Endpoint, RuleName, time};
use tidegate_cluster::Cluster;
use tidegate_config::Plan;
use tidegate_proxy::Snapshot;
use tidegate_proxy::plan::http_plan::{HttpOptions, StickyPlan};
use tidegate_proxy::upstream::{BackendStatus, Pool, STICKY_DRAIN_TIMEOUT_SECS};

use super::scope::{NamedPool, join_truncated};
use crate::admin::listed_pools::listed_groups;
use crate::availability::{RECHECK_TIMEOUT, Recheck};
use crate::pool_group::can_serve;

/// The addresses of a name that a command takes out of service.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reach {
    /// The addresses that use the settings of its entry.
    Entry,
    /// Also the addresses of other entries that the name can drain.
    AllAddresses,
}

/// Runs the health checks of the backends that would take over from `backend` in the pools with
/// these `names`. Waits only until each pool has another backend that responds.
pub(super) async fn recheck_alternatives(
    snapshot: &Snapshot,
    names: &HashSet<RuleName>,
    backend: &Endpoint,
) -> Recheck {
    let mut pools = Vec::new();
    for (_, group) in listed_groups(snapshot) {
        if group.pools.iter().any(|(_, pool)| names.contains(&pool.plan().rule)) {
            pools.extend(
                group.pools.iter().filter(|(weight, _)| *weight > 0).map(|(_, pool)| *pool),
            );
        }
    }
    let recheck = Recheck::start(pools, time::now());
    let has_alternative = |pool: &Pool| {
        let statuses = recheck.status(pool).backends;
        statuses.iter().any(|status| serves_without(pool, status, backend, Reach::AllAddresses))
    };
    recheck.wait(time::now() + RECHECK_TIMEOUT, has_alternative).await;
    recheck
}

/// Returns a warning to append to the response if taking `backend` out of `pools` leaves
/// clients without a backend, or leaves some of its addresses in service.
///
/// # Errors
/// Clients would be left without a backend, and `keep_last` has the results of
/// [`recheck_alternatives`].
pub(super) fn check_last_backend(
    snapshot: &Snapshot,
    pools: &[NamedPool<'_>],
    backend: &Endpoint,
    reach: Reach,
    keep_last: Option<&Recheck>,
) -> Result<String, CommandError> {
    let stored = Recheck::default();
    let affected =
        pools_left_unserved(snapshot, pools, backend, reach, keep_last.unwrap_or(&stored));
    match affected.is_empty() {
        true => Ok(shared_address_warning(snapshot, pools, backend, reach)),
        false if keep_last.is_some() => Err(CommandError::LastUsableBackend(affected)),
        false => {
            let exception = sticky_exception(&sticky_effect(snapshot, pools, backend, reach));
            let pools = join_truncated(affected.into_iter());
            Ok(format!(
                "; no other backend is available, so clients of {pools} will be rejected{exception}"
            ))
        }
    }
}

/// Returns a note to append to the response about the sticky clients of `backend`, which is drained
/// or gets weight 0 in `pools`. Returns an empty string if no route with sticky cookies uses them.
pub(super) fn sticky_note(
    snapshot: &Snapshot,
    pools: &[NamedPool<'_>],
    backend: &Endpoint,
    reach: Reach,
) -> String {
    let effect = sticky_effect(snapshot, pools, backend, reach);
    let mut note = String::new();
    if effect.empties_group {
        note += "; it is the last available backend of a group, so that group's sticky clients \
                 leave it now";
    }
    if let Some(stay) = effect.longest_stay {
        let clients = if effect.empties_group { "other clients" } else { "clients" };
        let duration = match stay {
            Duration::MAX => "until their browser session ends".to_owned(),
            _ => format!("for up to {}", humantime::format_duration(stay)),
        };
        note += &format!(
            "; {clients} with a sticky cookie stay on it {duration}; to move them now, drain it with `--cut`"
        );
    }
    note
}

/// What happens to the clients with a sticky cookie when their backend starts to drain.
#[derive(Default)]
struct StickyEffect {
    /// The longest time for which a cookie keeps a client on the backend. `Duration::MAX` means that
    /// there is no limit, and `None` that no cookie keeps a client.
    longest_stay: Option<Duration>,
    /// A group of a split loses its last available backend. A route does not select such a group,
    /// whatever the cookie says.
    empties_group: bool,
}

fn sticky_effect(
    snapshot: &Snapshot,
    pools: &[NamedPool<'_>],
    backend: &Endpoint,
    reach: Reach,
) -> StickyEffect {
    let scope: HashSet<_> = pools.iter().map(|pool| &pool.plan.rule).collect();
    let mut emptied = HashSet::new();
    for pool in snapshot.pools().filter(|pool| scope.contains(&pool.plan().rule)) {
        let statuses = pool.snapshot().backends;
        if !statuses.iter().any(|status| serves_without(pool, status, backend, reach)) {
            emptied.insert(&pool.plan().rule);
        }
    }
    let mut effect = StickyEffect::default();
    for rule in &snapshot.rules {
        let Some(http) = &rule.plan.http else { continue };
        if rule.plan.default_pools().any(|pool| scope.contains(&pool.rule)) {
            effect.longest_stay = effect.longest_stay.max(sticky_stay(&http.options));
        }
        for route in &http.routes {
            let Some(stay) = sticky_stay(&route.options) else { continue };
            let groups = route.action.groups().iter().filter(|group| group.weight > 0);
            let is_split = groups.clone().count() > 1;
            for group in groups.filter(|group| scope.contains(&group.pool.rule)) {
                if is_split && emptied.contains(&group.pool.rule) {
                    effect.empties_group = true;
                } else {
                    effect.longest_stay = effect.longest_stay.max(Some(stay));
                }
            }
        }
    }
    effect
}

/// Qualifies the warning about rejected clients if sticky clients stay.
fn sticky_exception(effect: &StickyEffect) -> &'static str {
    match effect.longest_stay {
        Some(_) => ", unless their sticky cookie names a backend that was drained without `--cut`",
        None => "",
    }
}

fn sticky_stay(options: &HttpOptions) -> Option<Duration> {
    let Some(StickyPlan::Cookie(cookie)) = &options.sticky else { return None };
    if options.has_sticky_drain_timeout {
        return Some(Duration::from_secs(STICKY_DRAIN_TIMEOUT_SECS.into()));
    }
    Some(if cookie.ttl.is_zero() { Duration::MAX } else { cookie.ttl })
}

/// Returns a warning to append to the response if some addresses of `backend` are not affected
/// by the command, because they belong to other backends of the same pool. Returns an empty
/// string if there are no such addresses.
pub(super) fn shared_address_warning(
    snapshot: &Snapshot,
    pools: &[NamedPool<'_>],
    backend: &Endpoint,
    reach: Reach,
) -> String {
    let mut missed = Vec::new();
    let scope: HashSet<_> = pools.iter().map(|pool| &pool.plan.rule).collect();
    for pool in snapshot.pools().filter(|pool| scope.contains(&pool.plan().rule)) {
        if reach == Reach::AllAddresses {
            let takeovers = pool.drain_takeovers(backend).into_iter();
            missed.extend(takeovers.map(|(address, owner)| format!("{address} ({owner})")));
        }
        for (address, owner) in pool.shared_addresses(backend) {
            let can_drain =
                backend.fixed_address().is_some() || pool.aliases(&address).contains(backend);
            if reach == Reach::Entry || !can_drain {
                missed.push(format!("{address} ({owner})"));
            }
        }
    }
    if missed.is_empty() {
        return String::new();
    }
    let missed = join_truncated(missed.into_iter());
    format!("; this does not affect addresses that belong to other backends: {missed}")
}

/// The rules and routes that would have no usable backend if `backend` left `pools`.
fn pools_left_unserved(
    snapshot: &Snapshot,
    pools: &[NamedPool<'_>],
    backend: &Endpoint,
    reach: Reach,
    health: &Recheck,
) -> Vec<String> {
    let scope: HashSet<_> = pools.iter().map(|pool| &pool.plan.rule).collect();
    // Whether a pool serves clients before and after the command.
    let evaluate = |pool: &Pool| {
        let (statuses, is_affected) =
            (health.status(pool).backends, scope.contains(&pool.plan().rule));
        let remains = |status: &BackendStatus| match is_affected {
            true => serves_without(pool, status, backend, reach),
            false => can_serve(pool.plan(), status),
        };
        (statuses.iter().any(BackendStatus::is_usable), statuses.iter().any(remains))
    };
    let (mut evaluated, mut unserved) = (HashMap::new(), Vec::new());
    for (_, group) in listed_groups(snapshot) {
        let (mut serves_before, mut serves_after) = (false, false);
        for (_, pool) in group.pools.iter().filter(|(weight, _)| *weight > 0) {
            let key = Arc::as_ptr(pool.base());
            let (before, after) = *evaluated.entry(key).or_insert_with(|| evaluate(pool));
            (serves_before, serves_after) = (serves_before || before, serves_after || after);
        }
        if serves_before && !serves_after {
            unserved.push(group.name.to_string());
        }
    }
    unserved
}

/// Whether the backend with this `status` is still in service after `removed` has left `pool`.
fn serves_without(pool: &Pool, status: &BackendStatus, removed: &Endpoint, reach: Reach) -> bool {
    if !can_serve(pool.plan(), status) || status.name == *removed || has_address(status, removed) {
        return false;
    }
    match &status.address {
        Some(address) if reach == Reach::AllAddresses => !pool.aliases(address).contains(removed),
        _ => true,
    }
}

/// Returns a warning to append to the response if neither the disk nor a peer would preserve
/// overrides across a restart.
pub(crate) fn persistence_warning(boot_plan: &Plan, cluster: Option<&Cluster>) -> Option<String> {
    if boot_plan.state_dir.is_some() || cluster.is_some_and(Cluster::has_active_peer) {
        return None;
    }
    let reason = "it has neither peers nor a `state_dir`";
    Some(format!("; this override will be lost if the node restarts: {reason}"))
}

fn has_address(status: &BackendStatus, address: &Endpoint) -> bool {
    status.address.as_ref().is_some_and(|resolved| resolved.endpoint().as_ref() == Some(address))
}
