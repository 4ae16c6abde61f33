//! Keepalive probes, and the resets at the end of a flow.

use tidegate_netfilter::{End, Signal};

use super::model::numbers_of;
use super::*;

/// `idle` + `interval` * `count` of the default settings.
const DEAD_TIME: Duration = Duration::from_secs(120);
/// Covers the poll interval, and the wait for the node's own connection to the backend.
const MARGIN: Duration = Duration::from_secs(8);

/// Returns a bench with one idle connection.
fn connected(idle_timeout: Duration) -> Bench {
    let mut bench = Bench::new(RuleSpec { idle_timeout, ..tcp_rule() });
    bench.connect(tcp(1, 1)).unwrap();
    bench.wait(2 * SECOND);
    bench
}

fn has_reset(bench: &Bench, end: End) -> bool {
    bench.kernel().signals.contains(&(end, Signal::Reset(numbers_of(end))))
}

#[test]
fn dead_end_is_noticed_by_the_keepalive_settings() {
    for (dead, reason) in [(End::Client, "client_lost"), (End::Backend, "upstream_lost")] {
        for is_retransmitting in [false, true] {
            let mut bench = connected(Duration::ZERO);
            bench.kernel().is_dead[dead as usize] = true;
            for _ in 0..23 {
                if is_retransmitting {
                    bench.kernel().count_segment(tcp(1, 1), dead.other());
                }
                bench.wait(DEAD_TIME / 24);
            }
            assert!(bench.lines().is_empty());
            bench.wait(MARGIN);
            assert_eq!(bench.reasons(), [reason]);
            assert!(has_reset(&bench, dead.other()));
            bench.assert_nothing_is_held();
        }
    }
}

#[test]
fn live_connection_lasts_until_its_idle_timeout_behind_any_firewall() {
    for drops_challenges in [[false, false], [true, false], [false, true], [true, true]] {
        let mut bench = connected(3 * DEAD_TIME);
        bench.kernel().drops_challenges = drops_challenges;
        bench.kernel().accepts_node = true;
        bench.wait(3 * DEAD_TIME - MARGIN);
        assert!(bench.lines().is_empty(), "{drops_challenges:?}");
        bench.wait(MARGIN);
        assert_eq!(bench.reasons(), ["idle_timeout"], "{drops_challenges:?}");
    }
}

#[test]
fn probes_leave_the_rate_limited_response_to_the_probes_of_the_ends() {
    let mut bench = connected(Duration::ZERO);
    bench.wait(63 * SECOND);
    assert_eq!(bench.kernel().signals, [], "an end with the same keepalive time probes first");
    bench.wait(10 * SECOND);
    let first = std::mem::take(&mut bench.kernel().signals);
    let empty_probe = (End::Backend, Signal::Keepalive(numbers_of(End::Backend)));
    assert_eq!(first, [(End::Client, Signal::Challenge), empty_probe]);
    bench.wait(60 * SECOND);
    let later = End::BOTH.map(|end| (end, Signal::KeepaliveWithData(numbers_of(end))));
    assert_eq!(bench.kernel().signals, later);
}

#[test]
fn capture_ends_with_the_response_or_soon_after_the_probe() {
    for drops_challenges in [[false, false], [true, false], [true, true]] {
        let mut bench = connected(Duration::ZERO);
        bench.kernel().drops_challenges = drops_challenges;
        while bench.kernel().signals.is_empty() {
            bench.wait(SECOND / 10);
        }
        if drops_challenges[End::Client as usize] {
            bench.wait(4 * SECOND);
        } else {
            bench.wait(SECOND / 2);
        }
        assert_eq!(bench.kernel().is_captured, [false; 2], "{drops_challenges:?}");
    }
}

#[test]
fn rare_traffic_postpones_the_idle_timeout_although_challenges_are_dropped() {
    let mut bench = connected(3 * DEAD_TIME);
    bench.kernel().drops_challenges = [true; 2];
    bench.kernel().accepts_node = true;
    for _ in 0..3 {
        bench.wait(2 * DEAD_TIME);
        assert!(bench.lines().is_empty());
        for end in End::BOTH {
            bench.kernel().count_segment(tcp(1, 1), end);
        }
    }
}

#[test]
fn flow_with_two_dead_ends_is_cut() {
    let mut bench = connected(Duration::ZERO);
    bench.kernel().is_dead = [true; 2];
    bench.wait(DEAD_TIME + MARGIN);
    assert_eq!(bench.reasons(), ["upstream_lost"]);
}

#[test]
fn kill_counts_a_connection_only_once_its_ends_are_reset() {
    for (drops_challenges, expected) in
        [([true, false], (1, 0)), ([false, true], (1, 0)), ([true, true], (0, 1))]
    {
        let mut bench = connected(Duration::ZERO);
        bench.kernel().drops_challenges = drops_challenges;
        let result = bench.survey(ConnectionFilter::default(), SurveyAim::Kill);
        assert_eq!((result.matched, result.unasked), expected);
        for end in End::BOTH {
            assert_eq!(has_reset(&bench, end), !drops_challenges[end.other() as usize]);
        }
        // The challenges continue after the command.
        bench.kernel().drops_challenges = [false; 2];
        bench.wait(2 * SECOND);
        assert!(!bench.engine.is_closing());
    }
}

#[test]
fn ends_of_a_lost_entry_and_of_an_expired_handshake_are_reset() {
    let mut bench = connected(Duration::ZERO);
    bench.kernel().delete(tcp(1, 1));
    bench.wait(SECOND);
    assert_eq!(bench.reasons(), ["flow_lost"]);
    assert!(has_reset(&bench, End::Backend));

    bench.kernel().signals.clear();
    bench.forge(tcp(2, 1));
    bench.wait(5 * SECOND);
    assert_eq!(bench.reasons(), ["client_gone"]);
    let signals = bench.kernel().signals.clone();
    assert!(matches!(
        signals[..],
        [(End::Backend, Signal::Reset(_)), (End::Client, Signal::Challenge)]
    ));
}

#[test]
fn process_does_not_wait_long_for_the_resets_of_unreachable_ends() {
    let mut bench = connected(Duration::ZERO);
    bench.kernel().is_dead = [true; 2];
    bench.bans.publish(Bans::new([("192.0.2.1/32".parse().unwrap(), true)]));
    bench.engine.check_cuts(bench.now);
    assert!(bench.engine.has_pending_resets());
    for _ in 0..4 {
        bench.wait(SECOND / 2);
        assert!(bench.engine.is_closing() && !bench.engine.has_pending_resets());
    }
}

#[test]
fn silent_flow_is_not_cut_if_its_backend_was_not_tried() {
    let mut spec = RuleSpec { idle_timeout: Duration::ZERO, ..tcp_rule() };
    // The node tracks fewer backends than this.
    let addresses = (1..=600).map(|port| SocketAddr::new(backend(0).ip(), port));
    spec.pool.backends = addresses.map(BackendPlan::new).collect();
    let mut bench = Bench::new(spec);
    assert!((1..=600).all(|port| bench.connect(tcp(1, port)).is_some()));
    bench.kernel().drops_challenges = [true; 2];
    bench.kernel().accepts_node = true;
    bench.wait(DEAD_TIME + MARGIN);
    assert!(bench.lines().is_empty());
}
