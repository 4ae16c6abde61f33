//! Estimates the round-trip time to a peer, as in RFC 6298.

use std::time::Duration;

/// Timers follow the round trip up to this time.
pub(super) const MAX_ROUND_TRIP: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTrip {
    pub(super) smoothed: Duration,
    variation: Duration,
    /// The shortest sample, which approximates the distance.
    pub(super) fastest: Duration,
}

impl RoundTrip {
    /// Adds a sample to the `previous` estimate.
    pub(super) fn after(previous: Option<RoundTrip>, sample: Duration) -> RoundTrip {
        let sample = sample.min(MAX_ROUND_TRIP);
        let Some(RoundTrip { smoothed, variation, fastest }) = previous else {
            return RoundTrip { smoothed: sample, variation: Duration::ZERO, fastest: sample };
        };
        RoundTrip {
            smoothed: (smoothed * 7 + sample) / 8,
            variation: (variation * 3 + smoothed.abs_diff(sample)) / 4,
            fastest: fastest.min(sample),
        }
    }

    /// The time after which a response is probably lost. The variation keeps an overloaded peer
    /// from receiving each request many times.
    pub(super) fn retransmission_timeout(self) -> Duration {
        self.smoothed + self.smoothed.max(4 * self.variation)
    }
}

/// Adds a sample to a smoothed round-trip time, which is zero before the first sample.
pub(super) fn smooth(smoothed: Duration, sample: Duration) -> Duration {
    let sample = sample.min(MAX_ROUND_TRIP);
    if smoothed.is_zero() { sample } else { (smoothed * 7 + sample) / 8 }
}
