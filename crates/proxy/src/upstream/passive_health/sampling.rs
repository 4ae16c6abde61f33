//! Takes samples of a pool's requests for the [`Comparison`] of its backends. A request that is not
//! a sample costs a few atomic reads.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::common::time;
use tidegate_base::health::failover::{
    Comparison, Grade, Origin, RequestResult, Ticket, sample_spacing,
};

use super::sampler::Sampler;
use crate::upstream::backend::{Lease, PoolBackend};

/// A request or TCP session whose result is compared with those of other backends. If it is dropped
/// without a result, it counts only if it was already late.
#[derive(Debug)]
pub(crate) struct Sample {
    backend: Arc<PoolBackend>,
    origin: Origin,
    started_at: Instant,
    ticket: Option<Ticket>,
    /// The response started late, and its result is still unknown.
    was_slow: bool,
}

impl Lease {
    /// Makes the request that starts at `now` a sample, if one is due. `describe` returns the
    /// [`Origin::request`] and the [`Origin::tied_client`].
    #[inline]
    pub(crate) fn sample(
        &self,
        now: Instant,
        describe: impl FnOnce() -> (u32, Option<u32>),
    ) -> Option<Box<Sample>> {
        let (sampler, counters) = (self.backend().sampler.as_ref()?, self.counters());
        // A single backend has no peers.
        if sampler.backend_count() < 2 {
            return None;
        }
        if !counters.activity.is_sample_due(counters.age(now)) {
            return None;
        }
        Some(self.start_sample(sampler, describe(), now))
    }

    /// Reports a response that arrived at `now` for a request that was sent at `sent_at`.
    #[inline]
    pub(crate) fn report_to_comparison(
        &self,
        sample: Option<Box<Sample>>,
        result: RequestResult,
        (sent_at, now): (Instant, Instant),
    ) {
        let counters = self.counters();
        counters.activity.record_response(counters.age(now));
        let Some(sampler) = &self.backend().sampler else { return };
        if let Some(sample) = sample {
            sample.finish(result, now);
            return;
        }
        self.backend().track_result(result, now);
        if result != RequestResult::Failed && sampler.has_streaks() {
            sampler.record_other_success(self.backend().id, now.saturating_duration_since(sent_at));
        }
    }

    /// Reports the start of a response whose result follows in [`Lease::report_to_comparison`].
    pub(crate) fn report_pending_result(&self, sample: Option<&mut Sample>, now: Instant) {
        let counters = self.counters();
        counters.activity.record_response(counters.age(now));
        if let Some(sample) = sample
            && let Some(ticket) = sample.ticket.take()
        {
            let grade =
                sample.update(|comparison| comparison.record_timing(sample.origin, ticket, now));
            sample.was_slow = grade == Some(Grade::Slow);
        }
    }

    /// Whether `request` also fails at other backends, so that its failure says nothing about this one.
    pub(crate) fn fails_at_peers(&self, request: u32) -> bool {
        let origin = Origin { backend: self.backend().id, request, tied_client: None };
        let sampler = self.backend().sampler.as_ref();
        sampler.is_some_and(|sampler| sampler.fails_at_peers(origin))
    }

    /// Starts to measure this request for the comparison of the pool's backends, and schedules the
    /// backend's next sample. At a suspended backend, the request may also be its recovery trial.
    #[cold]
    fn start_sample(
        &self,
        sampler: &Sampler,
        (request, tied_client): (u32, Option<u32>),
        now: Instant,
    ) -> Box<Sample> {
        let (backend, counters) = (Arc::clone(self.backend()), self.counters());
        let is_suspended = counters.is_suspended.load(Relaxed);
        // A trial ends with its first sample, so it must not wait for the spacing of a large pool.
        let count = if is_suspended { 1 } else { sampler.backend_count() };
        counters.activity.schedule_sample(counters.age(now) + sample_spacing(count));
        if is_suspended && let Some(pool) = backend.pool.upgrade() {
            pool.sampled_while_suspended(counters, now);
        }
        let origin = Origin { backend: backend.id, request, tied_client };
        Box::new(Sample { backend, origin, started_at: now, ticket: None, was_slow: false })
    }
}

impl Sample {
    /// Starts the latency measurement, once the backend has the complete request. Only the first
    /// call has an effect.
    #[cold]
    pub(crate) fn request_sent(&mut self) {
        if self.ticket.is_none() {
            self.ticket =
                self.update(|comparison| comparison.request_sent(self.origin, time::now()));
        }
    }

    /// Records the result of the request.
    #[cold]
    pub(crate) fn finish(mut self, result: RequestResult, now: Instant) {
        let ticket = self.ticket.take();
        let grade =
            self.update(|comparison| comparison.record_result(self.origin, ticket, result, now));
        let counters = &self.backend.counters;
        if counters.is_suspended.load(Relaxed)
            && let (Some(grade), Some(pool)) = (grade, self.backend.pool.upgrade())
        {
            let grade = if self.was_slow && grade == Grade::Prompt { Grade::Slow } else { grade };
            pool.graded_while_suspended(counters, self.started_at, grade, now);
        }
        match result {
            RequestResult::Served => counters.trouble.record_served(self.origin.request),
            RequestResult::Failed => counters.trouble.record_unserved(self.origin),
            RequestResult::Rejected => {}
        }
        self.backend.track_result(result, now);
    }

    /// Runs `change` on the comparison, and passes any anomalies to the pool.
    fn update<T>(&self, change: impl FnOnce(&mut Comparison) -> T) -> Option<T> {
        let (result, anomalies) = self.backend.sampler.as_ref()?.update(change);
        if !anomalies.is_empty()
            && let Some(pool) = self.backend.pool.upgrade()
        {
            pool.anomalies_found(&anomalies, time::now());
        }
        Some(result)
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.backend.counters.trouble.record_unserved(self.origin);
            self.update(|comparison| comparison.abandon(ticket, time::now()));
        }
    }
}
