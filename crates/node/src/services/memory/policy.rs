//! Decides which steps keep the node within its memory limit.

use std::time::{Duration, Instant};

use tidegate_config::MaxMemory;
use tidegate_proxy::MemoryPressure::{self, *};

use super::source::MemorySample;

/// A connection that holds less than this is never closed for its size.
pub(super) const MIN_CLOSED_BYTES: usize = 64 * 1024;
/// A connection that has waited less than this for a request is likely to receive one, so it is closed
/// only if such connections are filling the node.
pub(super) const MIN_IDLE_TIME: Duration = Duration::from_secs(2);

/// The automatic limit, in percent of the capacity. The rest is left for the binary, the page cache
/// and growth between two samples.
const AUTO_PERCENT: u64 = 90;
/// How far usage must fall below a step's threshold to end it, in percent of the limit.
const HYSTERESIS_PERCENT: u64 = 5;
/// The usage above which [`MIN_IDLE_TIME`] no longer applies, in percent of the limit.
const URGENT_PERCENT: u64 = 85;
/// The newest idle connections keep this much memory even then, in percent of the limit. Otherwise no
/// client could send its first request.
const SPARED_IDLE_PERCENT: u64 = 5;
/// How long idle connections get to report their state before requests are rejected below the limit.
const IDLE_REPORT_TIME: Duration = Duration::from_millis(250);
/// How long usage must stay low before compression resumes.
const RECOVERY_DELAY: Duration = Duration::from_secs(1);
/// How long the largest process of a node waits before it resets connections, so that the current
/// process can shrink its caches first.
const LARGEST_PROCESS_DELAY: Duration = Duration::from_millis(200);
/// How long the other processes wait. The largest process probably has the largest connections.
const SMALLER_PROCESS_DELAY: Duration = Duration::from_secs(1);
/// The fastest rate at which one worker fills new memory, in bytes per second.
const MAX_GROWTH_PER_WORKER: f64 = 2e9;
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
const MAX_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The node's usage and limit, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Budget {
    pub(super) used: u64,
    pub(super) limit: Option<u64>,
    /// The part of `used` that belongs to the node's other processes.
    pub(super) other_processes: u64,
    /// Whether `used` includes socket buffers.
    pub(super) includes_sockets: bool,
    /// Whether `used` includes a temporary allocation. Connections are then closed only to avoid
    /// rejecting requests.
    pub(super) has_reservation: bool,
}

impl Budget {
    pub(super) fn new(setting: MaxMemory, sample: MemorySample) -> Budget {
        let auto = sample.capacity.map(|capacity| percent(capacity, AUTO_PERCENT));
        let limit = match setting {
            MaxMemory::Off => None,
            MaxMemory::Auto => auto,
            MaxMemory::Bytes(bytes) => Some(bytes.min(sample.capacity.unwrap_or(u64::MAX))),
        };
        // Kernel memory first takes up the room that a lower limit leaves in the cgroup.
        let room = auto.zip(limit).map_or(0, |(auto, limit)| auto.saturating_sub(limit));
        let kernel = sample.kernel.saturating_sub(room);
        let includes_sockets = kernel > 0 && sample.has_socket_buffers;
        let other_processes = sample.other_processes;
        let used = sample.process + other_processes + kernel;
        Budget { used, limit, other_processes, includes_sockets, has_reservation: false }
    }

    /// Whether usage is high enough for `step` to start.
    pub(super) fn starts(&self, step: MemoryPressure) -> bool {
        self.limit.is_some_and(|limit| self.used >= percent(limit, self.threshold_percent(step)))
    }

    /// How many bytes must be freed for `step` to end.
    pub(super) fn excess(&self, step: MemoryPressure) -> u64 {
        self.used.saturating_sub(self.end_of(step))
    }

    /// How many bytes the caches may take back without bringing connections close to being closed.
    pub(super) fn room_for_caches(&self) -> u64 {
        // The room of a temporary allocation is not meant for caches.
        let budget = Budget { has_reservation: false, ..*self };
        budget.end_of(CloseConnections).saturating_sub(self.used)
    }

