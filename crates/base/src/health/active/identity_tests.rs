//! Nodes whose backends have different or changing addresses.

use super::*;

const UP: Observation = Observation::Up(Claim { holds_lock: false, rank: 0, is_preferred: true });
/// The ID of Debian's 127.0.1.1.
const LOOPBACK: u64 = 127;

/// Builds a view from `NAME=ID` or `ID` for each backend. A leading `!` marks a backend as down,
/// and a trailing `*` marks the backend that the node uses regardless of its name.
fn view(backends: &str, choice: Option<Choice>) -> PoolView {
    let mut view = PoolView { choice, ..PoolView::default() };
    for text in backends.split(' ') {
        let observation = if text.starts_with('!') { Observation::Down } else { UP };
        let (id, name) = parse(text.trim_matches(['!', '*']));
        if text.ends_with('*') {
            view.active_id = Some(id);
        }
        view.candidates.push(Candidate { id, observation, is_withdrawn: false });
        view.names.extend(name.map(|name| BackendName { name, id, is_loopback: id == LOOPBACK }));
    }
    view
}

fn parse(text: &str) -> (u64, Option<NameId>) {
    match text.split_once('=') {
        Some((name, id)) => (id.parse().unwrap(), Some(NameId::new(name))),
        None => (text.parse().unwrap(), None),
    }
}

fn confirmed(text: &str) -> Choice {
    let (backend, name) = parse(text);
    Choice { name, ..Choice::first(backend).confirmed() }
}

/// Lets the nodes decide in turn, starting with `first`, until none changes the choice.
fn converge(nodes: &[&str], first: usize, mut choice: Option<Choice>) -> Choice {
    let electorate = Electorate { voters: nodes.len(), connected: nodes.len() };
    for _ in 0..10 {
        let before = choice;
        for node in (0..nodes.len()).map(|offset| (first + offset) % nodes.len()) {
            let mut views: Vec<_> = nodes.iter().map(|backends| view(backends, choice)).collect();
            let local = views.remove(node);
            if let Decision::Issue(next) = decide(&local, &Vec::from_iter(&views), electorate) {
                assert!(Some(next) > choice, "{next:?} does not supersede {choice:?}");
                choice = Some(next);
            }
        }
        if choice == before {
            return choice.unwrap();
        }
    }
    panic!("the choice keeps changing: {choice:?}");
}

#[test]
fn nodes_agree_on_a_name_and_store_its_usual_address() {
    let debian = "a=127 b=2 c=3, a=1 b=127 c=3, a=1 b=2 c=127";
    for (case, nodes, before, after) in [
        ("own host name", debian, None, "a=1"),
        ("own host name on two nodes", "a=127 b=2, a=1 b=127", None, "a=1"),
        ("failover", "!a=127 b=2 c=3, !a=1 b=127 c=3, !a=1 b=2 c=127", Some("a=1"), "b=2"),
        ("one broken path", "!a=127 b=2 c=3, a=1 b=127 c=3, a=1 b=2 c=127", Some("a=1"), "a=1"),
        ("last node of a cluster", "a=127 b=2", Some("a=1"), "a=1"),
        ("stored loopback address", "a=127 b=2, a=1 b=127", Some("a=127"), "a=1"),
        ("nodes on one host", "a=127 b=2, a=127 b=2", Some("a=1"), "a=127"),
        ("stored choice without a name", debian, Some("2"), "b=2"),
        ("new address", "a=1 b=9", Some("b=2"), "b=9"),
        ("new address on one node", "a=1 b=9, a=1 b=2, a=1 b=2", Some("b=2"), "b=2"),
        ("new address on a majority", "a=1 b=9, a=1 b=9, a=1 b=2", Some("b=2"), "b=9"),
        ("new address that is down", "a=1 !b=9", Some("b=2"), "a=1"),
        ("swapped addresses", "a=2 b=1", Some("b=2"), "b=1"),
        ("edited name", "a=1 x=2, a=1 x=2, a=1 b=2", Some("b=2"), "x=2"),
        ("edited own host name", "x=127* b=2, a=1 b=127, a=1 b=2", Some("a=1"), "a=1"),
        ("edited own host name on two nodes", "x=127* b=2, x=1 b=127", Some("a=1"), "x=1"),
        ("edited own host name on one node", "x=127* b=2", Some("a=127"), "x=127"),
        ("swapped names on one node", "a=2* !b=1, !a=1 b=2*, !a=1 b=2*", Some("b=2"), "b=2"),
        ("swapped names on a majority", "a=2* !b=1, a=2* !b=1, !a=1 b=2*", Some("b=2"), "a=2"),
        ("name replaced by its address", "1 2, 1 2", Some("b=2"), "2"),
        ("two nodes that list addresses", "a=1 b=2, 1 2, 1 2", Some("2"), "b=2"),
        ("failover beside nodes that list addresses", "a=1 !b=2, 1 !2, 1 2", Some("b=2"), "a=1"),
    ] {
        let nodes: Vec<_> = nodes.split(", ").collect();
        for first in 0..nodes.len() {
            let choice = converge(&nodes, first, before.map(confirmed));
            assert_eq!((choice.backend, choice.name), parse(after), "{case}, node {first}");
        }
    }
}

#[test]
fn loopback_choice_without_a_name_ends_with_one_writer() {
    let nodes = ["a=127 b=2 c=3", "a=1 b=127 c=3", "a=1 b=2 c=127"];
    let choice = converge(&nodes, 1, Some(confirmed("127")));
    assert_eq!((choice.backend, choice.name), parse("b=2"));
}

#[test]
fn loopback_address_does_not_stand_for_another_name() {
    let local = view("b=127 c=3", Some(confirmed("a=127")));
    assert!(local.candidate(local.active().unwrap()).is_none());
}

#[test]
fn node_in_a_partition_does_not_update_the_choice() {
    for voters in [2, 3] {
        for backends in ["a=127 b=2", "a=9 b=2", "x=1 b=2"] {
            let local = view(backends, Some(confirmed("a=1")));
            let decision = decide(&local, &[], Electorate { voters, connected: 1 });
            assert_eq!(decision, Decision::Keep, "{backends}, {voters} voters");
        }
    }
}

#[test]
fn standby_of_a_peer_with_swapped_names_casts_no_vote_against_the_active_backend() {
    let choice = Some(confirmed("b=2"));
    let (local, peer) = (view("a=2* !b=1 c=3", choice), view("b=2* !a=1 c=3", choice));
    let decision = decide(&local, &[&peer, &peer], Electorate { voters: 3, connected: 3 });
    assert_eq!(decision, Decision::Keep);
}
