//! How long a backend has been failing or refusing, which decides whether it keeps its clients.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::health::failover::{FailureRun, Origin, RefusalRun};

/// The current runs of failures and refusals at one address. While nothing fails, a request that
/// is not a sample costs one atomic read.
#[derive(Debug, Default)]
pub(in crate::upstream) struct Trouble {
    /// The successes since the last failure, counted up to 2. A single one can still be taken back.
    successes: AtomicU8,
    /// Allocated on first use, because a node can have many thousands of backends.
    runs: Mutex<Option<Box<Runs>>>,
}

#[derive(Debug, Default)]
struct Runs {
    failures: FailureRun,
    refusals: RefusalRun,
}

impl Trouble {
    #[inline]
    pub(in crate::upstream) fn record_success(&self) {
        let successes = self.successes.load(Relaxed);
        if successes < 2 {
            self.successes.store(successes + 1, Relaxed);
        }
    }

    /// Takes back the success of a response that turned out to be truncated.
    pub(in crate::upstream) fn revert_success(&self) {
        let _ = self.successes.compare_exchange(1, 0, Relaxed, Relaxed);
    }

    /// See [`FailureRun::record`].
    pub(in crate::upstream) fn record_failure(&self, now: Instant) -> Option<u32> {
        let mut runs = self.runs.lock();
        let failures = &mut runs.get_or_insert_default().failures;
        if self.successes.swap(0, Relaxed) > 0 {
            failures.end();
        }
        failures.record(now)
    }

    /// See [`FailureRun::record_served`].
    pub(super) fn record_served(&self, request: u32) {
        self.runs.lock().get_or_insert_default().failures.record_served(request);
    }

    /// See [`FailureRun::record_unserved`].
    pub(super) fn record_unserved(&self, origin: Origin) {
        self.runs.lock().get_or_insert_default().failures.record_unserved(origin);
    }

    /// See [`FailureRun::few_failing_clients`].
    pub(in crate::upstream) fn few_failing_clients(&self) -> Option<Vec<u32>> {
        self.runs.lock().as_ref()?.failures.few_failing_clients()
    }

    /// Makes the failure at `now` the first of its run.
    pub(in crate::upstream) fn restart_failure_run(&self, now: Instant) {
        self.record_success();
        self.record_failure(now);
    }

    /// Whether the latest result is a recent failure.
    pub(in crate::upstream) fn is_failing(&self, now: Instant) -> bool {
        self.successes.load(Relaxed) == 0
            && self.runs.lock().as_ref().is_some_and(|runs| runs.failures.is_current(now))
    }

    /// See [`RefusalRun::record`].
    pub(in crate::upstream) fn record_refusal(&self, grace: Duration, now: Instant) {
        self.runs.lock().get_or_insert_default().refusals.record(grace, now);
    }

    /// Ends the run of refusals, and returns whether it had lasted.
    pub(in crate::upstream) fn end_refusals(&self) -> bool {
        self.runs
            .lock()
            .as_mut()
            .is_some_and(|runs| std::mem::take(&mut runs.refusals).has_lasted())
    }

    /// See [`RefusalRun::has_lasted`].
    pub(in crate::upstream) fn has_lasting_refusals(&self) -> bool {
        self.runs.lock().as_ref().is_some_and(|runs| runs.refusals.has_lasted())
    }
}