    /// Whether the node could stop rejecting requests if its other processes exited.
    pub(super) fn fits_without_other_processes(&self) -> bool {
        self.other_processes > 0 && self.without(self.other_processes).excess(RejectRequests) == 0
    }

    /// The budget once `bytes` are freed.
    pub(super) fn without(self, bytes: u64) -> Budget {
        Budget { used: self.used.saturating_sub(bytes), ..self }
    }

    /// How many of the `idle` bytes belong to connections that may be closed regardless of their age.
    pub(super) fn closable_idle(&self, idle: u64) -> u64 {
        self.limit.map_or(0, |limit| idle.saturating_sub(percent(limit, SPARED_IDLE_PERCENT)))
    }

    /// Whether the `idle` bytes justify closing their connections, which fails any request that is
    /// already on its way. Any amount does if the alternative is to reject requests.
    pub(super) fn is_worth_closing_idle(&self, idle: u64, pressure: MemoryPressure) -> bool {
        // Without a minimum, a node that stays just above the end of the step would close them all.
        let min_excess = percent(self.limit.unwrap_or(0), HYSTERESIS_PERCENT);
        pressure == RejectRequests
            || self.starts(RejectRequests)
            || frees_enough(idle, self.excess(CloseConnections).max(min_excess))
    }

    /// How many of the `idle` bytes to free without waiting for [`MIN_IDLE_TIME`].
    pub(super) fn urgent_excess(&self, idle: u64) -> u64 {
        let Some(limit) = self.limit else { return 0 };
        self.used.saturating_sub(percent(limit, URGENT_PERCENT)).min(self.closable_idle(idle))
    }

    /// The time until the next sample, in which `workers` cannot allocate enough to pass the
    /// threshold for closing connections by much.
    pub(super) fn sample_interval(&self, workers: usize) -> Duration {
        let Some(limit) = self.limit else { return MAX_SAMPLE_INTERVAL };
        let room =
            percent(limit, self.threshold_percent(StopCompressing)).saturating_sub(self.used);
        let bytes = room.max(percent(limit, HYSTERESIS_PERCENT));
        Duration::from_secs_f64(bytes as f64 / (MAX_GROWTH_PER_WORKER * workers.max(1) as f64))
            .clamp(MIN_SAMPLE_INTERVAL, MAX_SAMPLE_INTERVAL)
    }

    /// How long this process leaves an excess to the other processes, which see it too.
    fn reset_delay(&self) -> Duration {
        match self.other_processes {
            0 => Duration::ZERO,
            others if others <= self.used / 2 => LARGEST_PROCESS_DELAY,
            _ => SMALLER_PROCESS_DELAY,
        }
    }

    /// The usage at which `step` ends, in bytes.
    fn end_of(&self, step: MemoryPressure) -> u64 {
        let end_percent = self.threshold_percent(step).saturating_sub(HYSTERESIS_PERCENT);
        self.limit.map_or(u64::MAX, |limit| percent(limit, end_percent))
    }

    /// The usage at which `step` starts, in percent of the limit.
    fn threshold_percent(&self, step: MemoryPressure) -> u64 {
        match step {
            Normal => 0,
            StopCompressing => 70,
            CloseConnections if !self.has_reservation => 80,
            CloseConnections | RejectRequests => 95,
        }
    }
}

/// The step that is in force.
#[derive(Debug, Default)]
pub(super) struct PressureState {
    pressure: MemoryPressure,
    /// Since when usage has been low enough to resume compression.
    low_since: Option<Instant>,
    /// When the first step last started.
    started_at: Option<Instant>,
    /// When the closing of connections last started.
    closing_since: Option<Instant>,
}

impl PressureState {
    pub(super) fn pressure(&self) -> MemoryPressure {
        self.pressure
    }

    /// Whether this process may reset connections that are not idle.
    pub(super) fn may_reset(&self, budget: Budget, now: Instant) -> bool {
        match self.pressure {
            Normal | StopCompressing => false,
            CloseConnections => {
                self.closing_since.is_none_or(|since| now >= since + budget.reset_delay())
            }
            RejectRequests => true,
        }
    }

