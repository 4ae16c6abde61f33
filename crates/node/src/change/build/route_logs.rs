//! Opens the access logs of routes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use tidegate_config::Plan;
use tidegate_http::log_options::LogOptions;
use tidegate_proxy::{AccessLog, Snapshot};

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
            _ => AccessLog::open_with(log, Arc::clone(options))?,
        };
        logs.insert(id, opened);
    }
    Ok(logs)
}
