//! Decides whether a limit keeps its accuracy bound when each node uses its local bucket.
//!
//! Nodes need about 10 ms to learn of each other's usage. In that time, each of N nodes can admit a
//! full burst B, an excess of (N − 1)B. Half a second of refill makes up for it, because nothing is
//! admitted until the debt is repaid. The bound is R + B in any second, plus 1/12, so it holds for
//! any arrival pattern if (N − 1)B ≤ R/2 + (R + B)/12.
//!
//! The bound also holds for bursts that are too large to arrive within 10 ms. Slow limits, such as
//! 100 per minute, are the exception, because refill does not make up for their excess.

use crate::limiter::meter::{Meter, duration};

/// Maximum number of connections expected before nodes learn of each other's usage, unless the rate
/// is far higher.
const MAX_UNSYNCED_ARRIVALS: f64 = 50.0;
/// Above this rate per second, querying the owner for each connection costs too much.
const MAX_EXACT_RATE: f64 = 100.0;
/// A bucket is slow if it takes at least this many seconds to refill.
const SLOW_REFILL_SECS: f64 = 10.0;
/// With a burst this large, 10 ms of traffic is a negligible part of a slow limit.
const LARGE_BURST: f64 = 5000.0;

/// Whether a cluster-wide limit stays accurate enough if each of `nodes` nodes admits from its
/// local bucket and syncs afterwards. Fast limits and large bursts do. Small or slow limits do not,
/// because simultaneous bursts on several nodes would far exceed them. `max_cost` is the most
/// tokens that one request takes.
pub(crate) fn is_accurate_enough(meter: &Meter, nodes: u32, max_cost: u32) -> bool {
    let (rate, burst, nodes) = (meter.rate(), meter.burst(), f64::from(nodes));
    if rate > MAX_EXACT_RATE {
        return true;
    }
    // A few expensive requests can empty a large bucket, so the remaining tests count requests.
    let (rate, burst) = (rate / f64::from(max_cost), burst / f64::from(max_cost));
    if burst >= SLOW_REFILL_SECS * rate {
        return burst >= LARGE_BURST;
    }
    let allowed_excess = rate / 2.0 + (rate + burst) / 12.0;
    burst >= 4.0 * nodes
        && (burst >= MAX_UNSYNCED_ARRIVALS || (nodes - 1.0) * burst <= allowed_excess)
}

/// Whether the average rate is low enough to query the owner for each request.
pub(in crate::limiter) fn is_slow(meter: &Meter) -> bool {
    meter.burst() <= MAX_EXACT_RATE * duration(meter.period()).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Algorithm, Quota};

    #[test]
    fn only_small_or_slow_limits_need_exact_mode() {
        let is_accurate = |rate, burst, nodes| {
            let meter = Meter::new(Algorithm::TokenBucket(Quota { rate, burst }), 0);
            is_accurate_enough(&meter, nodes, 1)
        };
        for burst in [1.0, 49.0, 100.0, 1000.0] {
            for seconds in [10.0, 60.0, 86_400.0] {
                assert!([2, 3, 10].iter().all(|nodes| !is_accurate(
                    burst / seconds,
                    burst,
                    *nodes
                )));
            }
        }
        assert!(is_accurate(10_000.0 / 86_400.0, 10_000.0, 3));
        // The excess from simultaneous bursts on both nodes is refilled in half a second.
        assert!(is_accurate(100.0, 20.0, 2) && !is_accurate(20.0, 20.0, 2));
        for (rate, burst) in [(50.0, 50.0), (100.0, 200.0), (1000.0, 10.0), (1000.0, 200.0)] {
            assert!(
                [2, 3, 10].iter().all(|nodes| is_accurate(rate, burst, *nodes)),
                "{rate} {burst}"
            );
        }
    }
}