    /// Moves at most one step, so that each step is tried before the next. `closing` is the memory
    /// of the connections that are being closed.
    pub(super) fn update(&mut self, budget: Budget, closing: u64, now: Instant) -> MemoryPressure {
        let is_low = budget.excess(self.pressure) == 0;
        let low_since = self.low_since.take().unwrap_or(now);
        let awaits_reports = self.started_at.is_some_and(|start| now < start + IDLE_REPORT_TIME)
            && budget.limit.is_some_and(|limit| budget.used < limit);
        let must_reject = budget.without(closing).starts(RejectRequests) && !awaits_reports;
        self.pressure = match self.pressure {
            Normal if budget.starts(StopCompressing) => {
                self.started_at = Some(now);
                StopCompressing
            }
            StopCompressing if budget.starts(CloseConnections) => {
                self.closing_since = Some(now);
                CloseConnections
            }
            CloseConnections if must_reject => RejectRequests,
            RejectRequests if is_low => CloseConnections,
            CloseConnections if is_low => StopCompressing,
            StopCompressing if is_low && now >= low_since + RECOVERY_DELAY => Normal,
            StopCompressing if is_low => {
                self.low_since = Some(low_since);
                StopCompressing
            }
            unchanged => unchanged,
        };
        self.pressure
    }
}

/// Whether closing connections that hold `bytes` removes a useful part of `excess`.
pub(super) fn frees_enough(bytes: u64, excess: u64) -> bool {
    bytes >= excess / 10
}

/// How many connections to close to free `excess` bytes. `sizes` are their sizes, largest first.
///
/// The sizes are estimates, so one round closes at most a quarter of the connections. It also stops
/// at those that are much smaller than the largest, which may turn out to have freed enough.
pub(super) fn count_to_close(sizes: &[usize], excess: u64) -> usize {
    let mut freed = 0;
    let is_needed = |size: &&usize| {
        let is_needed = freed < excess && **size >= sizes[0] / 4;
        freed += **size as u64;
        is_needed
    };
    sizes.iter().take(sizes.len().div_ceil(4)).take_while(is_needed).count()
}

