//! Feeds response results back into load balancing: failures for the load-aware policies, and
//! latency for `peak_ewma` and adaptive limits.
//!
//! Latency runs from the end of the request to the first byte of the response. It excludes the
//! client's upload time and the length of the response.

use std::time::Instant;

use super::backend::Lease;
use crate::base::time;
use crate::traffic::{Ending, Tells};

/// Whether `status` indicates a backend failure. 501 and 505 only reject an unsupported request.
fn is_failure(status: u16) -> bool {
    (500..600).contains(&status) && !matches!(status, 501 | 505)
}

impl Lease {
    /// Reports that the complete request was sent. Its result must be reported later.
    pub(crate) fn asked(&self) {
        if let Some(adaptive) = &self.backend().adaptive {
            adaptive.begin();
        }
    }

    /// Reports a response that started at `now`. `asked` is when the request was complete, if it
    /// was.
    pub(crate) fn answered(&self, status: u16, now: Instant, asked: Option<Instant>) {
        self.judge(status, now);
        match (is_failure(status), asked) {
            (false, _) => self.answering(now, asked),
            (true, Some(asked)) => self.ended(|| now, asked, Tells::Nothing),
            (true, None) => {}
        }
    }

    /// Like [`Lease::answered`], for a response whose result is known only at its end and is then
    /// reported with [`Lease::answer_ended`].
    pub(crate) fn answering(&self, now: Instant, asked: Option<Instant>) {
        let Some(asked) = asked else { return };
        if self.backend().measures_latency {
            let took = now.saturating_duration_since(asked);
            self.counters().load.latency.add(self.counters().age(now), took);
        }
        self.ended(|| now, asked, Tells::Latency);
    }

    /// Reports the final status of such a response.
    pub(crate) fn answer_ended(&self, status: u16) {
        self.judge(status, time::now());
    }

    fn judge(&self, status: u16, now: Instant) {
        let load = &self.counters().load;
        match is_failure(status) {
            true => load.failures.failed(self.counters().age(now)),
            false => load.failures.succeeded(|| self.counters().age(now)),
        }
    }

    /// Reports that a request completed at `asked` got no response. `late` means that the client or
    /// a timeout gave up on it.
    pub(crate) fn unanswered(&self, asked: Instant, late: bool) {
        self.ended(time::now, asked, if late { Tells::AtLeast } else { Tells::Nothing });
    }

    fn ended(&self, now: impl FnOnce() -> Instant, asked: Instant, tells: Tells) {
        let Some(adaptive) = &self.backend().adaptive else { return };
        let (now, load) = (now(), &self.counters().load);
        let ending = Ending { took: now.saturating_duration_since(asked), tells };
        if adaptive.end(now, ending, load.own(), load.elsewhere()) {
            self.counters().observer.place_freed();
        }
    }
}
