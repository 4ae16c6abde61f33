//! The URLs that writes through this node have changed, on their way to the other nodes' caches.
//!
//! Any node may have a copy, so every URL goes to every node. If the URL is likely to be cached,
//! it is sent immediately, and the response to the write waits for the confirmations. Other URLs
//! are sent in periodic batches. `proxy::http::cache::invalidation` does the I/O.

mod log;
#[cfg(test)]
mod tests;
mod urgency;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

pub use log::Batch;
use log::InvalidationLog;
use parking_lot::Mutex;
use tokio::sync::Notify;
use urgency::{Urgency, WriteClass};

use super::Owners;
use super::message::ChangedUrl;

/// A successful request with an unsafe method.
#[derive(Debug)]
pub struct Write<'a> {
    /// The rule's name.
    pub rule: &'a str,
    /// The request's method.
    pub method: &'a str,
    /// The request's path.
    pub path: &'a str,
    /// The resource URLs that it has changed.
    pub urls: Vec<String>,
    /// The URLs must be sent immediately, for example because this node had a copy.
    pub is_urgent: bool,
}

/// The invalidations that this node sends to the others.
#[derive(Debug, Default)]
pub struct Invalidations {
    log: Mutex<InvalidationLog>,
    urgency: Mutex<Urgency>,
    became_due: Notify,
    batch_ended: Notify,
    /// The number of batches that a peer has confirmed.
    pub confirmed_batches: AtomicU64,
    /// The number of batches that had to be sent again.
    pub failed_batches: AtomicU64,
}

impl Invalidations {
    /// Queues the URLs of `write` for the peers among `owners`. If its response should wait for
    /// them, this returns the argument for [`Invalidations::confirmed`].
    pub fn submit(&self, write: Write<'_>, owners: &Owners, now: Instant) -> Option<u64> {
        let class = WriteClass::new(write.rule, write.method, write.path);
        let is_urgent = write.is_urgent || self.urgency.lock().try_spend(class, now);
        let mut log = self.log.lock();
        for url in write.urls {
            log.push(ChangedUrl { rule: write.rule.to_owned(), url }, class, now);
        }
        if !is_urgent && !log.has_full_batch() {
            return None;
        }
        let number = log.release(owners, now);
        self.became_due.notify_one();
        (is_urgent && !log.is_confirmed(number)).then_some(number)
    }

    /// Makes all queued URLs due, and returns the number of the last one.
    pub fn release(&self, owners: &Owners, now: Instant) -> u64 {
        self.became_due.notify_one();
        self.log.lock().release(owners, now)
    }

    /// Resolves when every responsive peer has applied the invalidations up to `number`.
    pub async fn confirmed(&self, number: u64) {
        loop {
            let batch_ended = self.batch_ended.notified();
            if self.log.lock().is_confirmed(number) {
                return;
            }
            batch_ended.await;
        }
    }

    /// Resolves when more URLs have become due. Only one task may wait for this.
    pub async fn became_due(&self) {
        self.became_due.notified().await;
    }

    /// Returns the batches to send now. Each must be passed to `confirm` or `retry`.
    pub fn start_batches(&self, now: Instant) -> Vec<Batch> {
        self.log.lock().start_batches(now)
    }

    /// Records that the peer has applied `batch`, and had the URLs at the indexes in `cached`.
    pub fn confirm(&self, batch: &Batch, cached: &[usize]) {
        for class in cached.iter().filter_map(|index| batch.class_at(*index)) {
            self.urgency.lock().refill(class);
        }
        self.confirmed_batches.fetch_add(1, Relaxed);
        self.log.lock().confirm(batch);
        self.batch_ended.notify_waiters();
    }

    /// Records that `batch` has failed. Writes do not wait for its peer until a retry succeeds.
    pub fn retry(&self, batch: &Batch, now: Instant) {
        self.failed_batches.fetch_add(1, Relaxed);
        self.log.lock().retry(batch, now);
        self.batch_ended.notify_waiters();
    }
}
