//! UDP flows.

use tidegate_base::health::failover::FailoverPlan;
use tidegate_netfilter::Event;

use super::*;
use crate::upstream::Source;

#[test]
fn flow_keeps_its_backend_and_ends_when_idle() {
    let mut bench = Bench::new(with_rate_limit(udp_rule(), 1));
    (0..3).for_each(|_| bench.kernel().send_first(udp(1, 1)));
    bench.turn();
    bench.kernel().answer(udp(1, 1));
    assert_eq!(bench.send(udp(1, 2)), None);
    assert!(bench.kernel().passed.is_empty() && bench.kernel().resets.is_empty());
    assert_eq!(
        (bench.reasons(), bench.rule.dropped_datagrams()),
        (vec!["rate_limited".to_owned()], 1)
    );
    bench.wait(25 * SECOND);
    let line = &bench.lines()[0];
    assert_eq!(line["reason"], "idle_timeout");
    assert_eq!([&line["datagrams_up"], &line["bytes_up"], &line["bytes_down"]], [3, 30, 10]);
    assert!(bench.kernel().entries.is_empty());
    bench.assert_nothing_is_held();
}

#[test]
fn refused_first_datagram_goes_to_the_next_backend() {
    let mut bench = Bench::new(udp_rule());
    assert_eq!(bench.send(udp(1, 1)), Some(backend(0)));
    for expected in [Some(backend(1)), None] {
        bench.kernel().refuse(udp(1, 1));
        bench.turn();
        assert_eq!(bench.backend_of(udp(1, 1)), expected);
    }
    assert_eq!((bench.reasons(), bench.connect_failures()), (vec!["connect_failed".to_owned()], 2));
    bench.assert_nothing_is_held();
}

#[test]
fn next_backend_is_not_blamed_for_a_burst_of_refused_datagrams() {
    let mut bench = Bench::new(udp_rule());
    assert_eq!(bench.send(udp(1, 1)), Some(backend(0)));
    for _ in 0..3 {
        bench.kernel().refuse(udp(1, 1));
    }
    bench.turn();
    assert_eq!((bench.backend_of(udp(1, 1)), bench.connect_failures()), (Some(backend(1)), 1));
}

#[test]
fn next_backend_is_not_blamed_for_an_error_that_arrives_during_the_turn() {
    let mut bench = Bench::new(udp_rule());
    assert_eq!(bench.send(udp(1, 1)), Some(backend(0)));
    bench.kernel().refuse(udp(1, 1));
    bench.kernel().events_after_next_read = vec![Event::Unreachable(udp(1, 1))];
    bench.turn();
    bench.turn();
    assert_eq!((bench.backend_of(udp(1, 1)), bench.connect_failures()), (Some(backend(1)), 1));
}

#[test]
fn all_queued_datagrams_go_to_the_next_backend() {
    // The last two cases exceed the number of datagrams that are kept.
    for (before, after, expected) in [(2, 0, 2), (1, 1, 2), (70, 0, 64), (64, 1, 64)] {
        let mut bench = Bench::new(udp_rule());
        (0..before).for_each(|_| bench.kernel().send_first(udp(1, 1)));
        bench.turn();
        bench.kernel().refuse(udp(1, 1));
        (0..after).for_each(|_| bench.kernel().queue_late(udp(1, 1)));
        bench.turn();
        let entry = bench.kernel().entries[&udp(1, 1)];
        assert_eq!((entry.backend, entry.from_client.packets), (backend(1), expected));
    }
}

#[test]
fn forwarded_datagrams_go_to_the_next_backend_unless_they_were_probably_delivered() {
    for (pause, expected) in [(Duration::ZERO, Some(3)), (SECOND / 2, None)] {
        let mut bench = Bench::new(udp_rule());
        bench.send(udp(1, 1));
        bench.wait(pause);
        bench.send(udp(1, 1));
        bench.kernel().send_first(udp(1, 1));
        bench.kernel().refuse(udp(1, 1));
        bench.turn();
        let resent = bench.kernel().entries.get(&udp(1, 1)).map(|entry| entry.from_client.packets);
        assert_eq!(resent, expected);
    }
}

#[test]
fn one_icmp_error_retries_the_flows_of_its_burst_but_no_earlier_flow() {
    let mut spec = udp_rule();
    spec.pool.backends[1].backup = true;
    let mut bench = Bench::new(spec);
    bench.send(udp(1, 1));
    bench.wait(SECOND / 5);
    (2..6).for_each(|port| assert_eq!(bench.send(udp(1, port)), Some(backend(0))));
    bench.kernel().refuse(udp(1, 2));
    bench.wait(SECOND / 5);
    let backends = [1, 2, 3, 4, 5].map(|port| bench.backend_of(udp(1, port)));
    assert_eq!(backends, [0, 1, 1, 1, 1].map(|index| Some(backend(index))));
    assert_eq!((bench.connect_failures(), bench.rule.dropped_datagrams()), (1, 0));
}

