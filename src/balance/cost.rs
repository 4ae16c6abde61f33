//! The cost of sending one more request to a backend, based on its load and latency.

use super::parts::PARTS;

/// Latencies within this ratio count as equal. Otherwise a marginally faster backend would get all
/// traffic at low load.
const ALIKE: f32 = 1.25;
/// An additional tolerance, in microseconds.
const QUICK: f32 = 1000.0;

/// Maximum number of requests in flight to a backend with unknown latency before others are
/// preferred. It is more than one because the first request may be a long poll.
const UNKNOWN: u32 = 3;

/// Connections per weight, compared without division.
#[derive(Clone, Copy, Debug)]
pub(super) struct RelativeLoad {
    connections: u64,
    weight: u64,
}

impl RelativeLoad {
    /// The load including the next connection, so that an idle backend with a high weight beats an
    /// idle one with a low weight. `parts` is the current load and `handicap` multiplies it; both
    /// are in [`PARTS`].
    pub(super) fn with_one_more(parts: u64, weight: u32, handicap: u64) -> Self {
        let connections = parts.saturating_add(PARTS).saturating_mul(handicap);
        RelativeLoad { connections, weight: u64::from(weight) }
    }

    pub(super) fn less_than(self, other: RelativeLoad) -> bool {
        u128::from(self.connections) * u128::from(other.weight)
            < u128::from(other.connections) * u128::from(self.weight)
    }

    fn value(self) -> f32 {
        self.connections as f32 / self.weight as f32
    }
}

/// What `peak_ewma` compares.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) load: RelativeLoad,
    /// Requests in flight.
    pub(super) under_way: u32,
    /// In microseconds; `None` if unknown.
    pub(super) latency: Option<f32>,
}

impl Cost {
    pub(super) fn less_than(self, other: Cost) -> bool {
        match (self.latency, other.latency) {
            (Some(own), Some(others)) if !are_alike(own, others) => {
                self.load.value() * own < other.load.value() * others
            }
            (None, Some(_)) if self.under_way >= UNKNOWN => false,
            (Some(_), None) if other.under_way >= UNKNOWN => true,
            _ => self.load.less_than(other.load),
        }
    }
}

fn are_alike(one: f32, other: f32) -> bool {
    one.max(other) <= one.min(other) * ALIKE + QUICK
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(connections: u64, latency_ms: Option<f32>) -> Cost {
        Cost {
            load: RelativeLoad::with_one_more(connections * PARTS, 1, PARTS),
            under_way: connections as u32,
            latency: latency_ms.map(|ms| ms * 1000.0),
        }
    }

    #[test]
    fn the_sooner_answer_costs_less_and_alike_latencies_leave_it_to_the_load() {
        for (less, more) in [
            ((9, Some(10.0)), (1, Some(100.0))),
            ((0, Some(100.0)), (11, Some(10.0))),
            // Nearly equal latencies.
            ((3, Some(12.0)), (4, Some(10.0))),
            ((0, Some(0.9)), (1, Some(0.1))),
            // Unknown latency is tolerated for a few requests.
            ((2, None), (3, Some(10.0))),
            ((99, Some(10.0)), (3, None)),
            ((4, None), (5, None)),
        ] {
            let (less, more) = (cost(less.0, less.1), cost(more.0, more.1));
            assert!(less.less_than(more) && !more.less_than(less), "{less:?} {more:?}");
        }
        let equal = [cost(1, Some(10.0)), cost(1, Some(11.0))];
        assert!(!equal[0].less_than(equal[1]) && !equal[1].less_than(equal[0]));
    }

    #[test]
    fn an_unknown_backend_that_fails_is_not_taken_for_a_new_one() {
        let failing = Cost {
            load: RelativeLoad::with_one_more(0, 1, 1000 * PARTS),
            under_way: 0,
            latency: None,
        };
        assert!(!failing.less_than(cost(99, Some(10.0))));
        assert!(cost(99, Some(10.0)).less_than(failing));
    }
}
