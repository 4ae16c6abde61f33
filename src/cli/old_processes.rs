//! Keeps `reload` and `upgrade` from reporting success while an old process still has earlier rules.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::admin::Client;
use crate::admin::api_types::Status;
use crate::admin::operations::GetStatus;

const RULES_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until all old processes have the current rules, or until the timeout. Returns the last
/// status, or `None` if a query fails, for example because the admin address or token has changed.
pub(super) async fn wait_for_current_rules(client: &Client) -> Option<Status> {
    let deadline = Instant::now() + RULES_TIMEOUT;
    loop {
        let status = client.call::<GetStatus>().await.ok()?;
        if Instant::now() >= deadline || outdated_rule_warnings(&status).is_empty() {
            return Some(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// One line for each old process that has yet to apply the current rules.
pub(super) fn outdated_rule_warnings(status: &Status) -> String {
    let outdated = status.old_processes.iter().filter(|process| process.outdated);
    let warning = |pid| {
        format!(
            "warning: old process {pid} has not applied the current rules, so revocations do not \
             reach its connections yet; to close them, run `kill -KILL {pid}` on the node\n"
        )
    };
    outdated.map(|process| warning(process.pid)).collect()
}
