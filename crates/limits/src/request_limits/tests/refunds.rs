//! Refunds without peers.

use std::num::NonZeroU32;

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn only_long_term_quota_of_the_current_window_is_refunded() {
    let window = |window| Algorithm::FixedWindow { limit: NonZeroU32::new(5).unwrap(), window };
    for (algorithm, elapsed, remaining) in [
        (bucket(5.0 / 86_400.0, 5.0), MS, 5),
        (bucket(5.0 / 3600.0, 5.0), MS, 3),
        (window(DAY), MS, 5),
        (window(DAY / 2), MS, 3),
        (window(DAY), DAY, 3),
    ] {
        let start = time::now();
        let now = start + elapsed;
        let limits = limits([plan(1, LimitKey::Client, algorithm)], start).with_cost(2);
        let keys = keys(&limits, 1, None);
        assert_eq!(limits.admit(&keys, now), RequestDecision::Admit);
        limits.refund(&keys, ShadowRejections::default(), start, now);
        let quota = limits.quotas(&keys, now).next().unwrap();
        assert_eq!(quota.remaining, remaining, "{algorithm:?} after {elapsed:?}");
    }
}
