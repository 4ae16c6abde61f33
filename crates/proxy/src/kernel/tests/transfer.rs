//! Flows that change their process or their node.

use std::collections::HashSet;

use tidegate_netfilter::{End, Event, Signal};

use super::*;
use crate::copies::{FlowChange, FlowCopy, SourceAddresses};

fn capped_rule() -> RuleSpec {
    let mut spec = tcp_rule();
    spec.caps.total = limit(2);
    spec
}

/// Makes the listener a floating IP on the network of the backends, and returns it.
fn float_listener(bench: &mut Bench) -> std::net::IpAddr {
    let address = SocketAddr::from(LISTENER).ip();
    bench.engine.set_sources(SourceAddresses::new(&[address], &["10.0.0.1/24".parse().unwrap()]));
    address
}

fn opened(changes: Vec<FlowChange>) -> Vec<FlowCopy> {
    let copy = |change| if let FlowChange::Opened(copy) = change { Some(copy) } else { None };
    changes.into_iter().filter_map(copy).collect()
}

#[test]
fn next_process_adopts_flows_and_counts_them() {
    let mut old = Bench::new(capped_rule());
    old.connect(tcp(1, 1)).unwrap();
    old.kernel().transfer(tcp(1, 1), 100, 0);
    old.forge(tcp(2, 1));
    old.engine.forget_all();
    assert!(old.lines().is_empty());
    old.assert_nothing_is_held();

    let mut new = Bench::with_model(capped_rule(), Rc::clone(&old.model));
    new.engine.adopt(false, new.now).unwrap();
    assert_eq!((new.slots(), new.rule.caps.as_ref().unwrap().active()), (vec![1, 1], 2));
    new.wait(5 * SECOND);
    assert_eq!(new.reasons(), ["client_gone"]);
    new.kernel().transfer(tcp(1, 1), 1000, 0);
    new.close(tcp(1, 1), CLIENT_CLOSE);
    let counts = new.rule.stats.counts();
    assert!(counts.connections == 0 && (950..=1000).contains(&counts.bytes_up), "{counts:?}");
    new.assert_nothing_is_held();
}

#[test]
fn flows_move_to_another_node_without_resets() {
    let address = SocketAddr::from(LISTENER).ip();
    let [mut holder, mut standby] = [(); 2].map(|()| Bench::new(capped_rule()));
    holder.engine.set_sources(SourceAddresses::new(&[address], &["10.0.0.1/24".parse().unwrap()]));
    holder.connect(tcp(1, 1)).unwrap();
    holder.engine.watch(address);
    holder.connect(tcp(2, 1)).unwrap();
    let copies = opened(holder.engine.take_changes(address));
    assert!(copies.len() == 2 && copies.iter().all(|copy| copy.source.ip() == address));

    holder.engine.set_admitting(address, false);
    assert_eq!(holder.send(tcp(3, 1)), None);
    assert_eq!([(); 2].map(|()| standby.engine.import(&copies)), [2, 2]);
    assert_eq!(standby.send(tcp(3, 1)), None);
    assert_eq!(standby.verdict(tcp(3, 1)), Some(Reason::RuleCap));
    assert_eq!(standby.slots(), [1, 1]);

    holder.engine.release(address);
    assert_eq!(holder.reasons(), ["moved"; 2]);
    assert!(matches!(
        holder.engine.take_changes(address)[..],
        [FlowChange::Closed(_), FlowChange::Closed(_)]
    ));
    let kernel = holder.kernel();
    assert!(kernel.entries.is_empty() && kernel.resets.is_empty() && kernel.passed.is_empty());
    holder.assert_nothing_is_held();
}

#[test]
fn former_holder_never_resets_the_flows_of_an_address_that_it_lacks() {
    let mut bench = Bench::new(RuleSpec { idle_timeout: 2 * SECOND, ..tcp_rule() });
    float_listener(&mut bench);
    bench.connect(tcp(1, 1)).unwrap();
    bench.wait(15 * SECOND);
    assert_eq!(bench.reasons(), ["moved"]);
    assert!(bench.kernel().resets.is_empty());
}

#[test]
fn former_holder_leaves_cuts_to_the_new_holder() {
    let mut bench = Bench::new(tcp_rule());
    let address = float_listener(&mut bench);
    bench.connect(tcp(1, 1)).unwrap();
    bench.engine.set_admitting(address, false);
    bench.bans.publish(Bans::new([("192.0.2.1/32".parse().unwrap(), true)]));
    bench.engine.check_cuts(bench.now);
    assert_eq!(bench.survey(ConnectionFilter::default(), SurveyAim::Kill).matched, 0);
    assert!(bench.lines().is_empty() && bench.kernel().signals.is_empty());
}

