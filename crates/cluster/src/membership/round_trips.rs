//! Measures the round-trip time from a foca probe to the peer's direct ack. Probes run whenever
//! there are peers, so this adds no traffic.

use std::time::{Duration, Instant};

use foca::ProbeNumber;
use tidegate_base::common::Actor;

/// Number of samples for the median, which discounts datagrams delayed by a challenge or a busy
/// node.
const MAX_SAMPLES: usize = 5;

/// A probe's target and number.
pub type Probe = (Actor, ProbeNumber);

/// The pending probe and the last measured round-trip time.
#[derive(Debug, Default)]
pub struct ProbeTimer {
    pending: Option<(Probe, Instant)>,
    last_acked: Option<Probe>,
    last_sample: Option<(Actor, Duration)>,
}

impl ProbeTimer {
    /// Records that a probe was sent.
    pub fn record_probe(&mut self, now: Instant, probe: Probe) {
        self.pending = Some((probe, now));
    }

    /// Records a direct ack. Returns whether it took longer than `timeout`, or belongs to an earlier
    /// probe.
    pub fn record_ack(&mut self, now: Instant, ack: Probe, timeout: Duration) -> bool {
        let is_duplicate = self.last_acked.replace(ack) == Some(ack);
        let Some((_, sent_at)) = self.pending.take_if(|(probe, _)| *probe == ack) else {
            return !is_duplicate;
        };
        let rtt = now.saturating_duration_since(sent_at);
        self.last_sample = Some((ack.0, rtt));
        rtt > timeout
    }

    /// Whether a probe has been acknowledged since the last measurement was taken.
    pub fn has_sample(&self) -> bool {
        self.last_sample.is_some()
    }

    /// Takes the last measurement: the peer and its round-trip time.
    pub fn take(&mut self) -> Option<(Actor, Duration)> {
        self.last_sample.take()
    }
}

/// The last round trips to a peer.
#[derive(Clone, Debug, Default)]
pub struct RoundTrips {
    samples: Vec<Duration>,
    median: Option<Duration>,
}

impl RoundTrips {
    /// Adds a sample.
    pub fn record(&mut self, rtt: Duration) {
        if self.samples.len() == MAX_SAMPLES {
            self.samples.remove(0);
        }
        self.samples.push(rtt);
        let mut sorted = self.samples.clone();
        sorted.sort_unstable();
        self.median = Some(sorted[(sorted.len() - 1) / 2]);
    }

    /// Returns the median, or `None` if the peer has not responded yet.
    pub fn median(&self) -> Option<Duration> {
        self.median
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time::now;
    use tidegate_base::common::{BootId, NodeId};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn measures_only_first_ack_of_pending_probe() {
        let [target, other] = [1, 2].map(|id| Actor { node: NodeId(id), boot: BootId::new(id) });
        let (start, mut timer) = (now(), ProbeTimer::default());
        timer.record_probe(start, (target, 7));
        assert!(timer.record_ack(start + MS, (other, 7), 5 * MS), "an earlier probe");
        assert!(timer.record_ack(start + MS, (target, 6), 5 * MS), "an earlier probe");
        assert_eq!(timer.take(), None);
        assert!(!timer.record_ack(start + 3 * MS, (target, 7), 5 * MS), "in time");
        assert_eq!(timer.take(), Some((target, 3 * MS)));
        assert!(!timer.record_ack(start + 9 * MS, (target, 7), 5 * MS), "a duplicate");
        assert_eq!(timer.take(), None);
    }

    #[test]
    fn median_ignores_outlier_and_follows_lasting_change() {
        let mut trips = RoundTrips::default();
        assert_eq!(trips.median(), None);
        // The first sample was delayed by a challenge.
        for (rtt, median) in [(4, 4), (2, 2), (2, 2), (500, 2), (2, 2), (9, 2), (9, 9)] {
            trips.record(rtt * MS);
            assert_eq!(trips.median(), Some(median * MS));
        }
    }
}
