//! Learns how many low-priority requests a pool can serve without delaying other requests.
//!
//! A few slow requests can occupy all workers long before a backlog forms. The cap therefore watches
//! a sample of the other requests. It falls multiplicatively when they are late more often than
//! usual, and rises in small steps while they are on time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// At most one request is watched in this time.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// A late request counts in part if it follows the previous one within this many seconds. On a busy
/// site, a short pause or a few long polls in a row would otherwise look like starvation.
const FULL_WEIGHT_INTERVAL: f64 = 0.15;
/// Low priority is suspected only above this multiple of its usual concurrency.
const SURGE_FACTOR: f64 = 2.0;
/// A request is late after this multiple of the usual latency, plus the slack in seconds.
const LATE_FACTOR: f64 = 3.0;
const LATE_SLACK: f64 = 0.1;
/// The share of late requests that is expected while all workers are occupied.
const LATE_SHARE_IF_STARVED: f64 = 0.95;
/// The log-likelihood ratios at which the cap starts, and at which it falls further.
const START_EVIDENCE: f64 = 10.0;
const CUT_EVIDENCE: f64 = 6.0;
const CUT_FACTOR: f64 = 0.6;
/// If this many consecutive cuts do not help, low priority is not the cause.
const MAX_CUTS: u32 = 4;
const RAISE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time to wait for the requests above a new cap to end. They may be streams.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The cap is lifted if no request has reached it for this long.
const UNUSED_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of responses that are needed to know the usual latency.
const MIN_RESPONSES: f64 = 4.0;
/// The usual latency and late share average about this many requests.
const USUAL_SAMPLES: f64 = 64.0;
/// The usual concurrency averages about this many seconds.
const CONCURRENCY_MEMORY: f64 = 20.0;

/// The adaptive limit for the low-priority requests of one node to one pool. In all methods,
/// `concurrency` is the number of those requests in flight.
#[derive(Debug, Default)]
pub struct LowPriorityCap {
    /// The requests that have not been evaluated yet, oldest first.
    watched: VecDeque<Watched>,
    next_watch_at: Option<Instant>,
    usual: Usual,
    evidence: f64,
    cap: Option<Cap>,
}

#[derive(Clone, Copy, Debug)]
struct Watched {
    sent_at: Instant,
    /// The seconds since the previous watched request.
    interval: f64,
    concurrency: u32,
    latency: Option<f64>,
}

/// The behavior of the pool while low priority does no harm.
#[derive(Debug, Default)]
struct Usual {
    latency: f64,
    responses: f64,
    late_share: f64,
    concurrency: f64,
    observed_for: f64,
}

#[derive(Debug)]
struct Cap {
    slots: u32,
    initial_concurrency: u32,
    consecutive_cuts: u32,
    cut_at: Instant,
    changed_at: Instant,
    reached_at: Instant,
}

impl LowPriorityCap {
    /// Records that a request above low priority has been sent.
    pub fn begin(&mut self, sent_at: Instant, concurrency: u32) {
        let due_at = self.next_watch_at.unwrap_or(sent_at);
        if sent_at < due_at {
            return;
        }
        self.next_watch_at = Some(sent_at + WATCH_INTERVAL);
        self.evaluate(sent_at, concurrency);
        let interval = (sent_at - due_at + WATCH_INTERVAL).as_secs_f64();
        self.watched.push_back(Watched { sent_at, interval, concurrency, latency: None });
    }

    /// Records the response to a request above low priority. A request without one counts as late.
    pub fn end(&mut self, sent_at: Instant, now: Instant) {
        let Ok(index) = self.watched.binary_search_by_key(&sent_at, |each| each.sent_at) else {
            return;
        };
        self.watched[index].latency = Some((now - sent_at).as_secs_f64());
    }

    /// Returns whether another low-priority request may be sent.
    pub fn allows(&mut self, now: Instant, concurrency: u32) -> bool {
        self.evaluate(now, concurrency);
        match &mut self.cap {
            Some(cap) if concurrency >= cap.slots => {
                cap.reached_at = now;
                false
            }
            _ => true,
        }
    }

    /// Evaluates the watched requests in the order in which they were sent.
    fn evaluate(&mut self, now: Instant, concurrency: u32) {
        while let Some(&request) = self.watched.front() {
            let latency = request.latency.unwrap_or_else(|| (now - request.sent_at).as_secs_f64());
            let is_late = latency > self.usual.late_after();
            if request.latency.is_none() && !is_late {
                break;
            }
            self.watched.pop_front();
            if self.cap.is_some() {
                self.adjust_cap(request, is_late, now, concurrency);
            } else {
                self.observe_uncapped(request, is_late, now, concurrency);
            }
        }
        let has_other_traffic = self.next_watch_at.is_some_and(|at| now < at + UNUSED_TIMEOUT);
        self.cap.take_if(|cap| !has_other_traffic || now > cap.reached_at + UNUSED_TIMEOUT);
    }