#[test]
fn move_resets_the_flows_that_it_cannot_carry() {
    let mut bench = Bench::new(tcp_rule());
    // The backend sees the node's own address.
    bench.connect(tcp(1, 1)).unwrap();
    let address = float_listener(&mut bench);
    let _ = [2, 3].map(|client| bench.connect(tcp(client, 1)));
    bench.engine.watch(address);
    let unconfirmed = opened(bench.engine.take_changes(address))[1].key;
    bench.engine.challenge_unconfirmed(&[unconfirmed]);
    bench.engine.release(address);
    assert_eq!(bench.reasons(), ["moved"; 3]);
    assert_eq!(bench.kernel().resets, [tcp(1, 1)]);
    assert_eq!(bench.kernel().signals, End::BOTH.map(|end| (end, Signal::Challenge)).repeat(2));
}

#[test]
fn removal_of_an_expired_entry_does_not_end_the_flow_that_replaces_it() {
    let [mut holder, mut standby] = [(); 2].map(|()| Bench::new(tcp_rule()));
    let address = float_listener(&mut holder);
    holder.connect(tcp(1, 1)).unwrap();
    holder.engine.watch(address);
    let expired = holder.kernel().entries[&tcp(1, 1)];
    standby.kernel().events_during_import = vec![Event::Ended(expired)];
    assert_eq!(standby.engine.import(&opened(holder.engine.take_changes(address))), 1);
    standby.wait(2 * SECOND);
    assert!(standby.lines().is_empty() && !standby.engine.is_empty());
}

#[test]
fn adopted_flow_ends_only_for_a_cut_that_still_applies() {
    let mut old = Bench::new(tcp_rule());
    let _ = [1, 2].map(|client| old.connect(tcp(client, 1)));
    let mut new = Bench::with_model(tcp_rule(), Rc::clone(&old.model));
    (0..2).for_each(|index| new.rule.pool.cut_drained(&backend(index).into()));
    new.rule.pool.drain(HashSet::from([backend(0).into()]));
    // The flows are adopted after the cuts, and started before them.
    new.kernel().entries.values_mut().for_each(|entry| entry.tag -= 60);
    new.engine.adopt(false, time::now() + SECOND).unwrap();
    assert_eq!(new.reasons(), ["drain_cut"]);
    assert_eq!(new.kernel().resets, [tcp(1, 1)]);
}

#[test]
fn adopted_flows_count_toward_cluster_wide_limits() {
    let mut old = Bench::new(tcp_rule());
    let _ = [1, 2].map(|client| old.connect(tcp(client, 1)));
    let mut spec = capped_rule();
    (spec.caps.per_client, spec.caps.shared) = (limit(1), Some(LimitId(2)));
    let mut new = Bench::with_model(spec, Rc::clone(&old.model));
    new.engine.adopt(false, new.now).unwrap();
    for (client, reason) in [(1, Reason::ClientCap), (3, Reason::RuleCap)] {
        assert_eq!(new.send(tcp(client, 2)), None);
        assert_eq!(new.verdict(tcp(client, 2)), Some(reason));
    }
    new.close(tcp(1, 1), CLIENT_CLOSE);
    assert!(new.connect(tcp(1, 3)).is_some());
}

#[test]
fn proxy_rule_adopts_the_tcp_flows_of_its_listener_but_no_udp_flows() {
    let as_proxy = |spec| RuleSpec { forwarding: Forwarding::Proxy, ..spec };
    let mut old = Bench::new(tcp_rule());
    old.connect(tcp(1, 1)).unwrap();
    let mut new = Bench::with_model(as_proxy(tcp_rule()), Rc::clone(&old.model));
    new.engine.adopt(false, new.now).unwrap();
    assert_eq!(new.slots().iter().sum::<u32>(), 1);
    assert_eq!(new.send(tcp(2, 1)), None);
    new.close(tcp(1, 1), CLIENT_CLOSE);
    assert_eq!(new.reasons(), ["ok"]);
    new.assert_nothing_is_held();

    let mut old = Bench::new(udp_rule());
    old.send(udp(1, 1)).unwrap();
    let mut new = Bench::with_model(as_proxy(udp_rule()), Rc::clone(&old.model));
    new.engine.adopt(false, new.now).unwrap();
    new.assert_nothing_is_held();
}

#[test]
fn standby_learns_the_next_backend_of_a_retried_udp_flow() {
    let mut spec = udp_rule();
    spec.pool.backends[1].backup = true;
    let mut bench = Bench::new(spec);
    let address = SocketAddr::from(LISTENER).ip();
    bench.engine.watch(address);
    let _ = [1, 2].map(|port| bench.send(udp(1, port)));
    // The error arrives in the turn in which the first poll offers the other flow.
    bench.wait(SECOND * 9 / 10);
    bench.kernel().refuse(udp(1, 2));
    bench.wait(3 * SECOND);
    let copies = opened(bench.engine.take_changes(address));
    let last = copies.iter().rfind(|copy| copy.key.client == udp(1, 1).client);
    assert_eq!(last.map(|copy| copy.backend), Some(backend(1)));
}
