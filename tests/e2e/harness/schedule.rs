//! Decides which tests may run at the same time.
//!
//! Most tests spend their time waiting, so several run in parallel. A test that uses a fixed name or
//! a heavy tool runs one at a time with the others that use it. A test that measures rates or
//! saturates the CPUs runs alone, after all other waiting tests have finished.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{env, thread};

/// The number of tests in [`Lane::Shared`] that run in parallel.
const MAX_SHARED: usize = 8;

/// A class of tests with its own concurrency limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Up to [`MAX_SHARED`] tests at a time.
    Shared,
    /// One test at a time for each named resource.
    Serial(&'static str),
    /// One test at a time, while no other lane has a running or waiting test.
    Isolated,
}

/// Permission to run a test. Dropping it lets the next test start.
pub(crate) struct TestPermit {
    lane: Lane,
    started_at: Instant,
}

impl TestPermit {
    /// Blocks until a test in `lane` may start.
    pub(super) fn acquire(lane: Lane) -> TestPermit {
        let mut schedule = lock();
        schedule.enqueue(lane);
        while !schedule.try_start(lane) {
            schedule = CHANGED.wait(schedule).unwrap_or_else(PoisonError::into_inner);
        }
        TestPermit { lane, started_at: Instant::now() }
    }
}

impl Drop for TestPermit {
    fn drop(&mut self) {
        lock().finish(self.lane);
        CHANGED.notify_all();
        // `.ci/durations.py` reads these lines. The test runner's own figure includes the wait.
        if env::var_os("TIDEGATE_E2E_DURATIONS").is_some() {
            let (thread, seconds) = (thread::current(), self.started_at.elapsed().as_secs_f64());
            let _ =
                writeln!(io::stdout(), "DURATION {} {seconds:.2}", thread.name().unwrap_or("test"));
        }
    }
}

static SCHEDULE: Mutex<Schedule> = Mutex::new(Schedule::new());
static CHANGED: Condvar = Condvar::new();

fn lock() -> MutexGuard<'static, Schedule> {
    SCHEDULE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Counts {
    waiting: usize,
    running: usize,
}

struct Schedule(BTreeMap<Lane, Counts>);

impl Schedule {
    const fn new() -> Schedule {
        Schedule(BTreeMap::new())
    }

    /// Counts one more test as waiting to start in `lane`.
    fn enqueue(&mut self, lane: Lane) {
        self.counts(lane).waiting += 1;
    }

    /// Marks a waiting test of `lane` as running if the concurrency limits allow it. Returns whether
    /// the test may start.
    fn try_start(&mut self, lane: Lane) -> bool {
        let allowed = self.counts(Lane::Isolated).running == 0
            && match lane {
                Lane::Shared => self.counts(lane).running < MAX_SHARED,
                Lane::Serial(_) => self.counts(lane).running == 0,
                Lane::Isolated => (self.0.iter())
                    .all(|(other, counts)| *other == lane || counts.waiting + counts.running == 0),
            };
        if allowed {
            let counts = self.counts(lane);
            counts.waiting -= 1;
            counts.running += 1;
        }
        allowed
    }

    /// Records that a running test of `lane` has ended.
    fn finish(&mut self, lane: Lane) {
        self.counts(lane).running -= 1;
    }

    /// The numbers of waiting and running tests in `lane`.
    fn counts(&mut self, lane: Lane) -> &mut Counts {
        self.0.entry(lane).or_default()
    }
}

mod tests {
    use super::*;

    /// Queues a test in `lane`, and returns whether it may start immediately.
    fn enqueue_and_start(schedule: &mut Schedule, lane: Lane) -> bool {
        schedule.enqueue(lane);
        schedule.try_start(lane)
    }

    #[test]
    fn each_lane_has_its_own_limit() {
        let mut schedule = Schedule::new();
        assert!((0..MAX_SHARED).all(|_| enqueue_and_start(&mut schedule, Lane::Shared)));
        assert!(!enqueue_and_start(&mut schedule, Lane::Shared));
        assert!(enqueue_and_start(&mut schedule, Lane::Serial("a")));
        assert!(enqueue_and_start(&mut schedule, Lane::Serial("b")));
        assert!(!enqueue_and_start(&mut schedule, Lane::Serial("a")));

        schedule.finish(Lane::Serial("a"));
        assert!(schedule.try_start(Lane::Serial("a")));
        assert!(!schedule.try_start(Lane::Shared));
    }

    #[test]
    fn isolated_test_starts_last_and_blocks_all_others() {
        let mut schedule = Schedule::new();
        let serial = Lane::Serial("a");
        assert!(enqueue_and_start(&mut schedule, serial));
        assert!(!enqueue_and_start(&mut schedule, Lane::Isolated));
        assert!(!enqueue_and_start(&mut schedule, serial));

        schedule.finish(serial);
        assert!(!schedule.try_start(Lane::Isolated), "another test is still waiting");
        assert!(schedule.try_start(serial));
        schedule.finish(serial);
        assert!(schedule.try_start(Lane::Isolated));

        for lane in [Lane::Shared, serial, Lane::Isolated] {
            assert!(!enqueue_and_start(&mut schedule, lane), "{lane:?}");
        }
    }
}
