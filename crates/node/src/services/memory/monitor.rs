//! The thread that samples memory usage and applies the policy. It never waits for a worker or for
//! the control runtime, so overload cannot delay it.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::Mutex;
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::metrics::Sink;
use tidegate_base::common::{NodeName, time};
use tidegate_config::MaxMemory;
use tidegate_net::raise_thread_priority;
use tidegate_proxy::MemoryPressure::{self, *};
use tidegate_proxy::{IdleMemory, MemoryControl};

use super::policy::{
    Budget, MIN_CLOSED_BYTES, MIN_IDLE_TIME, PressureState, count_to_close, frees_enough,
};
use super::source::{MemorySample, MemorySource};

const LOG_TARGET: &str = "tidegate::node::memory::monitor";

/// How often freed memory is returned to the system while no connections are being closed.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// A search that finds no connection to close is followed by a pause of this many times its
/// duration, which bounds its CPU use on a node with many idle connections.
const SEARCH_PAUSE_FACTOR: u32 = 10;
/// How long a reservation still applies after it is dropped, so that a response can be sent and freed.
const RESERVATION_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The node's handle to the thread, which stops when this is dropped.
pub(crate) struct MemoryMonitor {
    updates: mpsc::Sender<Update>,
    /// Has the capacity of the host or the cgroup.
    first_sample: MemorySample,
    status: Arc<Mutex<Status>>,
    /// Declared after `updates`, because dropping the sender stops the thread.
    _thread: JoinOnDrop,
}

/// A message to the thread.
enum Update {
    Setting(MaxMemory),
    /// These processes belong to the node too.
    Processes(Vec<u32>),
}

/// The thread holds a reference to the access log, which is flushed only when it is dropped.
struct JoinOnDrop(Option<thread::JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        let _ = self.0.take().map(thread::JoinHandle::join);
    }
}

/// Keeps the node from closing connections because of a temporary allocation.
pub(crate) struct MemoryReservation(Arc<Mutex<Status>>);

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        let mut status = self.0.lock();
        status.reservations -= 1;
        status.grace_period_end = Some(time::now() + RESERVATION_GRACE_PERIOD);
    }
}

/// Logs the limit. This is a macro, because the level of an event must be a constant.
macro_rules! log_limit {
    ($level:ident, $limit:expr) => {
        match $limit {
            Some(bytes) => tracing::$level!(target: LOG_TARGET, bytes, "memory limit"),
            None => tracing::$level!(target: LOG_TARGET, "no memory limit"),
        }
    };
}

/// The state that the thread shares with the node.
#[derive(Clone, Copy, Default)]
struct Status {
    budget: Budget,
    pressure: MemoryPressure,
    /// How often each step has started, indexed by [`MemoryPressure`].
    starts: [u64; 4],
    reservations: usize,
    /// When the last dropped reservation stops applying.
    grace_period_end: Option<Instant>,
}

impl MemoryMonitor {
    /// Starts to enforce `setting` on the `workers` threads behind `control`.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn start(
        setting: MaxMemory,
        mut source: Box<dyn MemorySource>,
        (control, workers): (MemoryControl, usize),
        (events, node): (EventSink, NodeName),
    ) -> io::Result<MemoryMonitor> {
        let now = time::now();
        let first_sample = source.sample(now);
        let budget = Budget::new(setting, first_sample);
        // Only a later change of the limit is logged at the default level.
        log_limit!(debug, budget.limit);
        let status = Arc::new(Mutex::new(Status { budget, ..Status::default() }));
        let monitor = MonitorThread {
            setting,
            source,
            control,
            workers,
            events,
            node,
            status: Arc::clone(&status),
            state: PressureState::default(),
            reported: Normal,
            are_caches_shrunk: false,
            next_release: now,
            next_search: now,
        };
        let (updates, receiver) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("memory".to_owned())
            .spawn(move || monitor.run(&receiver))?;
        Ok(MemoryMonitor { updates, first_sample, status, _thread: JoinOnDrop(Some(thread)) })
    }

    /// Applies the setting of a reloaded configuration.
    pub(crate) fn configure(&self, setting: MaxMemory) {
        // The thread runs for as long as this sender exists.
        let _ = self.updates.send(Update::Setting(setting));
    }

    /// Counts the memory of these processes against the limit too, until they exit.
    pub(crate) fn share_limit_with(&self, pids: Vec<u32>) {
        let _ = self.updates.send(Update::Processes(pids));
    }

    /// Whether the node rejects requests, and would not do so without its other processes.
    pub(crate) fn rejects_because_of_other_processes(&self) -> bool {
        let Status { budget, pressure, .. } = *self.status.lock();
        pressure == RejectRequests && budget.fits_without_other_processes()
    }

    /// The limit in bytes that `setting` results in.
    pub(crate) fn limit(&self, setting: MaxMemory) -> Option<u64> {
        Budget::new(setting, self.first_sample).limit
    }

    /// Admits a temporary allocation of `bytes`, unless it would make the node reject requests.
    /// Callers must take turns, because only memory that is already allocated counts as used.
    pub(crate) fn reserve(&self, bytes: u64) -> Option<MemoryReservation> {
        let mut status = self.status.lock();
        let expected = Budget { used: status.budget.used + bytes, ..status.budget };
        if expected.starts(RejectRequests) {
            return None;
        }
        status.reservations += 1;
        Some(MemoryReservation(Arc::clone(&self.status)))
    }

    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        let Status { budget, pressure, starts, .. } = *self.status.lock();
        let help = "Memory that counts against the memory limit.";
        out.gauge("tidegate_memory_used_bytes", help, &[], budget.used as f64);
        let help = "The memory limit in effect, or 0 if there is none.";
        out.gauge("tidegate_memory_limit_bytes", help, &[], budget.limit.unwrap_or(0) as f64);
        for step in [StopCompressing, CloseConnections, RejectRequests] {
            let labels = &[("step", step.label())];
            let help = "1 while the node takes this step to stay within its memory limit.";
            out.flag("tidegate_memory_pressure", help, labels, pressure >= step);
            let help = "Times that the node started this step to stay within its memory limit.";
            out.counter("tidegate_memory_steps_total", help, labels, starts[step as usize]);
        }
    }
}

