//! Each case runs on one node and on three, with fixed seeds.

mod queue;
mod random_sites;
mod scenario;
mod site;

use self::scenario::{Flow, Limit, Scenario, flow};
use self::site::simulate;
use super::*;

const SEEDS: u32 = 10;

/// Requires a mean percentage of timely responses for each flow.
#[track_caller]
fn assert_on_time(workers: usize, expected: &[(Flow, f64)]) {
    for nodes in [1, 3] {
        assert_on_time_at(cluster(nodes, workers), expected);
    }
}

#[track_caller]
fn assert_on_time_at(mut scenario: Scenario, expected: &[(Flow, f64)]) {
    scenario.flows = expected.iter().map(|(flow, _)| flow.clone()).collect();
    let mut means = vec![0.0; expected.len()];
    for seed in 0..SEEDS {
        let report = simulate(&scenario, Limit::Auto, seed.into());
        for (mean, on_time) in means.iter_mut().zip(report.percent_by_flow()) {
            *mean += on_time / f64::from(SEEDS);
        }
    }
    println!("percent on time, on {} nodes: {means:.1?}", scenario.nodes);
    assert!(means.iter().zip(expected).all(|(mean, (_, min))| mean >= min), "{means:.1?}");
}

fn cluster(nodes: usize, workers: usize) -> Scenario {
    Scenario { nodes, ..Scenario::new(&[], Some(workers)) }
}

/// Requires that no request waits for backends with spare capacity.
#[track_caller]
fn assert_harmless(flows: &[Flow]) {
    for nodes in [1, 3] {
        for seed in 0..SEEDS {
            let scenario = Scenario { nodes, ..Scenario::new(flows, None) };
            let queued = simulate(&scenario, Limit::Auto, seed.into()).queued;
            assert_eq!(queued, 0, "{nodes} nodes, seed {seed}");
        }
    }
}

#[test]
fn small_backends_keep_their_throughput_at_twice_the_capacity() {
    for (nodes, min) in [(1, 44.0), (3, 37.0)] {
        let (before, after) = (flow(7, 0.5, 0..10), flow(7, 0.5, 40..60));
        assert_on_time_at(
            cluster(nodes, 3),
            &[(before, 99.0), (flow(24, 0.5, 10..40), min), (after, 95.0)],
        );
    }
}

/// The ideal is 25% and 10%. No limit can serve the demand, which must not count against the limit.
#[test]
fn limit_is_kept_in_a_steep_surge() {
    let even = |rate, period| Flow { sigma: 0.2, ..flow(rate, 0.25, period) };
    assert_on_time(4, &[(even(14, 0..12), 99.0), (even(128, 12..40), 22.5)]);
    assert_on_time(4, &[(even(14, 0..12), 99.0), (even(320, 12..40), 4.0)]);
}

#[test]
fn uneven_requests_keep_their_throughput() {
    let uneven = |rate, period| Flow { sigma: 1.3, ..flow(rate, 0.2, period) };
    assert_on_time(8, &[(uneven(40, 0..10), 99.0), (uneven(160, 10..25), 47.0)]);
}

/// The ideal is 50%. Such an overload resembles a slow dependency, so it is detected later.
#[test]
fn backends_that_share_their_cpus_keep_most_of_their_throughput() {
    for (nodes, min) in [(1, 40.0), (3, 27.0)] {
        let threaded = |rate, period| Flow { time_slice: 0.02, ..flow(rate, 0.1, period) };
        assert_on_time_at(
            cluster(nodes, 4),
            &[(threaded(50, 0..5), 99.0), (threaded(160, 5..25), min)],
        );
    }
}

#[test]
fn limit_does_not_drift_during_a_long_overload() {
    for (nodes, min) in [(1, 43.0), (3, 40.0)] {
        let (early, late) = (flow(24, 0.5, 10..140), flow(24, 0.5, 140..200));
        assert_on_time_at(
            cluster(nodes, 3),
            &[(flow(7, 0.5, 0..10), 99.0), (early, min), (late, 43.0)],
        );
    }
}

#[test]
fn overload_is_detected_without_a_calm_period() {
    assert_on_time(3, &[(flow(20, 0.5, 0..30), 25.0), (flow(20, 0.5, 30..60), 40.0)]);
}

#[test]
fn overload_is_detected_when_the_capacity_falls() {
    assert_on_time(4, &[(flow(40, 0.1, 0..20), 99.0), (flow(40, 0.4, 20..60), 40.0)]);
}

#[test]
fn overload_is_limited_beside_long_polls_and_tunnels() {
    let polls = Flow { needs_worker: false, ..flow(2, 20.0, 0..70) };
    let tunnels = Flow { streams_for: 30.0, ..flow(2, 0.005, 0..70) };
    let (before, surge) = (flow(7, 0.5, 0..30), flow(24, 0.5, 30..70));
    assert_on_time(3, &[(before, 97.0), (surge, 35.0), (polls, 0.0), (tunnels, 55.0)]);
}

