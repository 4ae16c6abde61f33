//! Measures the round-trip time from a foca probe to the peer's direct ack. Probes run whenever
//! there are peers, so this adds no traffic.

use std::time::{Duration, Instant};

use foca::ProbeNumber;

use crate::base::Actor;

/// Number of samples for the median, which discounts datagrams delayed by a challenge or a busy
/// node.
const KEPT: usize = 5;

/// A probe's target and number.
pub type Probe = (Actor, ProbeNumber);

/// The pending probe and the last measured round-trip time.
#[derive(Debug, Default)]
pub struct Stopwatch {
    probe: Option<(Probe, Instant)>,
    took: Option<(Actor, Duration)>,
}

impl Stopwatch {
    /// Records that a probe was sent.
    pub fn probed(&mut self, now: Instant, probe: Probe) {
        self.probe = Some((probe, now));
    }

    /// Records a direct ack from the probed peer.
    pub fn answered(&mut self, now: Instant, ack: Probe) {
        if let Some((_, at)) = self.probe.take_if(|(probe, _)| *probe == ack) {
            self.took = Some((ack.0, now.saturating_duration_since(at)));
        }
    }

    /// Takes the last measurement: the peer and its round-trip time.
    pub fn take(&mut self) -> Option<(Actor, Duration)> {
        self.took.take()
    }
}

/// The last round trips to a peer.
#[derive(Clone, Debug, Default)]
pub struct RoundTrips(Vec<Duration>);

impl RoundTrips {
    /// Adds a sample.
    pub fn record(&mut self, took: Duration) {
        if self.0.len() == KEPT {
            self.0.remove(0);
        }
        self.0.push(took);
    }

    /// Returns the median, or `None` if the peer has not responded yet.
    pub fn usual(&self) -> Option<Duration> {
        let mut sorted = self.0.clone();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::now;
    use crate::base::{BootId, NodeId};

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_the_ack_of_the_last_probe_counts_and_once() {
        let [one, two] = [1, 2].map(|id| Actor { node: NodeId(id), boot: BootId::new(id) });
        let (start, mut watch) = (now(), Stopwatch::default());
        watch.probed(start, (one, 7));
        watch.answered(start + MS, (two, 7));
        watch.answered(start + MS, (one, 6));
        assert_eq!(watch.take(), None);
        watch.answered(start + 3 * MS, (one, 7));
        assert_eq!(watch.take(), Some((one, 3 * MS)));
        watch.answered(start + 9 * MS, (one, 7));
        assert_eq!(watch.take(), None);
    }

    #[test]
    fn one_late_answer_changes_nothing_and_a_longer_way_does() {
        let mut trips = RoundTrips::default();
        assert_eq!(trips.usual(), None);
        // The first sample was delayed by a challenge.
        for (took, usual) in [(4, 4), (2, 2), (2, 2), (500, 2), (2, 2), (9, 2), (9, 9)] {
            trips.record(took * MS);
            assert_eq!(trips.usual(), Some(usual * MS));
        }
    }
}
