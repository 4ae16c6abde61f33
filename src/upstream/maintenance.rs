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
    let alone = inner.deps.peers.alone();
    loop {
        let now = time::now();
        if !alone {
            inner.apply_votes(now);
        }
        let change = inner.tick(now);
        let peers = (!alone).then(|| now + VOTES_INTERVAL);
        let next = change.into_iter().chain(peers).min();
        tokio::select! {
            () = until(next) => {}
            () = inner.wake_keeper.notified() => {}
        }
    }
}

async fn until(next: Option<Instant>) {
    match next {
        Some(next) => sleep_until(next.into()).await,
        None => std::future::pending().await,
    }
}
