//! The levels that responses wait for, so that their `RateLimit` headers state the cluster's count.
//!
//! A lease admits a request although the node may have no recent level of its key. The node then
//! reports the request immediately, and the owner's acknowledgment brings the level. It usually
//! arrives while the backend works, so that the response does not wait at all.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limiter::Limiter;
use crate::limiter::table::{LastReply, ReportState, TableKey};
use crate::limiter::ticks::{Ticks, duration};

/// Response headers rely on the owner's level for this time. A client that sends up to two requests
/// per second therefore sees an exact countdown.
const LEVEL_TTL: Duration = Duration::from_millis(500);

/// Resolves when the level of one key has arrived. It has no timer, so the caller must stop waiting
/// at its [deadline](LevelWait::deadline).
#[derive(Debug)]
pub struct LevelWait {
    levels: Arc<AwaitedLevels>,
    key: TableKey,
    deadline: Instant,
}

/// The keys of one limit whose levels are in flight. Lock a key's shard before this map.
#[derive(Debug, Default)]
pub(in crate::limiter) struct AwaitedLevels(Mutex<HashMap<u64, AwaitedLevel>>);

#[derive(Debug)]
struct AwaitedLevel {
    deadline: Instant,
    responses: Vec<Waker>,
}

impl LevelWait {
    /// When the response must use the local count instead.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }
}

impl Future for LevelWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        match self.levels.0.lock().get_mut(&self.key.hash()) {
            // An entry with another deadline belongs to a later request.
            Some(level) if level.deadline == self.deadline => {
                if !level.responses.iter().any(|waker| waker.will_wake(task.waker())) {
                    level.responses.push(task.waker().clone());
                }
                Poll::Pending
            }
            _ => Poll::Ready(()),
        }
    }
}

impl AwaitedLevels {
    /// Returns `false` if the level of `key` is already in flight.
    fn start(&self, key: TableKey, now: Instant, timeout: Duration) -> bool {
        let mut levels = self.0.lock();
        if levels.get(&key.hash()).is_some_and(|level| now < level.deadline) {
            return false;
        }
        // The map grows only for levels that can still arrive in time.
        if levels.len() == levels.capacity() {
            levels.retain(|_, level| now < level.deadline);
        }
        levels.insert(key.hash(), AwaitedLevel { deadline: now + timeout, responses: Vec::new() });
        true
    }

    /// Returns the responses to wake, or `None` if the level of `key` was not awaited.
    pub(super) fn finish(&self, key: TableKey) -> Option<Vec<Waker>> {
        self.0.lock().remove(&key.hash()).map(|level| level.responses)
    }
}

impl Limiter {
    /// The wait of a response that states the remaining quota of `key`, if its level is in flight.
    pub(crate) fn level_wait(&self, key: TableKey, now: Instant) -> Option<LevelWait> {
        if !self.advertises_quota {
            return None;
        }
        let levels = &self.state.awaited_levels;
        let deadline = levels.0.lock().get(&key.hash())?.deadline;
        (now < deadline).then(|| LevelWait { levels: Arc::clone(levels), key, deadline })
    }

    /// Makes the responses for `key` wait for its level, unless the local table has a recent one.
    /// Returns whether the owner must get a report immediately.
    pub(in crate::limiter) fn await_level(
        &self,
        key: TableKey,
        reports: &ReportState,
        now: Ticks,
    ) -> bool {
        let Some(exact) = self.exact.get() else { return false };
        if matches!(reports.last_reply(now), (LastReply::Renewal, age) if age < LEVEL_TTL) {
            return false;
        }
        let now = self.state.origin.at + duration(now);
        self.state.awaited_levels.start(key, now, exact.gate.level_timeout())
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(200);

    #[test]
    fn key_has_one_level_in_flight_until_it_arrives_or_is_late() {
        let (levels, key, now) = (AwaitedLevels::default(), TableKey::new(1), time::now());
        assert!(levels.start(key, now, TIMEOUT));
        assert!(!levels.start(key, now + TIMEOUT / 2, TIMEOUT));
        assert!(levels.start(key, now + TIMEOUT, TIMEOUT));
        assert!(levels.finish(key).is_some());
        assert!(levels.start(key, now + TIMEOUT, TIMEOUT));
    }

    #[test]
    fn levels_that_never_arrive_do_not_accumulate() {
        let (levels, start) = (AwaitedLevels::default(), time::now());
        for n in 1..10_000 {
            levels.start(TableKey::new(n.into()), start + TIMEOUT / 10 * n, TIMEOUT);
        }
        assert!(levels.0.lock().capacity() < 100);
    }
}
