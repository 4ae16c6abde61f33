use std::collections::HashSet;
use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tidegate_base::common::time;
use tidegate_cluster::MemberView;

use super::overrides::has_caught_up;
use super::search::{Absence, DEADLINE, Request, Response, Search, start_time};
use crate::fixtures::member;
use crate::state::TopicState::{self, Alone, Behind, Current, Gathered, Unknown};
use crate::state::TopicStates;

#[derive(Clone, Copy)]
enum Peer {
    Reports(TopicState),
    /// The peer is current, but each fetch from it fails.
    FailsFetches,
    Silent,
    /// The peer never learns of this node.
    Unaware,
    Crashed,
}

struct Outcome {
    opened_ms: u64,
    /// The state when the listeners open, and after a minute.
    states: [TopicState; 2],
    probed: usize,
}

/// Runs the search of the node with the ID `local`. The `peers` have the IDs from 2 on.
fn start(local: u8, peers: &[Peer], absence: Absence) -> Outcome {
    let (started, mut rng) = (time::now(), StdRng::seed_from_u64(1));
    let mut members = vec![MemberView { is_local: true, ..member(local) }];
    members.extend((2..).take(peers.len()).map(member));
    let mut search = Search::new([("bans", Unknown)], true, started);
    let (mut responses, mut opened, mut probed) = (Vec::new(), None, HashSet::new());
    for ms in (0..60_000).step_by(2) {
        let now = started + Duration::from_millis(ms);
        for request in search.step(&members, responses.pop(), now, &mut rng) {
            let response = match request {
                Request::CheckAbsent(_) => Response::Absent(absence),
                Request::Fetch(id, ..) => match peers[id.0 as usize - 2] {
                    Peer::FailsFetches => Response::Retry,
                    _ => Response::Fetched,
                },
                Request::Probe(id) => {
                    probed.extend(opened.is_none().then_some(id));
                    match peers[id.0 as usize - 2] {
                        Peer::Reports(state) => Response::States(TopicStates::all(state)),
                        Peer::FailsFetches => Response::States(TopicStates::all(Current)),
                        Peer::Crashed => Response::Unreachable,
                        Peer::Unaware => Response::Retry,
                        Peer::Silent => continue,
                    }
                }
            };
            responses.insert(0, (request, response));
        }
        if search.is_over(now) {
            opened.get_or_insert((ms, search.lowest()));
        }
    }
    let (opened_ms, state) = opened.unwrap();
    Outcome { opened_ms, states: [state, search.lowest()], probed: probed.len() }
}

#[test]
fn peers_decide_when_the_listeners_open_and_in_which_state() {
    use Absence::{MayReturn, MayRun, Stopped};
    use Peer::{Crashed, FailsFetches, Reports, Silent, Unaware};
    let (at_once, deadline) = (0..100, 3000..3001);
    let cases: [(&str, &[Peer], _, _, _); 13] = [
        ("a healthy peer", &[Reports(Current)], MayRun, at_once.clone(), [Current; 2]),
        ("the first node", &[Reports(Alone)], MayRun, at_once.clone(), [Current; 2]),
        ("a crashed peer", &[Reports(Current), Crashed], MayRun, at_once.clone(), [Current; 2]),
        ("a hanging peer", &[Reports(Current), Silent], MayRun, 500..600, [Current; 2]),
        ("an unaware peer", &[Reports(Current), Unaware], MayRun, 2000..2100, [Current; 2]),
        ("stopped seeds", &[], Stopped, 300..400, [Alone; 2]),
        ("stopped saved peers", &[], MayReturn, deadline.clone(), [Alone; 2]),
        ("silent seeds", &[], MayRun, deadline.clone(), [Unknown; 2]),
        ("a starting peer", &[Reports(Unknown)], Stopped, deadline.clone(), [Gathered; 2]),
        ("a silent third node", &[Reports(Gathered)], MayRun, deadline.clone(), [Unknown; 2]),
        ("a joint restart", &[Reports(Gathered); 2], Stopped, at_once, [Current; 2]),
        ("a hanging member", &[Reports(Gathered), Silent], Stopped, deadline.clone(), [Unknown; 2]),
        ("failing fetches", &[FailsFetches], Stopped, deadline, [Behind, Unknown]),
    ];
    for (name, peers, absence, opened_ms, states) in cases {
        let outcome = start(1, peers, absence);
        assert!(opened_ms.contains(&outcome.opened_ms), "{name}: {} ms", outcome.opened_ms);
        assert_eq!(outcome.states, states, "{name}");
    }
}

