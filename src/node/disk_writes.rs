//! Tracks the results of disk writes for `status` and the metrics.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// Write counters and the latest error.
#[derive(Debug, Default)]
pub(super) struct DiskWrites {
    written: AtomicU64,
    failed: AtomicU64,
    fault: Mutex<Option<String>>,
}

impl DiskWrites {
    /// Records a write. Returns true for the first failure after a success, and the reverse.
    pub(super) fn record(&self, result: &io::Result<()>) -> bool {
        let count = if result.is_ok() { &self.written } else { &self.failed };
        count.fetch_add(1, Relaxed);
        let fault = result.as_ref().err().map(ToString::to_string);
        let failed = fault.is_some();
        std::mem::replace(&mut *self.fault.lock(), fault).is_some() != failed
    }

    /// The numbers of successful and failed writes.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.written.load(Relaxed), self.failed.load(Relaxed))
    }

    /// The error from the last write, if it failed.
    pub(super) fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }
}
