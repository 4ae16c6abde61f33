//! Waits at startup for the peers' state, such as bans, before the node accepts connections.

use std::time::Duration;

use tidegate_cluster::StartupSync;
use tokio::time::{sleep, timeout};

const LOG_TARGET: &str = "tidegate::node::startup_wait";

/// Maximum wait if no peer responds. It covers one retransmission of the join request.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum wait if a peer responds.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// The first interval between polls. It grows by 25% each time, so that a long wait costs few wakeups.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Delays startup until the cluster state has arrived from a peer. Gives up after `CONTACT_TIMEOUT`
/// if no peer has responded, and after `SYNC_TIMEOUT` in total if a transfer is in progress.
pub(crate) async fn wait_for_peers(progress: impl Fn() -> StartupSync) {
    let complete = poll_while(|| progress() != StartupSync::Complete);
    if timeout(CONTACT_TIMEOUT, complete).await.is_ok() {
        return;
    }
    let fetched = poll_while(|| progress() == StartupSync::Fetching);
    if timeout(SYNC_TIMEOUT.saturating_sub(CONTACT_TIMEOUT), fetched).await.is_err()
        && progress() == StartupSync::Fetching
    {
        tracing::warn!(target: LOG_TARGET, timeout = ?SYNC_TIMEOUT, "serving before the cluster state has arrived");
    }
}

async fn poll_while(is_waiting: impl Fn() -> bool) {
    let mut interval = POLL_INTERVAL;
    while is_waiting() {
        sleep(interval).await;
        interval = (interval + interval / 4).min(MAX_POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_wait_polls_rarely() {
        let polls = std::cell::Cell::new(0);
        wait_for_peers(|| {
            polls.set(polls.get() + 1);
            StartupSync::Fetching
        })
        .await;
        assert!(polls.get() < 70, "{polls:?}");
    }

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