#[test]
fn limit_yields_to_a_dependency_that_slows_down_during_overload() {
    let (before, surge) = (flow(100, 0.2, 0..5), flow(400, 0.2, 5..9));
    assert_on_time(20, &[(before, 99.0), (surge, 50.0), (flow(25, 1.0, 9..45), 90.0)]);
}

#[test]
fn long_polls_cannot_fill_a_lowered_limit() {
    let polls = Flow { needs_worker: false, ..flow(20, 600.0, 10..15) };
    let (before, surge) = (flow(40, 0.05, 0..5), flow(240, 0.05, 5..10));
    assert_on_time(
        3,
        &[(before, 99.0), (surge, 45.0), (polls, 0.0), (flow(9, 0.05, 15..25), 99.0)],
    );
}

#[test]
fn limit_is_lifted_after_the_overload() {
    let flows = [flow(7, 0.5, 0..10), flow(24, 0.5, 10..30), flow(2, 0.5, 30..120)];
    assert!(simulate(&Scenario::new(&flows[..2], Some(3)), Limit::Auto, 0).ends_limited);
    assert!(!simulate(&Scenario::new(&flows, Some(3)), Limit::Auto, 0).ends_limited);
}

#[test]
fn limit_persists_across_an_upgrade() {
    for (nodes, min_before, min_after) in [(1, 43.0, 44.0), (3, 36.5, 41.0)] {
        let (before, after) = (flow(24, 0.5, 10..30), flow(24, 0.5, 30..60));
        let expected = [(flow(7, 0.5, 0..10), 99.0), (before, min_before), (after, min_after)];
        assert_on_time_at(Scenario { upgrade_at: Some(30.0), ..cluster(nodes, 3) }, &expected);
    }
}

#[test]
fn tunnels_of_the_old_process_do_not_fill_the_inherited_limit() {
    for nodes in [1, 3] {
        let tunnels = Flow { streams_for: 600.0, ..flow(100, 0.005, 0..10) };
        let (calm, before, after) =
            (flow(7, 0.5, 10..60), flow(24, 0.5, 60..80), flow(24, 0.5, 80..99));
        let expected = [(tunnels, 99.0), (calm, 99.0), (before, 0.0), (after, 40.0)];
        assert_on_time_at(Scenario { upgrade_at: Some(80.0), ..cluster(nodes, 3) }, &expected);
    }
}

#[test]
fn limit_of_an_idle_backend_does_not_count_as_overload() {
    let now = Instant::now();
    let cap = AdaptiveCap::new(u32::MAX, now, Duration::ZERO);
    let overload = controller::Overload { calm_latency: 0.5, latency: 1.0, throughput: 6.0 };
    cap.state.lock().controller = Some(Controller::new(overload, 0.0));
    assert!(cap.learned_limit(now + Duration::from_secs(9)).is_some());
    assert!(cap.learned_limit(now + Duration::from_secs(11)).is_none());
}

#[test]
fn tenfold_traffic_is_not_limited() {
    let flows = [flow(4, 0.5, 0..15), flow(40, 0.5, 15..40)];
    assert_harmless(&flows);
    assert_harmless(&flows.map(|flow| Flow { sigma: 1.3, ..flow }));
}

#[test]
fn start_under_full_load_is_not_limited() {
    assert_harmless(&[flow(60, 0.5, 0..20)]);
    assert_harmless(&[flow(1000, 0.05, 0..2)]);
}

#[test]
fn traffic_after_cheap_monitoring_requests_is_not_limited() {
    assert_harmless(&[flow(2, 0.002, 0..20), flow(50, 0.5, 20..50)]);
}

#[test]
fn long_polls_and_websockets_are_not_limited() {
    let websockets = Flow { streams_for: 60.0, ..flow(5, 0.005, 20..60) };
    assert_harmless(&[flow(5, 0.05, 0..60), flow(10, 15.0, 10..60), websockets]);
    assert_harmless(&[flow(10, 15.0, 0..90)]);
}

#[test]
fn streamed_llm_responses_are_not_limited() {
    assert_harmless(&[Flow { streams_for: 10.0, sigma: 0.7, ..flow(6, 0.4, 0..60) }]);
}

#[test]
fn abandoned_long_polls_and_llm_requests_are_not_limited() {
    let polls = Flow { timeout: 3.0, closes_when_abandoned: true, ..flow(10, 30.0, 10..60) };
    assert_harmless(&[flow(5, 0.05, 0..60), polls]);
    assert_harmless(&[Flow { timeout: 4.0, closes_when_abandoned: true, ..flow(6, 4.0, 0..60) }]);
}

#[test]
fn mix_of_fast_and_slow_requests_is_not_limited() {
    assert_harmless(&[flow(10, 0.005, 0..60), flow(10, 5.0, 0..60)]);
}

#[test]
fn slower_dependency_is_not_limited() {
    assert_harmless(&[flow(20, 0.1, 0..20), flow(20, 1.0, 20..80)]);
    assert_harmless(&[flow(20, 0.5, 0..20), flow(20, 1.5, 20..80)]);
}