#[test]
fn absent_peers_do_not_get_the_deadline_twice() {
    let since = time::now();
    let now = since + DEADLINE;
    assert_eq!(start_time(since, now, false) + DEADLINE, now + Duration::from_millis(300));
    assert_eq!(start_time(since, now, true), now);
    assert_eq!(start_time(since, since, false), since);
}

#[test]
fn large_cluster_samples_its_peers_unless_no_node_is_current() {
    let healthy = start(1, &[Peer::Reports(Current); 40], Absence::Stopped);
    assert!(healthy.states == [Current; 2] && healthy.probed <= 10, "{}", healthy.probed);
    let lowest_id = start(1, &[Peer::Reports(Unknown); 40], Absence::Stopped);
    assert_eq!((lowest_id.states, lowest_id.probed), ([Current; 2], 40));
}

#[test]
fn differing_overrides_settle_before_the_deadline_unless_a_backlog_is_arriving() {
    assert!(!has_caught_up(Duration::from_millis(500), 0));
    assert!(has_caught_up(DEADLINE - Duration::from_millis(500), 30));
    assert!(!has_caught_up(DEADLINE, 800));
}

#[test]
fn added_topic_restarts_the_rounds_of_a_large_cluster() {
    let (started, mut rng) = (time::now(), StdRng::seed_from_u64(1));
    let mut members = vec![MemberView { is_local: true, ..member(1) }];
    members.extend((2..40).map(member));
    let mut search = Search::new([("bans", Current)], true, started);
    let added_at = started + Duration::from_secs(60);
    search.set_topics(&["bans", "keys"], added_at);
    for now in [added_at, added_at + Duration::from_millis(100)] {
        assert!(!search.step(&members, None, now, &mut rng).is_empty());
        search.in_flight.clear();
    }
}

#[test]
fn added_topic_does_not_wait_for_a_crashed_member() {
    let (now, mut rng) = (time::now(), StdRng::seed_from_u64(1));
    let members = [MemberView { is_local: true, ..member(1) }, member(2), member(3)];
    let (healthy, crashed) = (members[1].node_id, members[2].node_id);
    let mut search = Search::new([], false, now);
    search.set_topics(&["keys"], now);
    for response in [
        None,
        Some((Request::Probe(crashed), Response::Unreachable)),
        // The node is not alone only because every probe has failed once.
        Some((Request::Probe(healthy), Response::Unreachable)),
        Some((Request::Probe(healthy), Response::States(TopicStates::all(Gathered)))),
        Some((Request::Fetch(healthy, "keys", Gathered), Response::Fetched)),
    ] {
        assert!(!search.is_over(now));
        search.step(&members, response, now, &mut rng);
    }
    assert_eq!(search.lowest(), Current);
}

#[test]
fn topic_that_a_reload_adds_does_not_wait_for_absent_peers() {
    let now = time::now();
    let mut search = Search::new([("bans", Unknown)], true, now);
    search.set_topics(&["bans", "keys"], now);
    assert_eq!(search.states(now).unknown(), ["bans"]);
    let members = [MemberView { is_local: true, ..member(1) }];
    search.step(&members, None, now, &mut StdRng::seed_from_u64(1));
    assert_eq!(["bans", "keys"].map(|name| search.states(now).get(name)), [Unknown, Alone]);
}
