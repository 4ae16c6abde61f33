//! Infers overload from requests that time out or are abandoned, which needs no calm period.
//!
//! Only requests in the backlog count. An abandoned long poll has usually been overtaken, so it was
//! not waiting for a worker.

use super::backlog::{Loss, Sample};
use super::controller::Overload;

/// A client that leaves sooner has probably not run out of time. The bound falls to ten times the
/// calm latency for a fast backend, down to `MIN_WAIT_IF_FAST`.
const MIN_WAIT: f64 = 0.5;
const MIN_WAIT_IF_FAST: f64 = 0.1;
/// An overtaken request was a long poll if it waited for this multiple of the current latency.
const LONG_POLL_FACTOR: f64 = 20.0;
/// On a quiet site, no response may overtake a long poll, so a loss that resembles one counts less.
const LONG_POLL_WEIGHT: f64 = 0.2;
/// The evidence and the backlog that show overload if most requests are lost.
const HEAVY_LOSSES: f64 = 4.0;
const HEAVY_BACKLOG: f64 = 8.0;
/// The same if only the impatient clients are lost, such as people beside a crawler.
const PARTIAL_LOSSES: f64 = 10.0;
const PARTIAL_BACKLOG: f64 = 16.0;
/// Responses count as ordered while each clears fewer requests than this on average.
const MAX_CLEARED_IN_ORDER: f64 = 1.5;
/// The means cover about this many samples.
const MEAN_SAMPLES: f64 = 12.0;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The losses beyond two per timely response (a CUSUM statistic).
    heavy: f64,
    /// The losses beyond one per ten timely responses.
    partial: f64,
    sample_count: f64,
    mean_interval: f64,
    mean_cleared: f64,
    last_latency: f64,
    /// The time after which the last abandoned long poll ended.
    long_poll_wait: f64,
}

impl Losses {
    pub(super) fn observe(&mut self, sample: &Sample) {
        self.sample_count = (self.sample_count + 1.0).min(MEAN_SAMPLES);
        self.mean_interval += (sample.interval - self.mean_interval) / self.sample_count;
        self.mean_cleared += (sample.cleared - self.mean_cleared) / self.sample_count;
        self.last_latency = sample.latency;
        if !sample.is_lost {
            self.record_timely_response();
        }
    }

    pub(super) fn record_timely_response(&mut self) {
        self.heavy = (self.heavy - 2.0).max(0.0);
        self.partial = (self.partial - 0.1).max(0.0);
    }

    /// Records that an overtaken request has been lost.
    pub(super) fn record_overtaken(&mut self, waited: f64) {
        if waited > LONG_POLL_FACTOR * self.last_latency {
            self.long_poll_wait = waited;
        }
    }

    /// Returns the backend's estimated behavior once the losses show overload.
    pub(super) fn record(
        &mut self,
        loss: Loss,
        calm_latency: Option<f64>,
        is_limited: bool,
    ) -> Option<Overload> {
        let weight = if self.resembles_long_poll(loss) { LONG_POLL_WEIGHT } else { 1.0 };
        let calm_latency = calm_latency.unwrap_or(f64::INFINITY);
        if loss.waited < (10.0 * calm_latency).clamp(MIN_WAIT_IF_FAST, MIN_WAIT) {
            return None;
        }
        // The bounds keep old losses from counting long after they have stopped.
        self.heavy = (self.heavy + weight).min(HEAVY_LOSSES);
        self.partial = (self.partial + 1.0).min(PARTIAL_LOSSES);
        let is_heavy = self.heavy >= HEAVY_LOSSES && (is_limited || loss.backlog >= HEAVY_BACKLOG);
        if !is_heavy && !self.has_standing_queue(loss) {
            return None;
        }
        (self.heavy, self.partial) = (0.0, 0.0);
        let demand = loss.backlog / loss.backlog_age;
        Some(Overload {
            calm_latency: calm_latency.min(loss.waited / 4.0),
            latency: loss.waited.max(self.last_latency),
            throughput: demand.min(self.mean_cleared / self.mean_interval.max(f64::EPSILON)),
        })
    }

    fn resembles_long_poll(&self, loss: Loss) -> bool {
        (loss.waited - self.long_poll_wait).abs() < loss.waited / 10.0
            && loss.waited > LONG_POLL_FACTOR * self.last_latency
    }

    /// Whether a long backlog is served in order, and too slowly for some of the clients.
    fn has_standing_queue(&self, loss: Loss) -> bool {
        self.partial >= PARTIAL_LOSSES
            && loss.backlog >= PARTIAL_BACKLOG
            && self.mean_cleared < MAX_CLEARED_IN_ORDER
            && self.last_latency > loss.waited
    }
}
