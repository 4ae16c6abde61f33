//! The task that applies a pool's timers and its peers' votes, on the control runtime.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::inner::PoolInner;
use crate::base::time;
use tokio::time::sleep_until;

/// How often the peers' votes are read.
const VOTES_INTERVAL: Duration = Duration::from_millis(250);

/// Ends ejections, advances slow starts, evaluates circuits and reads the peers' votes.
pub(super) async fn run(inner: Arc<PoolInner>) {
    let standalone = inner.deps.peers.alone();
    loop {
        let now = time::now();
        if !standalone {
            inner.apply_votes(now);
        }
        let next_timer = inner.tick(now);
        let next_votes = (!standalone).then(|| now + VOTES_INTERVAL);
        let wake_at = next_timer.into_iter().chain(next_votes).min();
        tokio::select! {
            () = wait_until(wake_at) => {}
            () = inner.wake_maintenance.notified() => {}
        }
    }
}

/// Sleeps until `deadline`, or forever if there is none.
async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
