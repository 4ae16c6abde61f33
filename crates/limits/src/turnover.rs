//! Estimates how fast a queue drains, in order to compute `Retry-After`.

use std::time::{Duration, Instant};

/// The time constant of the moving average. An event of this age has a weight of 37%.
const TIME_CONSTANT: Duration = Duration::from_secs(10);
/// Minimum period over which the rate is measured.
const MIN_PERIOD: Duration = Duration::from_millis(500);
/// Maximum estimate, in seconds.
const MAX_SECONDS: f64 = 60.0;

/// An exponentially weighted estimate of the rate at which queued clients are admitted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Turnover {
    weight: f64,
    /// The times of the first admission since the last long pause, and of the latest admission.
    times: Option<(Instant, Instant)>,
}

impl Turnover {
    /// Records that a queued client was admitted.
    pub fn served(&mut self, now: Instant) {
        let decayed_weight = self.decayed_weight(now);
        let first = match self.times {
            Some((first, _)) if decayed_weight > 0.01 => first,
            // Earlier admissions no longer carry weight, so the measurement starts again.
            _ => now,
        };
        self.weight = decayed_weight + 1.0;
        self.times = Some((first, now));
    }

    /// Estimates the seconds needed to admit `ahead` clients. The result is between 1 and 60.
    pub fn seconds_for(&self, ahead: u32, now: Instant) -> u32 {
        let Some((first, _)) = self.times else { return 1 };
        let elapsed = now.saturating_duration_since(first).max(MIN_PERIOD).as_secs_f64();
        let time_constant = TIME_CONSTANT.as_secs_f64();
        let rate =
            self.decayed_weight(now) / (time_constant * (1.0 - (-elapsed / time_constant).exp()));
        (f64::from(ahead) / rate).clamp(1.0, MAX_SECONDS).ceil() as u32
    }

    /// The number of admissions, each decayed exponentially by its age at `now`.
    fn decayed_weight(&self, now: Instant) -> f64 {
        let age =
            self.times.map_or(Duration::ZERO, |(_, last)| now.saturating_duration_since(last));
        self.weight * (-age.as_secs_f64() / TIME_CONSTANT.as_secs_f64()).exp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_follows_queue_length_and_admission_rate() {
        let (mut turnover, mut now) = (Turnover::default(), Instant::now());
        assert_eq!(turnover.seconds_for(100, now), 1, "no samples yet");
        for seconds in [2, 5, 60] {
            for _ in 0..seconds * 5 {
                now += Duration::from_millis(200);
                turnover.served(now);
            }
            let estimates = [3, 50, 1000].map(|ahead| turnover.seconds_for(ahead, now));
            assert!(
                estimates[0] == 1 && (8..=11).contains(&estimates[1]) && estimates[2] == 60,
                "{estimates:?}"
            );
        }
        // The queue has stalled.
        assert_eq!(turnover.seconds_for(50, now + Duration::from_secs(60)), 60);
    }
}
