//! Decides when a node polls its limiters, and paces the datagrams of the usage protocol.

use std::time::{Duration, Instant};

use crate::grid::{GRID_STEP, Grid};

/// Interval between polls for urgent reports while there is traffic.
pub(super) const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between polls for overdue reservations.
pub(super) const RESERVATION_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this long without traffic, usage is polled only once per interval, or when it is urgent.
pub(super) const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The maximum time between two runs while messages arrive, so that a longer gap indicates a stall.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
/// After a heartbeat that is this late, the node uses that interval for `ALERT_TIME` even if it is
/// idle. An idle node otherwise runs only on the grid, which leaves less margin before a stall.
const LATE_HEARTBEAT: Duration = Duration::from_millis(15);
const ALERT_TIME: Duration = Duration::from_secs(5);
/// Sustained interval between datagrams. Under more load, messages are batched instead.
const DATAGRAM_INTERVAL: Duration = Duration::from_micros(160);
/// How far sending may run ahead of that interval.
const PACING_BURST: Duration = Duration::from_millis(30);

#[derive(Debug)]
pub(super) struct Schedule {
    /// The maximum time between reports of a changing key.
    interval: Duration,
    grid: Grid,
    last_poll: Instant,
    next_poll: Instant,
    next_interval: Instant,
    last_traffic: Option<Instant>,
    last_run: Instant,
    alert_until: Instant,
    /// When the datagrams sent so far would have been sent at the sustained rate.
    paced_until: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant, interval: Duration) -> Self {
        Schedule {
            interval,
            grid: Grid::new(now),
            last_poll: now,
            next_poll: now,
            next_interval: now,
            last_traffic: None,
            last_run: now,
            alert_until: now,
            paced_until: now,
        }
    }

    pub(super) fn next_poll(&self) -> Instant {
        self.next_poll
    }

    /// Schedules the next poll as early as the minimum poll interval allows.
    pub(super) fn poll_soon(&mut self, now: Instant) {
        self.poll_by(now.max(self.last_poll + BUSY_POLL_INTERVAL));
    }

    pub(super) fn poll_by(&mut self, deadline: Instant) {
        self.next_poll = self.next_poll.min(deadline);
    }

    /// Keeps the polls frequent for a while.
    pub(super) fn record_traffic(&mut self, now: Instant) {
        self.last_traffic = Some(now);
    }

    /// Returns how late the poll is, or `None` if no poll is due.
    pub(super) fn start_poll(&mut self, now: Instant) -> Option<Duration> {
        let lateness = now.checked_duration_since(self.next_poll)?;
        self.last_poll = now;
        Some(lateness)
    }

    /// Schedules the poll that follows the current one.
    pub(super) fn finish_poll(&mut self, now: Instant, is_busy: bool) {
        let has_traffic = self.last_traffic.is_some_and(|at| now.duration_since(at) < IDLE_AFTER);
        if is_busy || has_traffic {
            self.next_poll = now + BUSY_POLL_INTERVAL;
        } else {
            self.next_poll = self.grid.floor(now + self.interval).max(now + self.interval / 2);
            self.next_interval = self.next_interval.min(self.next_poll);
        }
    }

    /// Whether a poll must report all changed keys, and not only the urgent ones.
    pub(super) fn has_interval_elapsed(&self, now: Instant) -> bool {
        now >= self.next_interval
    }

    /// Starts the next interval. It ends with the next poll if reports have exceeded the budget.
    pub(super) fn start_interval(&mut self, now: Instant, has_more_reports: bool) {
        self.next_interval =
            now + if has_more_reports { BUSY_POLL_INTERVAL } else { self.interval };
    }

    /// Schedules an immediate poll that reports all changed keys.
    pub(super) fn end_interval(&mut self, now: Instant) {
        self.poll_by(now);
        self.next_interval = now;
    }

    pub(super) fn last_run(&self) -> Instant {
        self.last_run
    }

    /// The latest time for the next run, so that a longer gap indicates a stall.
    pub(super) fn next_heartbeat(&self) -> Instant {
        let is_alert = self.last_run < self.alert_until;
        self.grid.next(self.last_run, if is_alert { HEARTBEAT_INTERVAL } else { GRID_STEP })
    }

    /// Keeps the heartbeats frequent for a while.
    pub(super) fn record_message(&mut self, now: Instant) {
        self.alert_until = self.alert_until.max(now + IDLE_AFTER);
    }

    /// Records that this node is running, and returns the time since its previous run.
    pub(super) fn record_run(&mut self, now: Instant) -> Duration {
        if now > self.next_heartbeat() + LATE_HEARTBEAT {
            self.alert_until = now + ALERT_TIME;
        }
        now.saturating_duration_since(std::mem::replace(&mut self.last_run, now))
    }

    /// The earliest time at which the usage protocol may send again.
    pub(super) fn next_send(&self) -> Instant {
        self.paced_until.checked_sub(PACING_BURST).unwrap_or(self.last_run)
    }

    pub(super) fn record_sent(&mut self, now: Instant, datagrams: usize) {
        self.paced_until = self.paced_until.max(now) + DATAGRAM_INTERVAL * datagrams as u32;
    }
}
