//! TCP flows from their SYN to their end.

use super::*;
use crate::survey::ConnectionOrder;
use crate::upstream::QueuePlan;

#[test]
fn flow_counts_until_its_second_fin_and_logs_its_payload() {
    let mut bench = Bench::new(tcp_rule());
    assert_eq!(
        [1, 2].map(|port| bench.connect(tcp(1, port))),
        [Some(backend(0)), Some(backend(1))]
    );
    bench.kernel().transfer(tcp(1, 1), 100, 2000);
    bench.kernel().half_close(tcp(1, 1));
    bench.wait(2 * SECOND);
    let counts = bench.rule.stats.counts();
    assert_eq!((counts.active, counts.bytes_up, counts.bytes_down), (2, 100, 2000));
    assert!(bench.kernel().entries[&tcp(1, 1)].expires_in > 30 * SECOND, "the entry is kept alive");
    bench.close(tcp(1, 1), CLIENT_CLOSE);
    let line = &bench.lines()[0];
    assert_eq!(
        [&line["reason"], &line["forwarding"], &line["backend"]],
        ["ok", "kernel", "10.0.0.11:7000"]
    );
    assert_eq!([&line["bytes_up"], &line["bytes_down"], &line["attempts"]], [100, 2000, 1]);
    bench.close(tcp(1, 2), Ending { by_backend: true, is_reset: true });
    assert_eq!(bench.reasons(), ["upstream_reset"]);
    bench.assert_nothing_is_held();
}

#[test]
fn failed_attempt_moves_on_without_a_second_charge() {
    let mut bench = Bench::new(with_rate_limit(tcp_rule(), 2));
    let first = bench.send(tcp(1, 1));
    bench.kernel().refuse(tcp(1, 1));
    bench.turn();
    assert!(bench.backend_of(tcp(1, 1)).is_some_and(|second| Some(second) != first));
    bench.complete(tcp(1, 1));

    let first = bench.send(tcp(1, 2));
    bench.wait(SECOND + SECOND / 2);
    assert!(bench.backend_of(tcp(1, 2)).is_some_and(|second| Some(second) != first));
    bench.complete(tcp(1, 2));
    assert_eq!((bench.connect_failures(), bench.rule.stats.counts().active), (2, 2));
    assert_eq!(bench.send(tcp(1, 3)), None);
    assert_eq!(bench.verdict(tcp(1, 3)), Some(Reason::RateLimited));
    assert!(bench.kernel().resets.is_empty());
}

#[test]
fn client_is_reset_after_the_last_attempt() {
    let mut bench = Bench::new(tcp_rule());
    bench.send(tcp(1, 1));
    for _ in 0..2 {
        bench.kernel().refuse(tcp(1, 1));
        bench.turn();
    }
    assert_eq!(bench.kernel().resets, [tcp(1, 1)]);
    let line = &bench.lines()[0];
    assert!(line["reason"] == "connect_failed" && line["attempts"] == 2, "{line}");
    bench.assert_nothing_is_held();
}

#[test]
fn full_conntrack_table_is_not_blamed_on_a_backend() {
    let mut bench = Bench::new(tcp_rule());
    bench.kernel().is_full = true;
    assert_eq!(bench.send(tcp(1, 1)), None);
    assert_eq!(bench.lines()[0]["side"], "proxy");
    assert_eq!((bench.connect_failures(), bench.link.errors.load(Relaxed)), (0, 1));
    bench.assert_nothing_is_held();
}

#[test]
fn connection_limit_frees_its_slot_in_the_turn_of_the_next_syn() {
    let mut spec = tcp_rule();
    spec.caps.per_client = limit(1);
    let mut bench = Bench::new(spec);
    bench.connect(tcp(1, 1)).unwrap();
    assert_eq!(bench.send(tcp(1, 2)), None);
    assert_eq!(bench.verdict(tcp(1, 2)), Some(Reason::ClientCap));
    bench.kernel().close(tcp(1, 1), CLIENT_CLOSE);
    assert!(bench.connect(tcp(1, 1)).is_some(), "the port is reused");
    assert_eq!(bench.reasons(), ["ok"]);
}

#[test]
fn queued_flow_gets_the_next_free_slot() {
    let mut spec = tcp_rule();
    spec.pool.backends.iter_mut().for_each(|backend| backend.max_connections = limit(1));
    spec.pool.queue = QueuePlan { size: 1, timeout: 60 * SECOND };
    let mut bench = Bench::new(spec);
    let [first, _] = [1, 2].map(|port| bench.connect(tcp(1, port)).unwrap());
    assert_eq!([3, 3, 4].map(|port| bench.send(tcp(1, port))), [None; 3]);
    assert_eq!(bench.verdict(tcp(1, 4)), Some(Reason::QueueFull));
    bench.close(tcp(1, 1), CLIENT_CLOSE);
    assert_eq!(bench.backend_of(tcp(1, 3)), Some(first));
}

