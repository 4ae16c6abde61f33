//! Waits at startup for the peers' state, such as bans, before the node accepts connections.

use std::time::Duration;

use tidegate_cluster::StartupSync;
use tokio::time::{sleep, timeout};

const LOG_TARGET: &str = "tidegate::node::startup_wait";

/// Maximum wait if no peer responds. It covers one retransmission of the join request.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum wait if a peer responds.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Delays startup until the cluster state has arrived from a peer. Gives up after `CONTACT_TIMEOUT`
/// if no peer has responded, and after `SYNC_TIMEOUT` in total if a transfer is in progress.
pub(crate) async fn wait_for_peers(progress: impl Fn() -> StartupSync) {
    let complete = async {
        while !matches!(progress(), StartupSync::Complete) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(CONTACT_TIMEOUT, complete).await.is_ok() {
        return;
    }
    let fetched = async {
        while matches!(progress(), StartupSync::Fetching) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(SYNC_TIMEOUT.saturating_sub(CONTACT_TIMEOUT), fetched).await.is_err() {
        tracing::warn!(target: LOG_TARGET, timeout = ?SYNC_TIMEOUT, "serving before the cluster state has arrived");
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
            let margin = 2 * POLL_INTERVAL;
            let wait = |limit| timeout(limit, wait_for_peers(move || stage));
            assert!(wait(expected + margin).await.is_ok(), "{stage:?} waits too long");
            if let Some(early) = expected.checked_sub(margin) {
                assert!(wait(early).await.is_err(), "{stage:?} returns too early");
            }
        }
    }
}
