//! Delays a new backend connection while the descriptor budget has no room for it.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_net::descriptor_budget::{Purpose, check_room};

/// The first delay of a backend connection that finds no descriptor. It doubles with each attempt.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(2);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(256);

/// Waits for the monitor or for other requests to make room for a backend connection, and
/// returns whether there is room. Half of the time until `deadline` is left for connecting, so that
/// the wait does not cause a timeout that would count against the backend.
pub(crate) async fn wait_for_backend_room(deadline: Instant) -> bool {
    let (start, mut delay) = (time::now(), FIRST_RETRY_DELAY);
    let end = start + deadline.saturating_duration_since(start) / 2;
    while check_room(Purpose::Backend).is_err() {
        if time::now() + delay > end {
            return false;
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
    true
}
