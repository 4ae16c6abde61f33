//! Runs the health checks of all pools of a node, on the control runtime.
//!
//! Backends with identical checks subscribe to one check, and each pool applies its own `rise` and
//! `fall` to the results. A check has a task only while it is in flight, because a node can have
//! tens of thousands of checks.

mod cadence;
mod subscriber;
mod table;
mod votes;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_base::common::{spawn_supervised, time};
use tokio::sync::Notify;
use tokio::time::timeout_at;

use self::cadence::Cadence;
pub(in crate::upstream) use self::subscriber::{CheckedPool, Demand, Subscriber};
use self::table::{CheckId, CheckRun, SubscriberId, Table};
pub(in crate::upstream) use self::votes::VOTES_INTERVAL;
use self::votes::VotePoller;
use super::check_slots::{CheckSlot, CheckSlots};

/// The health checks that the pools of a node share.
#[derive(Clone, Default)]
pub struct Checker(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Pools take this lock while they hold their own, so no pool may be locked under it.
    table: Mutex<Table>,
    table_changed: Notify,
    votes: VotePoller,
}

/// Delivers check results to one backend of one pool until it is dropped.
#[derive(Debug)]
pub(in crate::upstream) struct Subscription {
    checker: Checker,
    id: SubscriberId,
}

impl Checker {
    /// Joins an identical check, or else starts a new check immediately on the current runtime.
    pub(in crate::upstream) fn subscribe(&self, subscriber: Subscriber, seed: u64) -> Subscription {
        let id = self.update(|table| {
            if !std::mem::replace(&mut table.has_scheduler, true) {
                spawn_supervised("health check scheduler", self.clone().schedule(seed));
            }
            table.insert(subscriber, time::now())
        });
        Subscription { checker: self.clone(), id }
    }

    /// Applies the peers' votes to `pool` periodically on the current runtime, until it is dropped.
    pub(in crate::upstream) fn follow_votes(&self, pool: Weak<dyn CheckedPool>) {
        self.0.votes.add(pool);
    }

    /// Changes the table, and wakes the scheduler if the change affects it.
    fn update<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.0.table.lock();
        let previous_start = table.next_start();
        let result = change(&mut table);
        if table.next_start() != previous_start || table.is_empty() {
            self.0.table_changed.notify_one();
        }
        result
    }

    /// Starts each check when it is due. Returns when no check is left.
    async fn schedule(self, seed: u64) {
        let (slots, cadence) = (CheckSlots::default(), Cadence::new(seed, time::now()));
        loop {
            let slot = slots.acquire().await;
            let now = time::now();
            let next_start = {
                let mut table = self.0.table.lock();
                if table.is_empty() {
                    table.has_scheduler = false;
                    return;
                }
                let count = table.len();
                table.start_next(now, |id, run| {
                    let next_due_at =
                        cadence.next_start(cadence.tick_of(id, count), run.interval, now);
                    let task = self.clone().run(id, run, slot, next_due_at);
                    spawn_supervised("health check", task).abort_handle()
                });
                table.next_start()
            };
            let changed = self.0.table_changed.notified();
            match next_start {
                Some(at) if at <= now => {}
                Some(at) => _ = timeout_at(at.into(), changed).await,
                None => changed.await,
            }
        }
    }

    /// Runs one health check, delivers its result to the subscribed pools, and schedules the next
    /// check. The check is skipped if other nodes perform it for all of these pools.
    async fn run(self, id: CheckId, run: CheckRun, slot: CheckSlot, mut next_due_at: Instant) {
        let CheckRun { subscribers, tls, mut state, due_at, .. } = run;
        let Some(first) = subscribers.first() else { return };
        let started_at = time::now();
        if subscribers.iter().any(Subscriber::is_active) {
            let outcome = slot.run(Box::pin(first.check(tls.as_deref(), &mut state))).await;
            let now = time::now();
            let elapsed = now.saturating_duration_since(started_at);
            // The list is taken before the first delivery. A pool that inherits this result from
            // its predecessor is therefore not on it, and cannot count the result twice.
            let recipients = self.0.table.lock().take_recipients(id);
            for recipient in recipients.iter().filter(|recipient| recipient.is_active()) {
                if recipient.demand == Demand::Periodic && now < due_at {
                    // An extra check for another pool must not speed up this pool's `rise` and
                    // `fall`, or postpone its next result.
                    next_due_at = due_at;
                } else {
                    recipient.deliver(outcome.clone(), elapsed, now);
                }
            }
        }
        self.update(|table| table.finish(id, state, next_due_at));
    }
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checker").finish_non_exhaustive()
    }
}

impl Subscription {
    /// Requests a check ahead of the interval.
    pub(in crate::upstream) fn check_now(&self) {
        self.checker.update(|table| table.request_check(self.id, time::now()));
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // Drop outside the lock: this may be the last reference to a backend or a pool.
        drop(self.checker.update(|table| table.remove(self.id)));
    }
}
