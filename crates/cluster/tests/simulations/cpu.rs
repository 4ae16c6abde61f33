//! A CPU budget that all simulated hosts share. Without it, events cost no time, and a simulation
//! cannot show the feedback between late probes and the work that they cause.
//!
//! The costs approximate a release build on a virtual machine with 2 GHz, including the kernel.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The cost of waking the gossip thread, with its timers and maintenance.
pub(crate) const WAKEUP: Duration = Duration::from_micros(80);
/// The cost of sending or receiving a datagram.
pub(crate) const DATAGRAM: Duration = Duration::from_micros(25);
/// The cost of an event or an action on a stream.
pub(crate) const STREAM: Duration = Duration::from_micros(60);
/// The cost per member of rebuilding and publishing the member list or the votes.
pub(crate) const MEMBER: Duration = Duration::from_micros(2);

/// The agent handles at most this many events in one run.
const MAX_BATCH: usize = 64;
/// The events that a host's socket buffers hold.
const MAX_WAITING: usize = 1000;

/// Runs the hosts that have waiting events in turn.
pub(crate) struct Cpu<T> {
    /// The capacity for all hosts together. With `None`, events are handled without a delay.
    pub(crate) cores: Option<f64>,
    /// The CPU time that all hosts have used.
    pub(crate) used: Duration,
    runnable: VecDeque<(usize, VecDeque<T>)>,
    /// When the run in progress ends.
    busy_until: Option<Instant>,
}

impl<T> Cpu<T> {
    pub(crate) fn unlimited() -> Self {
        Cpu { cores: None, used: Duration::ZERO, runnable: VecDeque::new(), busy_until: None }
    }

    /// Queues an event for `host`. A full queue drops it if it `is_lossy`.
    pub(crate) fn push(&mut self, host: usize, event: T, is_lossy: bool) {
        match self.runnable.iter_mut().find(|(runnable, _)| *runnable == host) {
            Some((_, waiting)) if is_lossy && waiting.len() >= MAX_WAITING => {}
            Some((_, waiting)) => waiting.push_back(event),
            None => self.runnable.push_back((host, VecDeque::from([event]))),
        }
    }

    /// When the next host can run, if any is waiting.
    pub(crate) fn next_run(&self, now: Instant) -> Option<Instant> {
        (!self.runnable.is_empty()).then(|| self.busy_until.map_or(now, |until| until.max(now)))
    }

    /// Takes the events of the next run. A host with further events goes to the end of the queue.
    pub(crate) fn take_batch(&mut self) -> Vec<T> {
        let Some((host, mut waiting)) = self.runnable.pop_front() else { return Vec::new() };
        let batch = waiting.drain(..waiting.len().min(MAX_BATCH)).collect();
        if !waiting.is_empty() {
            self.runnable.push_back((host, waiting));
        }
        batch
    }

    /// Accounts for work that starts at `now`, or when the earlier work ends.
    pub(crate) fn charge(&mut self, now: Instant, cost: Duration) {
        self.used += cost;
        if let Some(cores) = self.cores {
            let start = self.busy_until.map_or(now, |until| until.max(now));
            self.busy_until = Some(start + cost.div_f64(cores));
        }
    }
}