#[test]
fn backends_that_nat_cannot_reach_are_skipped() {
    let mut spec = tcp_rule();
    let unreachable = ["127.0.0.1:1", "[fd00::1]:1", "10.0.0.1:1"];
    spec.pool.backends =
        unreachable.map(|text| BackendPlan::new(text.parse::<SocketAddr>().unwrap())).into();
    let mut bench = Bench::new(spec.clone());
    assert_eq!(bench.send(tcp(1, 1)), None);
    assert_eq!(bench.verdict(tcp(1, 1)), Some(Reason::NoBackend));
    spec.pool.backends.push(BackendPlan::new(backend(0)));
    let mut bench = Bench::new(spec);
    assert!((1..9).all(|port| bench.connect(tcp(1, port)) == Some(backend(0))));
}

#[test]
fn kept_port_that_is_closed_does_not_count_against_a_backend() {
    let mut bench = Bench::new(RuleSpec { keep_port: true, ..tcp_rule() });
    assert_eq!(bench.send(tcp(1, 1)).unwrap().port(), LISTENER.1);
    bench.kernel().refuse(tcp(1, 1));
    bench.turn();
    assert_eq!(bench.connect_failures(), 0);
}

#[test]
fn only_an_idle_flow_times_out() {
    let mut bench = Bench::new(tcp_rule());
    let _ = [1, 2].map(|port| bench.connect(tcp(1, port)));
    for _ in 0..5 {
        bench.kernel().transfer(tcp(1, 2), 1, 0);
        bench.wait(5 * SECOND);
    }
    assert_eq!(bench.kernel().resets, [tcp(1, 1)]);
    assert_eq!(bench.reasons(), ["idle_timeout"]);
}

#[test]
fn bans_drains_and_kills_cut_their_flows() {
    let mut bench = Bench::new(tcp_rule());
    let [_, second, _] = [1, 2, 3].map(|client| bench.connect(tcp(client, 1)).unwrap());
    bench.bans.publish(Bans::new([("192.0.2.1/32".parse().unwrap(), true)]));
    bench.rule.pool.cut_drained(&second.into());
    bench.engine.check_cuts(bench.now);
    assert_eq!(bench.reasons(), ["ban_cut", "drain_cut"]);
    assert_eq!(bench.send(tcp(1, 2)), None);
    assert_eq!(bench.verdict(tcp(1, 2)), None, "the listener rejects a banned client");

    bench.kernel().transfer(tcp(3, 1), 7, 0);
    let listing =
        bench.survey(ConnectionFilter::default(), SurveyAim::List(ConnectionOrder::Bytes, 9));
    let [row] = &listing.connections[..] else { panic!("one flow is left") };
    assert!(row.is_kernel && row.up == 7, "{row:?}");
    bench.survey(ConnectionFilter { id: Some(row.id), ..Default::default() }, SurveyAim::Kill);
    assert_eq!(bench.reasons(), ["kill_cut"]);
    assert_eq!(bench.kernel().resets, [1, 2, 3].map(|client| tcp(client, 1)));
    bench.assert_nothing_is_held();
}

#[test]
fn backend_that_closes_without_data_is_ejected() {
    for (response, ejections) in [(0, 1), (3, 0)] {
        let mut spec = tcp_rule();
        spec.pool.outlier = OutlierPlan::default();
        let mut bench = Bench::new(spec);
        for client in 1..40 {
            let is_faulty = bench.connect(tcp(client, 1)) == Some(backend(0));
            bench.kernel().transfer(tcp(client, 1), 5, if is_faulty { response } else { 5 });
            bench.close(tcp(client, 1), Ending { by_backend: true, is_reset: false });
        }
        assert_eq!(bench.rule.pool.snapshot().backends[0].ejections, ejections);
    }
}

#[test]
fn polling_repairs_lost_events() {
    let mut bench = Bench::new(tcp_rule());
    bench.kernel().loses_events = true;
    let _ = [1, 2].map(|port| bench.connect(tcp(1, port)));
    bench.wait(5 * SECOND);
    assert_eq!(bench.rule.stats.counts().active, 2);
    bench.kernel().close(tcp(1, 1), CLIENT_CLOSE);
    bench.kernel().delete(tcp(1, 2));
    bench.wait(2 * SECOND);
    assert_eq!(bench.reasons(), ["ok", "flow_lost"]);
    bench.assert_nothing_is_held();
}

#[test]
fn flow_without_counters_is_left_to_the_timeout_of_the_kernel() {
    let mut bench = Bench::new(tcp_rule());
    bench.connect(tcp(1, 1)).unwrap();
    for entry in bench.kernel().entries.values_mut() {
        (entry.from_client, entry.from_backend) = Default::default();
    }
    bench.wait(30 * SECOND);
    assert!(bench.kernel().entries[&tcp(1, 1)].expires_in < 30 * SECOND);
}

#[test]
fn entry_without_an_idle_timeout_is_not_extended_forever() {
    let mut bench = Bench::new(RuleSpec { idle_timeout: Duration::ZERO, ..tcp_rule() });
    bench.connect(tcp(1, 1)).unwrap();
    for (days, is_extended) in [(0, true), (4, true), (2, false)] {
        bench.kernel().entries.values_mut().for_each(|entry| entry.expires_in = SECOND);
        bench.now += days * 86_400 * SECOND;
        bench.wait(2 * SECOND);
        assert_eq!(bench.kernel().entries[&tcp(1, 1)].expires_in > SECOND, is_extended);
    }
}
