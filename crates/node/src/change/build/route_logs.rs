//! Opens the access logs of the node and of its routes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use tidegate_config::Plan;
use tidegate_http::log_options::LogOptions;
use tidegate_proxy::{AccessLog, AccessLogPlan, Snapshot};

use crate::storage::disk_queue::block_on_disk;

/// Opens each distinct log once, and keeps the unchanged logs of the `previous` snapshot.
pub(super) fn open(
    plan: &Plan,
    options: &Arc<LogOptions>,
    previous: &Snapshot,
) -> io::Result<HashMap<u64, Arc<AccessLog>>> {
    let mut logs = HashMap::new();
    for (id, log) in plan.rules.route_logs() {
        // The node's writer serves a route that names the same log.
        if plan.access_log.as_ref() == Some(log) {
            continue;
        }
        let opened = match previous.route_logs.get(&id) {
            Some(open) if open.options() == options => Arc::clone(open),
            _ => open_log(log, options)?,
        };
        logs.insert(id, opened);
    }
    Ok(logs)
}

/// Opens one log. A stalled disk rejects the change, so that it cannot block later changes.
pub(super) fn open_log(
    log: &AccessLogPlan,
    options: &Arc<LogOptions>,
) -> io::Result<Arc<AccessLog>> {
    let (log, options) = (log.clone(), Arc::clone(options));
    block_on_disk(move || AccessLog::open_with(&log, options))?
}
