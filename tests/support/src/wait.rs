//! Waits for a state by polling it until a deadline.

use std::time::{Duration, Instant};

/// Timeout for any expected event. It is generous to allow for a busy host.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until `condition` is true. Panics with `description` after [`TEST_TIMEOUT`].
pub async fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    wait_within(TEST_TIMEOUT, description, condition).await;
}

/// Like [`wait_until`], with another timeout.
pub async fn wait_within(
    timeout: Duration,
    description: &str,
    mut condition: impl FnMut() -> bool,
) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < timeout, "not within {timeout:?}: {description}");
        tokio::time::sleep(POLL_INTERVAL / 2).await;
    }
}

/// Like [`wait_until`], for a condition that needs I/O. The timeout also ends a call that hangs.
pub async fn wait_until_async(description: &str, condition: impl AsyncFnMut() -> bool) {
    wait_within_async(TEST_TIMEOUT, description, condition).await;
}

/// Like [`wait_until_async`], with another timeout.
pub async fn wait_within_async(
    timeout: Duration,
    description: &str,
    mut condition: impl AsyncFnMut() -> bool,
) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(timeout, poll).await;
    assert!(result.is_ok(), "not within {timeout:?}: {description}");
}

/// Blocks the thread until `condition` is true, and returns the time taken. Panics with
/// `description` after [`TEST_TIMEOUT`].
#[track_caller]
pub fn block_until(description: &str, condition: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    assert!(becomes_true(TEST_TIMEOUT, condition), "not within {TEST_TIMEOUT:?}: {description}");
    start.elapsed()
}

/// Blocks the thread until `condition` is true. Returns `false` after `timeout`.
pub fn becomes_true(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    poll_for(timeout, || condition().then_some(())).is_some()
}

/// Blocks the thread until `poll` returns a value. Returns `None` after `timeout`.
pub fn poll_for<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let value = poll();
        if value.is_some() || start.elapsed() >= timeout {
            return value;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
