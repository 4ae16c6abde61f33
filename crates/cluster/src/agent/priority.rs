//! Moderates the gossip thread's priority while exact limits or a large cluster keep the thread busy.
//!
//! Linux divides the CPU share of a cgroup or session among the CPUs by the weight of the threads
//! that run there. A busy thread at nice -19 would thus starve the workers on other CPUs. In
//! a large cluster, it would also starve the control thread, which must admit the joining nodes.

use std::time::{Duration, Instant};

use tidegate_net::priority::{moderate_thread_priority, raise_thread_priority};

use crate::pace::Pace;

/// The thread is busy if this many admissions pass through it within `PERIOD`.
const BUSY_ADMISSIONS: u64 = 200;
const PERIOD: Duration = Duration::from_millis(200);
/// The high priority returns after this long without such a load.
const HOLD_TIME: Duration = Duration::from_secs(1);
/// The high priority returns this long after a large cluster has grown or lagged. Its work comes in waves.
const OVERLOAD_HOLD_TIME: Duration = Duration::from_secs(10);

/// Sets the priority of the thread that owns it. Dropping it restores the high priority.
pub(super) struct PriorityControl {
    /// Without the permission, a lower priority could not be raised again.
    is_permitted: bool,
    is_moderate: bool,
    load: Load,
}

struct Load {
    since: Instant,
    admissions: u64,
    busy_until: Instant,
}

impl PriorityControl {
    pub(super) fn new(now: Instant) -> Self {
        let load = Load { since: now, admissions: 0, busy_until: now };
        PriorityControl { is_permitted: raise_thread_priority().is_ok(), is_moderate: false, load }
    }

    /// Adjusts the priority to the cumulative `admissions` that have passed through the thread.
    pub(super) fn update(&mut self, now: Instant, admissions: u64, pace: Pace) {
        self.load.record_pace(now, pace);
        let is_busy = self.load.is_busy(now, admissions);
        self.set_moderate(is_busy && self.is_permitted);
    }

    fn set_moderate(&mut self, is_moderate: bool) {
        match (std::mem::replace(&mut self.is_moderate, is_moderate), is_moderate) {
            (false, true) => moderate_thread_priority(),
            (true, false) => _ = raise_thread_priority(),
            _ => {}
        }
    }
}

impl Drop for PriorityControl {
    fn drop(&mut self) {
        self.set_moderate(false);
    }
}

impl Load {
    fn record_pace(&mut self, now: Instant, pace: Pace) {
        if pace.service_slowdown() > 1 {
            self.busy_until = now + OVERLOAD_HOLD_TIME;
        }
    }

    fn is_busy(&mut self, now: Instant, admissions: u64) -> bool {
        let is_reached = admissions - self.admissions >= BUSY_ADMISSIONS;
        if is_reached {
            self.busy_until = self.busy_until.max(now + HOLD_TIME);
        }
        if is_reached || now >= self.since + PERIOD {
            self.since = now;
            self.admissions = admissions;
        }
        now < self.busy_until
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn thread_is_busy_until_a_second_after_a_high_rate() {
        let start = time::now();
        let mut load = Load { since: start, admissions: 0, busy_until: start };
        let samples = [(20, 100), (200, 150), (220, 300), (230, 350), (1200, 360), (1230, 370)];
        let busy =
            samples.map(|(ms, total)| load.is_busy(start + Duration::from_millis(ms), total));
        assert_eq!(busy, [false, false, false, true, true, false]);
    }

    #[test]
    fn thread_is_busy_for_ten_seconds_after_a_large_cluster_has_lagged() {
        for (peers, slowdown, expected) in [(9, 8, false), (99, 1, false), (99, 2, true)] {
            let start = time::now();
            let mut load = Load { since: start, admissions: 0, busy_until: start };
            load.record_pace(start, Pace::new(peers, slowdown));
            let busy = [9, 10].map(|seconds| load.is_busy(start + Duration::from_secs(seconds), 0));
            assert_eq!(busy, [expected, false]);
        }
    }
}
