//! The wait of a starting node for its peers' state, such as bans, before it accepts connections.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::cluster::StartupSync;

/// Maximum wait if no peer responds. It covers one retransmission of the join request.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum wait if a peer responds.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits until `progress` is complete, or until the timeout for its current stage expires.
pub(super) async fn wait_for_peers(progress: impl Fn() -> StartupSync) {
    let started = Instant::now();
    loop {
        match progress() {
            StartupSync::Complete => return,
            StartupSync::Searching if started.elapsed() >= CONTACT_TIMEOUT => return,
            StartupSync::Fetching if started.elapsed() >= SYNC_TIMEOUT => {
                tracing::warn!(timeout = ?SYNC_TIMEOUT, "serving before the cluster state has arrived");
                return;
            }
            StartupSync::Searching | StartupSync::Fetching => sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_stage_has_a_bounded_wait() {
        for (stage, expected) in [
            (StartupSync::Complete, Duration::ZERO),
            (StartupSync::Searching, CONTACT_TIMEOUT),
            (StartupSync::Fetching, SYNC_TIMEOUT),
        ] {
            let started = Instant::now();
            wait_for_peers(|| stage).await;
            assert!(started.elapsed().abs_diff(expected) <= 2 * POLL_INTERVAL, "{stage:?}");
        }
    }
}
