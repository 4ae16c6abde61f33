//! Lowers the gossip thread's priority while exact limits or a large cluster keep the thread busy.
//!
//! Linux divides the CPU share of a cgroup or session among the CPUs by the weight of the threads
//! that run there. A busy thread at nice -19 would thus starve the workers on other CPUs. In
//! a large cluster, it would also starve the control thread, which must admit the joining nodes,
//! and the gossip threads of other nodes on the host that have already lowered their priority.

use std::time::{Duration, Instant};

use tidegate_net::priority::{
    moderate_thread_priority, raise_thread_priority, reset_thread_priority,
};

use crate::pace::Pace;

/// The thread is busy if this many admissions pass through it within `PERIOD`.
const BUSY_ADMISSIONS: u64 = 200;
const PERIOD: Duration = Duration::from_millis(200);
/// The high priority returns after this long without such a load.
const HOLD_TIME: Duration = Duration::from_secs(1);
/// The high priority returns this long after a large cluster was overloaded. Its work comes in waves.
const OVERLOAD_HOLD_TIME: Duration = Duration::from_secs(10);

/// Sets the priority of the thread that owns it. Dropping it restores the high priority.
pub(super) struct PriorityControl {
    /// Without the permission, a lower priority could not be raised again.
    is_permitted: bool,
    priority: Priority,
    load: Load,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    High,
    Moderate,
    Normal,
}

struct Load {
    since: Instant,
    admissions: u64,
    busy_until: Instant,
    overloaded_until: Instant,
}

impl PriorityControl {
    pub(super) fn new(now: Instant) -> Self {
        let is_permitted = raise_thread_priority().is_ok();
        PriorityControl { is_permitted, priority: Priority::High, load: Load::new(now) }
    }

    /// Adjusts the priority to the cumulative `admissions` that have passed through the thread.
    pub(super) fn update(&mut self, now: Instant, admissions: u64, pace: Pace) {
        self.load.record(now, admissions, pace);
        self.set(self.load.priority(now));
    }

    fn set(&mut self, priority: Priority) {
        if !self.is_permitted || priority == self.priority {
            return;
        }
        self.priority = priority;
        match priority {
            Priority::High => _ = raise_thread_priority(),
            Priority::Moderate => moderate_thread_priority(),
            Priority::Normal => reset_thread_priority(),
        }
    }
}

impl Drop for PriorityControl {
    fn drop(&mut self) {
        self.set(Priority::High);
    }
}

impl Load {
    fn new(now: Instant) -> Self {
        Load { since: now, admissions: 0, busy_until: now, overloaded_until: now }
    }

    fn record(&mut self, now: Instant, admissions: u64, pace: Pace) {
        if pace.may_be_overloaded() {
            self.overloaded_until = now + OVERLOAD_HOLD_TIME;
        }
        let is_reached = admissions - self.admissions >= BUSY_ADMISSIONS;
        if is_reached {
            self.busy_until = now + HOLD_TIME;
        }
        if is_reached || now >= self.since + PERIOD {
            self.since = now;
            self.admissions = admissions;
        }
    }

    fn priority(&self, now: Instant) -> Priority {
        if now < self.busy_until {
            Priority::Moderate
        } else if now < self.overloaded_until {
            Priority::Normal
        } else {
            Priority::High
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::Priority::{High, Moderate, Normal};
    use super::*;

    #[test]
    fn thread_is_busy_until_a_second_after_a_high_rate() {
        let start = time::now();
        let mut load = Load::new(start);
        let samples = [(20, 100), (200, 150), (220, 300), (230, 350), (1200, 360), (1230, 370)];
        let priorities = samples.map(|(ms, total)| {
            let now = start + Duration::from_millis(ms);
            load.record(now, total, Pace::FULL);
            load.priority(now)
        });
        assert_eq!(priorities, [High, High, High, Moderate, Moderate, High]);
    }

    #[test]
    fn priority_is_normal_for_ten_seconds_after_a_large_cluster_has_lagged() {
        for (pace, expected) in [
            (Pace::new(9, 8).with_many_suspects(true), High),
            (Pace::new(99, 1), High),
            (Pace::new(99, 2), Normal),
            (Pace::new(99, 1).with_many_suspects(true), Normal),
        ] {
            let start = time::now();
            let mut load = Load::new(start);
            load.record(start, 0, pace);
            let priorities =
                [9, 10].map(|seconds| load.priority(start + Duration::from_secs(seconds)));
            assert_eq!(priorities, [expected, High]);
        }
    }
}
