//! What the answers of a backend say about it: whether it fails, for all that prefer the less loaded;
//! how long it takes, where a policy or a cap goes by that.
//!
//! A latency is the time from a request that was sent whole to the beginning of its answer. What a
//! client takes to send its body, and how long an answer lasts, is none of it.

use std::time::Instant;

use super::backend::Lease;
use crate::base::time;
use crate::traffic::{Ending, Tells};

/// Whether an answer means that the backend could not do what it should: not one that says that it
/// will never do it.
fn is_failure(status: u16) -> bool {
    (500..600).contains(&status) && !matches!(status, 501 | 505)
}

impl Lease {
    /// A request was sent whole: how it ends will be told.
    pub(crate) fn asked(&self) {
        if let Some(adaptive) = &self.backend().adaptive {
            adaptive.begin();
        }
    }

    /// Reports the answer that began at `now`, to a request that was sent whole at `asked`, if it was.
    pub(crate) fn answered(&self, status: u16, now: Instant, asked: Option<Instant>) {
        self.judge(status, now);
        match (is_failure(status), asked) {
            (false, _) => self.answering(now, asked),
            (true, Some(asked)) => self.ended(|| now, asked, Tells::Nothing),
            (true, None) => {}
        }
    }

    /// As [`Lease::answered`], of an answer whose end tells whether it is a failure: that is reported by
    /// [`Lease::answer_ended`].
    pub(crate) fn answering(&self, now: Instant, asked: Option<Instant>) {
        let Some(asked) = asked else { return };
        if self.backend().measures_latency {
            let took = now.saturating_duration_since(asked);
            self.counters().load.latency.add(self.counters().age(now), took);
        }
        self.ended(|| now, asked, Tells::Latency);
    }

    /// Reports the status that such an answer came to.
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

    /// Reports that a request, which was sent whole at `asked`, got no answer. `late`: because client
    /// or deadline waited no longer.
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
