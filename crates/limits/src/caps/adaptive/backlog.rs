//! Separates the requests that may be queued at a backend from the requests that it is serving.
//!
//! A backend starts requests in about the order of their arrival. A response therefore shows that
//! all earlier requests have left the backend's queue, however long they still take. The *backlog*
//! consists of the requests that were sent later, and the earlier ones are *overtaken*. An unusually
//! fast response overtakes nothing, because a cached page or a redirect may bypass the queue.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::Tells;

/// The shared clock starts below this many seconds, which every probe interval divides.
const CLOCK_PERIOD: f64 = 65_536.0;
/// A response may have bypassed the queue if it takes less than this share of the typical latency.
const BYPASS_FRACTION: f64 = 0.125;
/// A response counts with at most this time toward the typical latency. The bound is lower for an
/// overtaken request, so that ordinary pages do not seem unusually fast beside long polls.
const MAX_TYPICAL: f64 = 0.8;
const MAX_TYPICAL_IF_OVERTAKEN: f64 = 0.2;

/// The requests of this node at one backend.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The backlog, oldest first.
    requests: VecDeque<Request>,
    overtaken: u32,
    /// Requests that hold a slot without waiting for a response, such as streams and tunnels.
    streaming: u32,
    typical_latency: f64,
    last_end_at: Instant,
    sampled_at: Instant,
    /// The shared clock at `sampled_at`.
    sample_clock: f64,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    sent_at: Instant,
    is_lost: bool,
}

/// The meaning of a request's end for the backlog.
pub(super) enum Departure {
    Sampled(Sample),
    /// The response was too fast to show the state of the queue.
    Bypassed,
    /// The request left the backlog without a response.
    Failed,
    /// The request had already left the backlog.
    Overtaken,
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
    pub(super) sent_at: Instant,
    /// The number of requests that left the backlog with this response.
    pub(super) cleared: f64,
    pub(super) backlog: f64,
    /// The number of requests that were waiting for a response, including this one.
    pub(super) concurrency: u32,
    /// Whether the client had already left.
    pub(super) is_lost: bool,
}

/// A request in the backlog that has timed out, or whose client has left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    pub(super) waited: f64,
    pub(super) backlog: f64,
    /// The age of the oldest request in the backlog.
    pub(super) backlog_age: f64,
}

impl Sample {
    /// Whether all earlier requests have ended.
    pub(super) fn is_in_order(&self) -> bool {
        f64::from(self.concurrency) == self.backlog + 1.0
    }
}

impl Backlog {
    pub(super) fn new(now: Instant, phase: Duration) -> Self {
        Backlog {
            requests: VecDeque::new(),
            overtaken: 0,
            streaming: 0,
            typical_latency: 0.0,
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

    /// Adds a request, and returns the previous size of the backlog.
    pub(super) fn begin(&mut self, sent_at: Instant) -> usize {
        let request = Request { sent_at, is_lost: false };
        if self.requests.back().is_none_or(|last| last.sent_at <= sent_at) {
            self.requests.push_back(request);
        } else {
            self.requests.insert(self.count_until(sent_at), request);
        }
        self.requests.len() - 1
    }

    pub(super) fn is_overtaken(&self, sent_at: Instant) -> bool {
        self.count_until(sent_at) == 0
    }

    /// Marks a request as lost. Returns `None` if it was overtaken or is already marked.
    pub(super) fn mark_lost(&mut self, now: Instant, sent_at: Instant) -> Option<Loss> {
        let index = self.count_until(sent_at).checked_sub(1)?;
        if std::mem::replace(&mut self.requests[index].is_lost, true) {
            return None;
        }
        Some(Loss {
            waited: (now - sent_at).as_secs_f64(),
            backlog: self.requests.len() as f64,
            backlog_age: (now - self.requests[0].sent_at).as_secs_f64(),
        })
    }

    /// Removes a request. Follow it with [`Backlog::reconcile`].
    pub(super) fn end(
        &mut self,
        now: Instant,
        sent_at: Instant,
        latency: f64,
        sample_kind: Tells,
    ) -> Departure {
        self.last_end_at = now;
        let position = self.count_until(sent_at);
        let has_response = sample_kind == Tells::Latency;
        if has_response {
            let max = if position == 0 { MAX_TYPICAL_IF_OVERTAKEN } else { MAX_TYPICAL };
            self.typical_latency += (latency.min(max) - self.typical_latency) / 16.0;
        }
        if position == 0 {
            self.overtaken = self.overtaken.saturating_sub(1);
            return Departure::Overtaken;
        }
        if has_response && latency >= BYPASS_FRACTION * self.typical_latency {
            return Departure::Sampled(self.take_sample(now, latency, position));
        }
        self.requests.remove(position - 1);
        if has_response { Departure::Bypassed } else { Departure::Failed }
    }

    /// Derives the number of streams, and forgets requests whose end was never reported.
    pub(super) fn reconcile(&mut self, in_flight: u32) {
        let outside_backlog = in_flight.saturating_sub(self.requests.len() as u32);
        self.overtaken = self.overtaken.min(outside_backlog);
        // A response starts at most one stream. Any further requests are still connecting.
        self.streaming = (outside_backlog - self.overtaken).min(self.streaming + 1);
    }

    fn count_until(&self, sent_at: Instant) -> usize {
        self.requests.partition_point(|request| request.sent_at <= sent_at)
    }

    /// Removes the first `cleared` requests, of which the last has received a response.
    fn take_sample(&mut self, now: Instant, latency: f64, cleared: usize) -> Sample {
        let Request { sent_at, is_lost } = self.requests[cleared - 1];
        for _ in 0..cleared {
            self.requests.pop_front();
        }
        self.overtaken += cleared as u32 - 1;
        let at = self.clock(now);
        let interval = at - self.sample_clock;
        self.sample_clock = at;
        self.sampled_at = self.sampled_at.max(now);
        let backlog = self.requests.len() as f64;
        let concurrency = self.requests.len() as u32 + self.overtaken + 1;
        Sample {
            at,
            latency,
            interval,
            sent_at,
            cleared: cleared as f64,
            backlog,
            concurrency,
            is_lost,
        }
    }
}
