//! The per-node limit on concurrent requests in one pool.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Counts the leases of all backends of a pool. The count persists across reloads.
#[derive(Clone, Debug)]
pub(super) struct RequestCap {
    count: Arc<AtomicU32>,
    most: u32,
}

impl RequestCap {
    /// A limit of `most` that shares its count with the previous pool.
    pub(super) fn new(most: NonZeroU32, before: Option<&RequestCap>) -> Self {
        let count = before.map(|before| Arc::clone(&before.count)).unwrap_or_default();
        RequestCap { count, most: most.get() }
    }

    pub(super) fn is_reached(&self) -> bool {
        self.count.load(Ordering::Relaxed) >= self.most
    }

    /// Counts one more request, unless the limit is reached.
    pub(super) fn acquire(&self) -> bool {
        let more = |count: u32| (count < self.most).then_some(count + 1);
        self.count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).is_ok()
    }

    pub(super) fn release(&self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}
