//! Shows other threads how long a thread has been waiting for the disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;

/// The start of the disk operation in progress. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct DiskActivity(Arc<Mutex<Option<Instant>>>);

impl DiskActivity {
    /// Runs `operation` on the calling thread. Tracked operations must not overlap.
    pub fn track<T>(&self, operation: impl FnOnce() -> T) -> T {
        *self.0.lock() = Some(time::now());
        let result = operation();
        *self.0.lock() = None;
        result
    }

    /// Whether an operation has been running for at least `duration`.
    pub fn is_busy_for(&self, now: Instant, duration: Duration) -> bool {
        self.0.lock().is_some_and(|since| now >= since + duration)
    }
}