    fn observe_uncapped(
        &mut self,
        request: Watched,
        is_late: bool,
        now: Instant,
        concurrency: u32,
    ) {
        let is_surge = self.usual.is_exceeded_by(request.concurrency);
        // A series of late requests during a surge must not become usual.
        if !is_surge || self.evidence == 0.0 {
            self.usual.learn(request, is_late);
        }
        self.evidence = if is_surge { self.evidence_after(request, is_late) } else { 0.0 };
        if self.evidence >= START_EVIDENCE {
            self.evidence = 0.0;
            self.cap = Some(Cap {
                slots: cut(concurrency.min(request.concurrency)),
                initial_concurrency: concurrency,
                consecutive_cuts: 1,
                cut_at: now,
                changed_at: now,
                reached_at: now,
            });
        }
    }

    fn adjust_cap(&mut self, request: Watched, is_late: bool, now: Instant, concurrency: u32) {
        self.evidence = self.evidence_after(request, is_late).min(CUT_EVIDENCE);
        let Some(cap) = &mut self.cap else { return };
        let is_draining = request.concurrency > cap.slots && now < cap.cut_at + DRAIN_TIMEOUT;
        if request.sent_at < cap.cut_at || is_late && is_draining {
            // The last cut cannot have helped this request, which only delays the next increase.
            self.evidence = CUT_EVIDENCE / 2.0;
        } else if self.evidence == 0.0 {
            cap.raise_if_due(request.sent_at, now);
        } else if self.evidence >= CUT_EVIDENCE {
            self.evidence = 0.0;
            cap.slots = cut(concurrency.min(request.concurrency));
            cap.consecutive_cuts += 1;
            (cap.cut_at, cap.changed_at) = (now, now);
            if cap.consecutive_cuts > MAX_CUTS {
                self.usual.concurrency = cap.initial_concurrency.into();
                self.cap = None;
            }
        }
    }

    /// Adds one request to a CUSUM test of starvation against the usual share of late requests.
    fn evidence_after(&self, request: Watched, is_late: bool) -> f64 {
        let usual_share = self.usual.late_share.clamp(0.05, 0.6);
        if is_late {
            let weight = (request.interval / FULL_WEIGHT_INTERVAL).min(1.0);
            return self.evidence + weight * (LATE_SHARE_IF_STARVED / usual_share).ln();
        }
        (self.evidence + ((1.0 - LATE_SHARE_IF_STARVED) / (1.0 - usual_share)).ln()).max(0.0)
    }
}

impl Usual {
    fn late_after(&self) -> f64 {
        LATE_FACTOR * self.latency + LATE_SLACK
    }

    /// Whether low priority has grown enough to explain late requests.
    fn is_exceeded_by(&self, concurrency: u32) -> bool {
        self.responses >= MIN_RESPONSES
            && self.observed_for > 3.0 * self.late_after()
            && f64::from(concurrency) > SURGE_FACTOR * self.concurrency + 1.0
    }

    fn learn(&mut self, request: Watched, is_late: bool) {
        self.observed_for += request.interval;
        if self.responses >= MIN_RESPONSES {
            self.late_share += (f64::from(is_late) - self.late_share) / (self.responses + 4.0);
        }
        if !is_late {
            self.responses = (self.responses + 1.0).min(USUAL_SAMPLES);
            let weight = request.interval / self.observed_for.min(CONCURRENCY_MEMORY);
            let weight = weight.min(1.0 / self.responses.min(10.0));
            self.concurrency += (f64::from(request.concurrency) - self.concurrency) * weight;
        }
        // A late request counts with its deadline, so long polls hardly change the mean.
        let max_latency = self.late_after().min(DRAIN_TIMEOUT.as_secs_f64());
        let latency = request.latency.unwrap_or(max_latency).min(max_latency);
        self.latency += (latency - self.latency) / self.responses.max(1.0);
    }
}

impl Cap {
    /// Raises a cap that is in use, after a request that was sent at `sent_at` has been on time.
    fn raise_if_due(&mut self, sent_at: Instant, now: Instant) {
        if sent_at > self.changed_at + RAISE_INTERVAL && self.reached_at > self.changed_at {
            self.slots = self.slots.saturating_add(1 + self.slots / 8);
            self.consecutive_cuts = 0;
            self.changed_at = now;
        }
    }
}

fn cut(concurrency: u32) -> u32 {
    ((CUT_FACTOR * f64::from(concurrency)) as u32).max(1)
}
