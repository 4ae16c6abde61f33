//! Detects overload in a backend that starts every request and divides its CPUs among them.
//!
//! Such a backend responds out of order, so its backlog forms no ramp. Instead, even its fastest
//! responses get slower whenever the concurrency doubles.

use super::LATENCY_SLACK;
use super::backlog::Sample;
use super::controller::Overload;

/// The latency must rise by this factor in two consecutive doublings of the concurrency.
const RISE_PER_DOUBLING: f64 = 1.4;
const MIN_SAMPLES: f64 = 2.0;
/// The latency of a level averages about this many samples.
const LEVEL_SAMPLES: f64 = 8.0;
/// The lowest of the three levels is usually contended too, so the calm latency is lower.
const CALM_FRACTION: f64 = 0.25;
/// A lower concurrency often doubles by chance.
const MIN_CONCURRENCY: f64 = 64.0;

#[derive(Debug, Default)]
pub(super) struct Contention {
    /// Entry `n` covers the concurrencies from 2ⁿ. The last entry is the current level.
    levels: Vec<Level>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Level {
    samples: f64,
    latency: f64,
}

impl Contention {
    pub(super) fn observe(&mut self, sample: &Sample) -> Option<Overload> {
        let index = sample.concurrency.ilog2() as usize;
        self.levels.resize(index + 1, Level::default());
        let level = &mut self.levels[index];
        level.samples = (level.samples + 1.0).min(LEVEL_SAMPLES);
        level.latency += (sample.latency - level.latency) / level.samples;

        let [low, middle, high] = *self.levels.last_chunk()?;
        if f64::from(sample.concurrency) < MIN_CONCURRENCY
            || !low.rises_to(middle)
            || !middle.rises_to(high)
        {
            return None;
        }
        self.levels.clear();
        let throughput = sample.backlog / high.latency;
        Some(Overload {
            calm_latency: CALM_FRACTION * low.latency,
            latency: high.latency,
            throughput,
        })
    }
}

impl Level {
    fn rises_to(self, next: Level) -> bool {
        self.samples.min(next.samples) >= MIN_SAMPLES
            && next.latency > RISE_PER_DOUBLING * self.latency + LATENCY_SLACK
    }
}