#[test]
fn finished_dns_exchange_frees_its_entry_and_keeps_its_backend() {
    let mut bench = Bench::new(with_rate_limit(udp_rule(), 3));
    let [answered, waiting, other] = [1, 2, 3].map(|port| udp(1, port));
    for key in [answered, waiting, waiting] {
        bench.kernel().send_query(key);
    }
    bench.send(other);
    let first = bench.backend_of(answered);
    for key in [answered, waiting, other] {
        bench.kernel().answer(key);
    }
    bench.wait(2 * SECOND);
    let timeouts = [answered, waiting, other].map(|key| bench.kernel().entries[&key].expires_in);
    assert_eq!(timeouts, [2 * SECOND, 60 * SECOND, 60 * SECOND]);

    bench.kernel().delete(answered);
    bench.kernel().send_query(answered);
    bench.turn();
    assert_eq!((bench.backend_of(answered), bench.reasons()), (first, Vec::new()));
    bench.kernel().answer(answered);
    bench.kernel().delete(answered);
    bench.wait(25 * SECOND);
    assert_eq!(bench.reasons(), ["idle_timeout"; 3]);
    bench.assert_nothing_is_held();
}

#[test]
fn datagrams_that_every_backend_refuses_count_as_dropped() {
    let mut bench = Bench::new(udp_rule());
    (0..3).for_each(|_| bench.kernel().send_first(udp(1, 1)));
    bench.turn();
    for _ in 0..2 {
        bench.kernel().refuse(udp(1, 1));
        bench.turn();
    }
    assert_eq!(bench.rule.dropped_datagrams(), 3);
    bench.assert_nothing_is_held();
}

#[test]
fn earlier_response_does_not_clear_an_icmp_error() {
    let mut spec = udp_rule();
    spec.pool.failover = FailoverPlan::NODE;
    let mut bench = Bench::new(spec);
    for (port, expected) in [(1, 0), (2, 1), (3, 0)] {
        assert_eq!(bench.send(udp(1, port)), Some(backend(expected)));
    }
    bench.kernel().answer(udp(1, 1));
    bench.turn();
    bench.kernel().refuse(udp(1, 3));
    // The first flow's poll finds its response.
    bench.wait(SECOND + SECOND / 10);
    for port in 4..8 {
        assert_eq!(bench.send(udp(1, port)), Some(backend(1)));
    }
}

#[test]
fn only_flows_that_may_be_forged_are_evicted() {
    let plan = UdpPlan { max_flows: 2, ..UdpPlan::default() };
    let mut bench = Bench::new(RuleSpec { udp: Some(plan), ..udp_rule() });
    let converse = |bench: &mut Bench, key| {
        bench.send(key).unwrap();
        bench.kernel().answer(key);
        bench.send(key);
    };
    converse(&mut bench, udp(1, 1));
    assert!((1..9).all(|port| bench.send(udp(2, port)).is_some()));
    converse(&mut bench, udp(3, 1));
    assert_eq!(bench.reasons(), ["crowded_out"; 8]);
    assert_eq!(bench.send(udp(4, 1)), None);
    assert_eq!(Vec::from_iter(bench.kernel().entries.keys().copied()), [udp(1, 1), udp(3, 1)]);
}

#[test]
fn flow_leaves_a_removed_backend_without_a_second_charge() {
    let mut bench = Bench::new(with_rate_limit(udp_rule(), 1));
    assert_eq!(bench.send(udp(1, 1)), Some(backend(0)));
    bench.rule.pool.update(Source::Config, vec![BackendPlan::new(backend(1))]);
    bench.wait(SECOND);
    assert_eq!(bench.send(udp(1, 1)), Some(backend(1)));
    assert_eq!(bench.rule.stats.counts().connections, 1);
}

#[test]
fn flow_follows_its_listener_to_another_rule_and_ends_with_it() {
    let mut bench = Bench::new(udp_rule());
    let first = bench.send(udp(1, 1));
    let renamed =
        bench.runtime.block_on(async { build_rule(RuleSpec { name: "dns".into(), ..udp_rule() }) });
    bench.snapshots.publish(Snapshot::new(vec![Arc::clone(&renamed)], TcpOptions::default(), None));
    bench.wait(SECOND);
    assert_eq!(bench.backend_of(udp(1, 1)), first);
    assert_eq!([&bench.rule, &renamed].map(|rule| rule.caps.as_ref().unwrap().active()), [0, 1]);
    bench.snapshots.publish(Snapshot::empty());
    bench.wait(SECOND);
    assert_eq!((bench.backend_of(udp(1, 1)), renamed.stats.counts().active), (None, 0));
    bench.assert_nothing_is_held();
}

#[test]
fn flood_evicts_single_datagrams_before_a_one_way_sender() {
    let plan = UdpPlan { max_flows: 2, ..UdpPlan::default() };
    let mut bench = Bench::new(RuleSpec { udp: Some(plan), ..udp_rule() });
    let _ = [(); 2].map(|()| bench.send(udp(1, 1)));
    assert!((1..9).all(|port| bench.send(udp(2, port)).is_some()));
    assert!(bench.backend_of(udp(1, 1)).is_some());
}

#[test]
fn error_for_a_later_datagram_does_not_resend_delivered_flows() {
    let mut spec = udp_rule();
    spec.pool.backends[1].backup = true;
    let mut bench = Bench::new(spec);
    let _ = [1, 2].map(|port| bench.send(udp(1, port)));
    bench.wait(SECOND / 2);
    bench.send(udp(1, 1));
    bench.kernel().refuse(udp(1, 1));
    bench.wait(SECOND / 5);
    assert_eq!((bench.backend_of(udp(1, 2)), bench.connect_failures()), (Some(backend(0)), 1));
}