struct MonitorThread {
    setting: MaxMemory,
    source: Box<dyn MemorySource>,
    control: MemoryControl,
    workers: usize,
    events: EventSink,
    node: NodeName,
    status: Arc<Mutex<Status>>,
    state: PressureState,
    /// The highest step that was logged since usage was last normal.
    reported: MemoryPressure,
    are_caches_shrunk: bool,
    next_release: Instant,
    next_search: Instant,
}

impl MonitorThread {
    fn run(mut self, updates: &mpsc::Receiver<Update>) {
        // Without the privilege, the scheduler still favors a thread that mostly sleeps.
        let _ = raise_thread_priority();
        loop {
            match updates.recv_timeout(self.check(time::now())) {
                Ok(Update::Setting(setting)) => self.setting = setting,
                Ok(Update::Processes(pids)) => {
                    pids.into_iter().for_each(|pid| self.source.add_process(pid));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Measures the usage and acts on it. Returns the time until the next check.
    fn check(&mut self, now: Instant) -> Duration {
        // Read before sampling. Otherwise, a connection that ends in between would count as used but
        // not as closing.
        let closing = self.control.closing_bytes() as u64;
        let mut idle = self.control.idle_memory();
        let budget = self.measure(now);
        self.control.set_limit(budget.limit);
        let previous = self.state.pressure();
        let must_free = previous >= CloseConnections || budget.starts(CloseConnections);
        if must_free {
            idle = self.close_idle(idle, budget.without(closing), now);
        }
        let closing = closing + idle.closing;
        // No response is evicted and no transfer is cut for memory that idle connections can free.
        let remaining = budget.without(closing + budget.closable_idle(idle.open));
        let excess = if must_free { remaining.excess(CloseConnections) } else { 0 };
        let evicted = self.resize_caches(excess, budget, now);
        let pressure = self.state.update(budget.without(evicted), closing, now);
        if pressure != previous {
            self.control.set_pressure(pressure);
        }
        // Transfers are cut only when the caches have nothing left to evict.
        if evicted == 0 && self.state.may_reset(budget, now) && now >= self.next_search {
            self.close_largest(excess, budget);
        }
        self.report(budget, pressure);
        match pressure == previous {
            true => budget.sample_interval(self.workers),
            // The next step may be due as well.
            false => Duration::ZERO,
        }
    }

    /// Samples the usage. Near the limit, it first returns freed memory to the kernel, so that this
    /// memory does not trigger a step.
    fn measure(&mut self, now: Instant) -> Budget {
        let budget = self.sample(now);
        let is_closing = self.state.pressure() >= CloseConnections;
        let may_close = is_closing || budget.starts(CloseConnections);
        let is_near_limit = self.state.pressure() > Normal || budget.starts(StopCompressing);
        let may_reject = self.state.pressure() < RejectRequests && budget.starts(RejectRequests);
        if may_reject
            || may_close && now >= self.next_search
            || is_near_limit && now >= self.next_release
        {
            self.next_release = now + RELEASE_INTERVAL;
            self.source.release();
            return self.sample(now);
        }
        budget
    }

    fn sample(&mut self, now: Instant) -> Budget {
        let budget = Budget::new(self.setting, self.source.sample(now));
        // Read after sampling, so that no sample includes an allocation without its reservation.
        let Status { reservations, grace_period_end, .. } = *self.status.lock();
        let has_reservation = reservations > 0 || grace_period_end.is_some_and(|end| now < end);
        Budget { has_reservation, ..budget }
    }

    /// Closes HTTP connections without a request in flight, oldest first. Returns the updated `idle`.
    fn close_idle(&mut self, idle: IdleMemory, budget: Budget, now: Instant) -> IdleMemory {
        let budget = budget.without(idle.closing);
        let excess = match budget.is_worth_closing_idle(idle.open, self.state.pressure()) {
            true => budget.excess(CloseConnections),
            false => 0,
        };
        // First close the connections that have been idle for `MIN_IDLE_TIME`. If usage remains
        // critical, close more recently used ones too.
        let mut selected = self.control.close_idle(excess, now - MIN_IDLE_TIME);
        let urgent = budget.without(selected).urgent_excess(idle.open.saturating_sub(selected));
        selected += self.control.close_idle(urgent, now);
        let closing = idle.closing + selected;
        if closing > 0 {
            // The next sample must show what they have freed, or too many would be closed.
            self.next_release = now;
        }
        IdleMemory { open: idle.open.saturating_sub(selected), closing }
    }

    /// Evicts `excess` bytes of cached responses, or lets the caches grow again if there is room.
    /// Returns the size of the evicted responses.
    fn resize_caches(&mut self, excess: u64, budget: Budget, now: Instant) -> u64 {
        if excess == 0 {
            if self.are_caches_shrunk && budget.room_for_caches() > 0 {
                self.are_caches_shrunk = self.control.regrow_caches(budget.room_for_caches());
            }
            return 0;
        }
        self.are_caches_shrunk = true;
        let evicted = self.control.shrink_caches(excess);
        if evicted > 0 {
            // The next sample must show what that has freed, or too much would be evicted.
            self.next_release = now;
        }
        evicted
    }

    /// Closes the largest connections, to free up to `excess` bytes.
    fn close_largest(&mut self, excess: u64, budget: Budget) {
        if excess == 0 {
            return;
        }
        let started = time::now();
        let mut holders = self.control.holders(MIN_CLOSED_BYTES, budget.includes_sockets);
        let total: u64 = holders.iter().map(|holder| holder.bytes as u64).sum();
        // If almost all of the excess is held elsewhere, closing would only break healthy transfers.
        let is_futile = self.state.pressure() < RejectRequests && !frees_enough(total, excess);
        if holders.is_empty() || is_futile {
            self.next_search = started + (time::now() - started) * SEARCH_PAUSE_FACTOR;
            return;
        }
        holders.sort_unstable_by_key(|holder| Reverse(holder.bytes));
        let sizes: Vec<_> = holders.iter().map(|holder| holder.bytes).collect();
        for holder in &holders[..count_to_close(&sizes, excess)] {
            self.control.close(holder);
        }
    }

    /// Updates the metrics. Each step is logged once until usage is normal again, because the steps
    /// alternate many times per second under sustained overload.
    fn report(&mut self, budget: Budget, pressure: MemoryPressure) {
        let mut status = self.status.lock();
        let previous = *status;
        status.starts[pressure as usize] += u64::from(pressure > previous.pressure);
        (status.budget, status.pressure) = (budget, pressure);
        drop(status);
        if budget.limit != previous.budget.limit {
            log_limit!(info, budget.limit);
        }
        let is_news = pressure > self.reported || pressure == Normal && self.reported > Normal;
        if !is_news {
            return;
        }
        self.reported = pressure;
        let (used, limit, node) = (budget.used, budget.limit, &self.node);
        let action = match pressure {
            Normal => {
                tracing::info!(target: LOG_TARGET, used, limit, "memory usage is normal again");
                let text = format!("{node} has enough memory again");
                return self.events.tell(EventKind::MemoryRecovered, node, text);
            }
            StopCompressing => "has stopped compressing responses",
            CloseConnections => "is closing idle and large connections",
            RejectRequests => "is rejecting new requests",
        };
        tracing::warn!(target: LOG_TARGET, step = pressure.label(), used, limit, "memory usage is near the limit");
        let [used, limit] = [used, limit.unwrap_or(0)].map(|bytes| bytes >> 20);
        let text = format!("{node} uses {used} of {limit} MiB of memory and {action}");
        self.events.tell(EventKind::MemoryPressure, node, text);
    }
}
