//! Holds clients for which no backend has accepted a connection, in case one is restarting or busy.
//!
//! The caller repeats its complete dial for each round, so that every round sees the current
//! addresses, groups and rule.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::time;
use tidegate_base::health::failover::{RestartWait, Round};
use tokio::time::sleep;

use crate::upstream::inner::PoolInner;
use crate::upstream::pool::Pool;

/// A round in which no backend accepted the client, although one may soon.
#[derive(Clone, Copy, Debug)]
pub struct FailedRound {
    pub(in crate::upstream) round: Round,
    pub(in crate::upstream) elapsed_ms: u32,
}

/// A waiting client, which stays in the pool's waiting room until it is dropped.
pub(crate) struct RestartWaiter {
    pool: Arc<PoolInner>,
    schedule: RestartWait,
    seen_changes: u64,
    rng: SmallRng,
}

impl Pool {
    /// Starts to wait after the `first` round of a client. Returns `None` if too many are waiting.
    pub(crate) fn start_waiting(&self, first: FailedRound) -> Option<RestartWaiter> {
        let (pool, now) = (self.inner(), time::now());
        if pool.waiting_room.try_enter()? == 0 {
            // The pool now checks its down backends faster.
            pool.maintenance.wake();
        }
        let started_at = now.checked_sub(Duration::from_millis(first.elapsed_ms.into()));
        let plan = self.plan();
        Some(RestartWaiter {
            pool: Arc::clone(pool),
            schedule: RestartWait::new(
                &plan.failover,
                plan.connect_attempts,
                started_at.unwrap_or(now),
            ),
            seen_changes: pool.waiting_room.change_count(),
            rng: SmallRng::seed_from_u64(self.filtered_seed(0).noise),
        })
    }
}

impl RestartWaiter {
    /// Counts the `failed` round, and returns whether another one follows [`RestartWaiter::pause`].
    /// A further round for a busy backend adds load, so `take_budget` must allow it.
    pub(crate) fn round_failed(
        &mut self,
        failed: FailedRound,
        take_budget: impl FnOnce() -> bool,
    ) -> bool {
        self.schedule.round_failed(failed.round, time::now())
            || self.schedule.may_retry_busy_backend(failed.round) && take_budget()
    }

    /// Waits until the next round is due.
    pub(crate) async fn pause(&mut self) {
        let room = &self.pool.waiting_room;
        loop {
            sleep(self.schedule.next_pause(time::now(), self.rng.random())).await;
            let (now, changes) = (time::now(), room.change_count());
            let has_changed = std::mem::replace(&mut self.seen_changes, changes) != changes;
            // Unless something has changed or the wait is ending, the clients take turns to retry.
            if has_changed || self.schedule.is_over(now) || room.try_claim_round(now) {
                self.schedule.start_round(now);
                return;
            }
        }
    }
}

impl Drop for RestartWaiter {
    fn drop(&mut self) {
        self.pool.waiting_room.leave();
    }
}
