//! `action: delay` without peers.

use std::num::NonZeroU32;

use super::*;

fn delaying_limits(algorithm: Algorithm, start: Instant) -> RequestLimits {
    let mut plan = plan(1, LimitKey::Client, algorithm);
    plan.limit.action = Action::Delay { queue: 10, max: 25 * MS };
    limits([plan], start)
}

fn arrive(limits: &RequestLimits, now: Instant) -> (PendingAdmission<'_>, AdmissionStep) {
    let mut pending = PendingAdmission::new(limits, keys(limits, 1, None), now);
    let step = pending.advance(now);
    (pending, step)
}

#[test]
fn delayed_requests_keep_their_order_and_return_their_tokens() {
    let window = Algorithm::FixedWindow { limit: NonZeroU32::MIN, window: 10 * MS };
    for algorithm in [bucket(100.0, 1.0), window] {
        let start = time::now();
        let limits = delaying_limits(algorithm, start);
        let wait_until = |millis: u32| AdmissionStep::WaitUntil(start + millis * MS);
        assert!(matches!(arrive(&limits, start).1, AdmissionStep::Admit(_)));
        let (first, step) = arrive(&limits, start);
        assert_eq!(step, wait_until(10));
        let (mut second, step) = arrive(&limits, start);
        assert_eq!(step, wait_until(20));
        assert!(matches!(arrive(&limits, start).1, AdmissionStep::Reject(_)));

        // The second request moves up, and a newcomer cannot take the token that is due.
        drop(first);
        let (_newcomer, step) = arrive(&limits, start + 10 * MS);
        assert_eq!(step, wait_until(20));
        assert!(matches!(second.advance(start + 11 * MS), AdmissionStep::Admit(_)));
    }
}
