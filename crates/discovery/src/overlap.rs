//! Limits the Consul connections of a process that has just replaced another.
//!
//! Consul counts a closed connection against its limit per client until the blocking query on that
//! connection ends. A restart or upgrade would therefore need two connections per service.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The longest blocking query, with the jitter that Consul adds and the time for a handover.
const DURATION: Duration = Duration::from_secs(35);
const MAX_BLOCKING_QUERIES: usize = 32;
const MAX_POLLS: usize = 16;
/// Stalled queries delay the others by at most this time.
const MAX_POLL_DELAY: Duration = Duration::from_secs(5);

/// The period in which the queries of the previous process may still be open.
pub(crate) struct Overlap {
    end: Mutex<Instant>,
    blocking_queries: Semaphore,
    polls: Semaphore,
}

/// The permission to send one query.
pub(crate) struct QuerySlot<'a> {
    pub(crate) is_blocking: bool,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Overlap {
    pub(crate) fn new(now: Instant) -> Overlap {
        Overlap {
            end: Mutex::new(now + DURATION),
            blocking_queries: Semaphore::new(MAX_BLOCKING_QUERIES),
            polls: Semaphore::new(MAX_POLLS),
        }
    }

    pub(crate) fn restart(&self, now: Instant) {
        *self.end.lock() = now + DURATION;
    }

    /// Returns the permission to send one query. Queries are limited only during the overlap
    /// period. A blocking query beyond the limit then becomes a poll, which Consul responds to
    /// immediately.
    pub(crate) async fn acquire(&self, is_blocking: bool, now: Instant) -> QuerySlot<'_> {
        let end = *self.end.lock();
        if now >= end {
            return QuerySlot { is_blocking, _permit: None };
        }
        if is_blocking && let Ok(permit) = self.blocking_queries.try_acquire() {
            return QuerySlot { is_blocking, _permit: Some(permit) };
        }
        // After the timeout, the poll proceeds without a permit.
        let permit = timeout(MAX_POLL_DELAY, self.polls.acquire()).await;
        QuerySlot { is_blocking: false, _permit: permit.ok().and_then(Result::ok) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidegate_base::common::time;

    use super::*;

    #[tokio::test]
    async fn connections_are_limited_only_during_the_overlap() {
        let start = time::now();
        let overlap = Overlap::new(start);
        let acquire = |now| overlap.acquire(true, now).now_or_never();
        let slots: Vec<_> = (0..100).map_while(|_| acquire(start)).collect();
        assert_eq!(slots.len(), MAX_BLOCKING_QUERIES + MAX_POLLS);
        assert_eq!(slots.iter().filter(|slot| slot.is_blocking).count(), MAX_BLOCKING_QUERIES);
        assert!(acquire(start + DURATION).unwrap().is_blocking);
    }
}
