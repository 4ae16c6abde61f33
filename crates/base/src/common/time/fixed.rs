//! Stops the wall clock of one thread, for tests that read dated files.

use std::cell::Cell;

thread_local! {
    static UNIX_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// While this value exists, [`unix_ms`](super::unix_ms) returns a fixed time on its thread.
#[derive(Debug)]
pub struct FixedClock {
    previous: Option<u64>,
}

impl FixedClock {
    /// Stops the clock at `unix_ms`.
    pub fn at(unix_ms: u64) -> FixedClock {
        FixedClock { previous: UNIX_MS.replace(Some(unix_ms)) }
    }
}

impl Drop for FixedClock {
    fn drop(&mut self) {
        UNIX_MS.set(self.previous);
    }
}

pub(super) fn current() -> Option<u64> {
    UNIX_MS.get()
}
