//! Feeds response results back into load balancing: failures for the load-aware policies, and
//! latency for `peak_ewma` and adaptive limits.
//!
//! Latency runs from the end of the request to the first byte of the response. It excludes the
//! client's upload time and the length of the response.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_limits::{Ending, Tells};

use crate::upstream::backend::Lease;

/// A longer upload may have left the backend's queue before its end, so its latency would hide that queue.
const MAX_TIMED_UPLOAD: Duration = Duration::from_millis(250);

/// Whether `status` indicates a backend failure. 501 and 505 only reject an unsupported request.
pub(crate) fn is_failure_status(status: u16) -> bool {
    (500..600).contains(&status) && !matches!(status, 501 | 505)
}

impl Lease {
    /// Reports that the complete request was sent. Its result must be reported later.
    pub(crate) fn report_request_sent(&self, sent_at: Instant) {
        if let Some(adaptive) = &self.backend().adaptive {
            adaptive.begin_at(sent_at);
        }
    }

    /// Reports the end of a body whose headers were sent at `started_at`. If an adaptive limit measures
    /// the request, this returns the start of its latency, and its result must be reported later.
    pub(crate) fn report_body_sent(&self, started_at: Instant) -> Option<Instant> {
        let adaptive = self.backend().adaptive.as_ref()?;
        let now = time::now();
        if now > started_at + MAX_TIMED_UPLOAD {
            return None;
        }
        adaptive.begin_at(now);
        Some(now)
    }

    /// Reports a response's status and latency to load balancing and the adaptive concurrency
    /// limit. The response started at `now`. `sent_at` is when the request was completely sent, or
    /// `None` if it was not. A failure status yields no latency sample (`Tells::Nothing`).
    pub(crate) fn report_response(&self, status: u16, now: Instant, sent_at: Option<Instant>) {
        self.record_status(status, now);
        match (is_failure_status(status), sent_at) {
            (false, _) => self.report_response_started(now, sent_at),
            (true, Some(sent_at)) => self.update_adaptive_limit(|| now, sent_at, Tells::Nothing),
            (true, None) => {}
        }
    }

    /// Like [`Lease::report_response`], for a response whose result is known only at its end and is
    /// then reported with [`Lease::report_response_ended`].
    pub(crate) fn report_response_started(&self, now: Instant, sent_at: Option<Instant>) {
        let Some(sent_at) = sent_at else { return };
        if self.backend().measures_latency {
            let latency = now.saturating_duration_since(sent_at);
            self.counters().load.latency.add(self.counters().age(now), latency);
        }
        self.update_adaptive_limit(|| now, sent_at, Tells::Latency);
    }

    /// Reports the final status of a response, after [`Lease::report_response_started`].
    pub(crate) fn report_response_ended(&self, status: u16) {
        self.record_status(status, time::now());
    }

    /// Records a success or a failure for the load-aware policies.
    fn record_status(&self, status: u16, now: Instant) {
        let load = &self.counters().load;
        match is_failure_status(status) {
            true => load.failures.failed(self.counters().age(now)),
            false => load.failures.succeeded(|| self.counters().age(now)),
        }
    }

    /// Reports to the adaptive concurrency limit that a request sent at `sent_at` got no response.
    /// If the client or a timeout `abandoned` it, the elapsed time is a lower bound on the latency.
    /// Otherwise the elapsed time is ignored.
    pub(crate) fn report_no_response(&self, sent_at: Instant, abandoned: bool) {
        self.update_adaptive_limit(
            time::now,
            sent_at,
            if abandoned { Tells::AtLeast } else { Tells::Nothing },
        );
    }

    /// Reports to the adaptive concurrency limit that the client of a request has left. The result of
    /// the request must still be reported.
    pub(crate) fn report_abandoned(&self, sent_at: Instant) {
        if let Some(adaptive) = &self.backend().adaptive {
            adaptive.record_abandoned(time::now(), sent_at);
        }
    }

    /// Reports a finished request to the adaptive concurrency limit, if there is one, and serves
    /// the queue when the limit allows more requests. `sample_kind` states whether the elapsed time
    /// is the latency, a lower bound on it, or meaningless.
    fn update_adaptive_limit(
        &self,
        now: impl FnOnce() -> Instant,
        sent_at: Instant,
        sample_kind: Tells,
    ) {
        let Some(adaptive) = &self.backend().adaptive else { return };
        let (now, load) = (now(), &self.counters().load);
        let sample = Ending { took: now.saturating_duration_since(sent_at), tells: sample_kind };
        if adaptive.end(now, sample, load.own(), 0) {
            self.counters().observer.slot_released();
        }
    }
}
