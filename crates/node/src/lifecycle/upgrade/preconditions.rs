//! Checks that an upgrade loses no backends. If one fails, so does the upgrade.

use tidegate_proxy::Snapshot;

use super::metrics::MetricTotals;
use super::protocol::Prepared;
use crate::change::carryover::{all_pools, export_backends};

/// Runs in the running process. Fails if a backend's name no longer resolves and the new
/// version cannot inherit its last known addresses, because the upgrade would lose that
/// backend.
pub(super) fn check_stale_names(snapshot: &Snapshot, prepared: &Prepared) -> Result<(), String> {
    match export_backends(snapshot).lookups.stale_name() {
        Some(name) if !prepared.has_lookups => Err(unresolved_name_error(name)),
        _ => Ok(()),
    }
}

/// Runs in the new process, if the running version cannot pass on its addresses. Fails if a
/// backend's name does not resolve here although the running process has an address for it.
pub(super) fn check_resolved_names(
    snapshot: &Snapshot,
    previous: &MetricTotals,
) -> Result<(), String> {
    // The running process's metrics label a backend with its name only while it is unresolved.
    let backends = previous.backends();
    for pool in all_pools(snapshot).filter(|pool| !pool.plan().is_mirror) {
        let unresolved = pool.snapshot().backends.into_iter().filter(|b| b.address.is_none());
        let mut names = unresolved.map(|backend| backend.name.to_string());
        if let Some(name) = names.find(|name| !backends.contains(&**name)) {
            return Err(unresolved_name_error(&name));
        }
    }
    Ok(())
}

fn unresolved_name_error(name: &str) -> String {
    format!(
        "the backend {name} does not resolve, and these two versions cannot pass on its last \
         addresses; retry when DNS works again"
    )
}