fn percent(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    fn budget(used: u64) -> Budget {
        Budget { used, limit: Some(100), ..Budget::default() }
    }

    #[test]
    fn limit_is_derived_from_the_setting_and_the_capacity() {
        let derive = |setting, capacity| {
            let budget = Budget::new(
                setting,
                MemorySample {
                    process: 60,
                    other_processes: 40,
                    kernel: 50,
                    has_socket_buffers: true,
                    capacity,
                },
            );
            (budget.used, budget.limit, budget.includes_sockets)
        };
        assert_eq!(derive(MaxMemory::Auto, Some(1000)), (150, Some(900), true));
        assert_eq!(derive(MaxMemory::Auto, None).1, None);
        assert_eq!(derive(MaxMemory::Off, Some(1000)).1, None);
        assert_eq!(derive(MaxMemory::Bytes(500), Some(1000)), (100, Some(500), false));
        assert_eq!(derive(MaxMemory::Bytes(880), Some(1000)), (130, Some(880), true));
        assert_eq!(derive(MaxMemory::Bytes(5000), Some(1000)).1, Some(1000));
        assert_eq!(derive(MaxMemory::Bytes(5000), None).1, Some(5000));
    }

    #[test]
    fn steps_start_in_order_and_end_with_hysteresis() {
        let (mut state, start) = (PressureState::default(), time::now());
        for (ms, used, expected) in [
            (0, 69, Normal),
            (1, 200, StopCompressing),
            (2, 200, CloseConnections),
            (3, 200, RejectRequests),
            (4, 91, RejectRequests),
            (5, 90, CloseConnections),
            (6, 94, CloseConnections),
            (7, 76, CloseConnections),
            (8, 75, StopCompressing),
            (9, 79, StopCompressing),
            (10, 65, StopCompressing),
            (900, 66, StopCompressing),
            (1100, 65, StopCompressing),
            (2099, 65, StopCompressing),
            (2100, 65, Normal),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(state.update(budget(used), 0, now), expected, "at {ms} ms");
        }
    }

    #[test]
    fn requests_are_admitted_if_closing_connections_frees_enough() {
        let mut state = PressureState { pressure: CloseConnections, ..PressureState::default() };
        assert_eq!(state.update(budget(99), 5, time::now()), CloseConnections);
        assert_eq!(state.update(budget(99), 4, time::now()), RejectRequests);
    }

    #[test]
    fn reservation_defers_closing_until_requests_would_be_rejected() {
        let (mut state, now) = (PressureState::default(), time::now());
        let steps = [94, 94, 95, 90]
            .map(|used| state.update(Budget { has_reservation: true, ..budget(used) }, 0, now));
        assert_eq!(steps, [StopCompressing, StopCompressing, CloseConnections, StopCompressing]);
    }

    #[test]
    fn largest_process_resets_its_connections_first() {
        for (other_processes, first_reset_ms) in [(0, 0), (20, 200), (60, 1000)] {
            let (budget, start) = (Budget { other_processes, ..budget(85) }, time::now());
            let mut state = PressureState { pressure: StopCompressing, ..PressureState::default() };
            assert_eq!(state.update(budget, 0, start), CloseConnections);
            let may_reset = |ms: &u64| state.may_reset(budget, start + Duration::from_millis(*ms));
            assert_eq!((0..2000).find(may_reset), Some(first_reset_ms));
        }
    }

    #[test]
    fn other_processes_are_blamed_only_if_their_exit_helps() {
        let fits = [0, 9, 10].map(|other_processes| {
            Budget { other_processes, ..budget(100) }.fits_without_other_processes()
        });
        assert_eq!(fits, [false, false, true]);
    }

    #[test]
    fn sudden_rise_leaves_time_to_close_idle_connections() {
        let (mut state, start) = (PressureState::default(), time::now());
        let steps = [0, 1, 249, 250]
            .map(|ms| state.update(budget(99), 0, start + Duration::from_millis(ms)));
        assert_eq!(steps, [StopCompressing, CloseConnections, CloseConnections, RejectRequests]);
    }

    #[test]
    fn new_connections_are_closed_only_if_they_fill_the_node() {
        assert_eq!(budget(85).urgent_excess(50), 0);
        assert_eq!(budget(99).urgent_excess(50), 14);
        assert_eq!(budget(99).urgent_excess(8), 3);
        assert_eq!(budget(99).urgent_excess(5), 0);
    }

    #[test]
    fn idle_connections_are_closed_only_for_a_benefit() {
        for (used, idle, pressure, expected) in [
            (751, 4, CloseConnections, false),
            (751, 5, CloseConnections, true),
            (940, 18, CloseConnections, false),
            (940, 19, CloseConnections, true),
            (950, 1, CloseConnections, true),
            (910, 1, RejectRequests, true),
        ] {
            let budget = Budget { limit: Some(1000), ..budget(used) };
            assert_eq!(budget.is_worth_closing_idle(idle, pressure), expected, "{idle} of {used}");
        }
    }

    #[test]
    fn only_the_largest_connections_are_closed() {
        assert_eq!(count_to_close(&[], 100), 0);
        assert_eq!(count_to_close(&[10], 0), 0);
        assert_eq!(count_to_close(&[10], 100), 1);
        assert_eq!(count_to_close(&[10; 40], 20), 2);
        assert_eq!(count_to_close(&[10; 40], 21), 3);
        assert_eq!(count_to_close(&[10; 40], 1000), 10);
        assert_eq!(count_to_close(&[&[100, 50][..], &[10; 40]].concat(), 1000), 2);
    }

    #[test]
    fn sampling_speeds_up_near_the_limit() {
        let interval = |used, limit, workers| {
            Budget { used, limit, ..Budget::default() }.sample_interval(workers).as_millis()
        };
        assert_eq!(interval(0, None, 1), 1000);
        assert_eq!(interval(0, Some(1 << 40), 1), 1000);
        assert_eq!(interval(200_000_000, Some(1_000_000_000), 2), 125);
        assert_eq!(interval(900_000_000, Some(1_000_000_000), 2), 12);
        assert_eq!(interval(0, Some(1 << 20), 2), 2);
    }
}
