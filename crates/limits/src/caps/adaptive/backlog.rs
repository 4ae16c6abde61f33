//! Separates the requests that may be queued at a backend from the requests that it is serving.
//!
//! A backend starts requests in about the order of their arrival. A response therefore shows that
//! all earlier requests have left the backend's queue, however long they still take. The *backlog*
//! consists of the requests that were sent later, and the earlier ones are *overtaken*.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::{Ending, Tells};

/// The shared clock starts below this many seconds, which every probe interval divides.
const CLOCK_PERIOD: f64 = 65_536.0;

/// The requests of this node at one backend.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The send times of the backlog, in ascending order.
    sent_at: VecDeque<Instant>,
    overtaken: u32,
    /// Requests that hold a slot without waiting for a response, such as streams and tunnels.
    streaming: u32,
    sent_since_sample: u32,
    last_end_at: Instant,
    sampled_at: Instant,
    /// The shared clock at `sampled_at`.
    sample_clock: f64,
}

/// The response to a request in the backlog. An overtaken request yields no sample, because its
/// latency reflects its own work.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The time on a clock that all nodes share.
    pub(super) at: f64,
    pub(super) latency: f64,
    /// The time since the previous sample.
    pub(super) interval: f64,
    /// The number of requests that joined the backlog in `interval`.
    pub(super) sent: f64,
    /// The number of requests that left the backlog with this response.
    pub(super) cleared: f64,
    pub(super) backlog: f64,
    pub(super) overtaken: f64,
}

impl Backlog {
    pub(super) fn new(now: Instant, phase: Duration) -> Self {
        Backlog {
            sent_at: VecDeque::new(),
            overtaken: 0,
            streaming: 0,
            sent_since_sample: 0,
            last_end_at: now,
            sampled_at: now,
            sample_clock: phase.as_secs_f64() % CLOCK_PERIOD,
        }
    }

    pub(super) fn last_end_at(&self) -> Instant {
        self.last_end_at
    }

    /// Converts `now` to the clock of [`Sample::at`].
    pub(super) fn clock(&self, now: Instant) -> f64 {
        self.sample_clock + now.saturating_duration_since(self.sampled_at).as_secs_f64()
    }

    /// The number of in-flight requests outside the backlog.
    pub(super) fn in_service(&self) -> u32 {
        self.overtaken + self.streaming
    }

    /// Counts the requests of an old process. Like streams, they end without a report.
    pub(super) fn inherit_in_service(&mut self, count: u32) {
        self.streaming = count;
    }

    pub(super) fn begin(&mut self, sent_at: Instant) {
        self.sent_since_sample = self.sent_since_sample.saturating_add(1);
        if self.sent_at.back().is_none_or(|last| *last <= sent_at) {
            self.sent_at.push_back(sent_at);
        } else {
            self.sent_at.insert(self.count_until(sent_at), sent_at);
        }
    }

    /// Removes a request, which `in_flight` still includes.
    pub(super) fn end(&mut self, now: Instant, ending: Ending, in_flight: u32) -> Option<Sample> {
        self.last_end_at = now;
        let position = self.count_until(now.checked_sub(ending.took).unwrap_or(now));
        let is_sample = position > 0 && ending.tells == Tells::Latency;
        if is_sample {
            for _ in 0..position {
                self.sent_at.pop_front();
            }
            self.overtaken += position as u32 - 1;
        } else if position > 0 {
            self.sent_at.remove(position - 1);
        } else {
            self.overtaken = self.overtaken.saturating_sub(1);
        }
        self.reconcile(in_flight.saturating_sub(1));
        is_sample.then(|| self.take_sample(now, ending.took, position as u32))
    }

    fn count_until(&self, sent_at: Instant) -> usize {
        self.sent_at.partition_point(|other| *other <= sent_at)
    }

    /// Derives the number of streams, and forgets requests whose end was never reported.
    fn reconcile(&mut self, in_flight: u32) {
        let outside_backlog = in_flight.saturating_sub(self.sent_at.len() as u32);
        self.overtaken = self.overtaken.min(outside_backlog);
        // A response starts at most one stream. Any further requests are still connecting.
        self.streaming = (outside_backlog - self.overtaken).min(self.streaming + 1);
    }

    fn take_sample(&mut self, now: Instant, latency: Duration, cleared: u32) -> Sample {
        let at = self.clock(now);
        let interval = at - self.sample_clock;
        self.sample_clock = at;
        self.sampled_at = self.sampled_at.max(now);
        Sample {
            at,
            latency: latency.as_secs_f64(),
            interval,
            sent: std::mem::take(&mut self.sent_since_sample).into(),
            cleared: cleared.into(),
            backlog: f64::from(self.sent_at.len() as u32),
            overtaken: self.overtaken.into(),
        }
    }
}