#[test]
fn wave_of_slower_requests_at_a_quiet_site_is_not_limited() {
    assert_harmless(&[flow(2, 0.3, 0..65), flow(30, 1.5, 20..65)]);
}

#[test]
fn slower_requests_after_a_surge_are_served() {
    let searches = |period| Flow { needs_worker: false, timeout: 15.0, ..flow(30, 1.5, period) };
    let (before, surge) = (flow(12, 0.25, 0..10), flow(64, 0.25, 10..25));
    assert_on_time(
        4,
        &[(before, 99.0), (surge, 45.0), (searches(25..40), 65.0), (searches(40..70), 95.0)],
    );
}

#[test]
fn fast_responses_do_not_hide_overload() {
    let cached = Flow { needs_worker: false, ..flow(10, 0.002, 0..55) };
    assert_on_time(
        4,
        &[(flow(12, 0.25, 0..15), 99.0), (flow(64, 0.25, 15..55), 43.0), (cached, 50.0)],
    );
}

#[test]
fn limit_that_is_enabled_during_an_overload_ends_it() {
    for nodes in [1, 3] {
        let scenario = Scenario { enabled_at: 15.0, ..cluster(nodes, 4) };
        assert_on_time_at(
            scenario,
            &[(flow(48, 0.25, 0..35), 0.0), (flow(48, 0.25, 35..60), 58.0)],
        );
    }
}

#[test]
fn slow_requests_of_low_priority_leave_workers_to_the_others() {
    for (nodes, min) in [(1, 90.0), (3, 75.0)] {
        let crawler =
            Flow { is_low_priority: true, sigma: 0.3, timeout: 15.0, ..flow(4, 4.0, 15..55) };
        assert_on_time_at(
            cluster(nodes, 4),
            &[(flow(6, 0.1, 0..15), 99.0), (flow(6, 0.1, 15..55), min), (crawler, 38.0)],
        );
    }
}

#[test]
fn low_priority_is_not_limited_with_spare_capacity() {
    let crawler = |period| Flow { is_low_priority: true, ..flow(10, 1.0, period) };
    assert_harmless(&[flow(6, 0.1, 0..50), crawler(15..50)]);
    assert_harmless(&[flow(6, 0.1, 0..30), flow(6, 1.0, 30..50), crawler(0..50)]);
}

#[test]
fn streams_of_low_priority_do_not_keep_its_cap_full() {
    let low = |flow| Flow { is_low_priority: true, ..flow };
    let streams = Flow { streams_for: 600.0, ..low(flow(10, 0.005, 10..15)) };
    let (crawler, later) = (low(flow(4, 4.0, 15..25)), low(flow(4, 0.1, 50..70)));
    assert_on_time(
        4,
        &[(flow(6, 0.1, 0..70), 85.0), (streams, 99.0), (crawler, 0.0), (later, 99.0)],
    );
}

/// The backend gets 100 requests per second, which time out after 2 s while it hangs.
#[test]
fn limit_falls_during_timeouts_and_recovers() {
    let mut now = Instant::now();
    let cap = AdaptiveCap::new(500, now, Duration::ZERO);
    let mut in_flight = std::collections::VecDeque::new();
    let mut limit_after = |seconds: u32, took: Duration, sample_kind: Tells| {
        for _ in 0..100 * seconds {
            now += Duration::from_millis(10);
            while in_flight.front().is_some_and(|sent_at| now >= *sent_at + took) {
                let took = now - in_flight.pop_front().unwrap();
                cap.end(now, Ending { took, tells: sample_kind }, in_flight.len() as u32 + 1, 0);
            }
            if (in_flight.len() as u32) < cap.limit() {
                cap.begin_at(now);
                in_flight.push_back(now);
            } else {
                cap.has_room_after_all(now);
            }
        }
        cap.limit()
    };
    let (latency, timeout) = (Duration::from_millis(100), Duration::from_secs(2));
    assert_eq!(limit_after(5, latency, Tells::Latency), 500);
    assert!(limit_after(3, timeout, Tells::AtLeast) < 20);
    assert!(limit_after(60, timeout, Tells::AtLeast) < 20);
    assert!(limit_after(5, 10 * timeout, Tells::AtLeast) < 30, "silence must not lift the limit");
    assert_eq!(limit_after(20, latency, Tells::Latency), 500);
}

/// Two requests arrive for each response of a single worker.
#[test]
fn overload_is_detected_without_send_times() {
    let (start, step) = (Instant::now(), Duration::from_millis(50));
    let cap = AdaptiveCap::new(500, start, Duration::ZERO);
    assert_eq!(cap.limit(), 500);
    for index in 0..100 {
        cap.begin();
        cap.begin();
        let ending = Ending { took: step * (index + 2), tells: Tells::Latency };
        cap.end(start + step * 2 * (index + 1), ending, index + 2, 0);
        if cap.limit() < 10 {
            return;
        }
    }
    panic!("the limit stayed at {}", cap.limit());
}
