//! Calls between nodes: their responses, and how unresponsive nodes are reported.

use std::time::Duration;

use tidegate::cluster::calls::{ANSWER_TIMEOUT, MOST_ANSWER};
use tidegate::cluster::machine::{CallId, Input};
use tidegate::cluster::{NoAnswer, PeerAnswer};

use crate::fabric::{BAD, Fabric, LAN};
use crate::versions::NodeVersion;

const SECOND: Duration = Duration::from_secs(1);

/// Host 0 calls all other nodes, or only `to`. Returns the results by name, and the time taken.
fn ask(fabric: &mut Fabric, to: Option<&str>, question: &[u8]) -> (Vec<PeerAnswer>, Duration) {
    fabric.called.clear();
    let (call, to) = (CallId((fabric.now - fabric.began).as_nanos() as u64), to.map(Into::into));
    fabric.input(0, Input::Call { call, to: to.as_ref(), question });
    let within = ANSWER_TIMEOUT + SECOND / 10;
    let took = fabric.until("the call is over", within, |fabric| !fabric.called.is_empty());
    assert_eq!(fabric.called.len(), 1);
    let (host, of, answers) = fabric.called.remove(0);
    assert_eq!((host, of), (0, call));
    (answers, took)
}

fn answer(node: &str, answer: Result<&[u8], NoAnswer>) -> PeerAnswer {
    PeerAnswer { node: node.into(), answer: answer.map(<[u8]>::to_vec) }
}

/// A cluster whose nodes know each other's addresses for push/pull.
fn cluster(mut fabric: Fabric, nodes: usize) -> Fabric {
    fabric.versions = &[NodeVersion::Today];
    let mut fabric = fabric.grown(nodes);
    fabric.run(5 * SECOND);
    fabric
}

#[test]
fn every_peer_answers_once_sealed_or_not_and_although_datagrams_are_lost() {
    for (number, sealed) in [(400, true), (401, false)] {
        let mut fabric = Fabric::new(number, BAD);
        if !sealed {
            fabric.keys = None;
        }
        let mut fabric = cluster(fabric, 5);
        for question in [&b"who"[..], b""] {
            let (answers, took) = ask(&mut fabric, None, question);
            let want = ["n1", "n2", "n3", "n4"].map(|node| answer(node, Ok(question)));
            assert_eq!(answers, want);
            assert!(took < SECOND / 5, "{took:?}");
        }
        assert_eq!(ask(&mut fabric, Some("n3"), b"you").0, [answer("n3", Ok(b"you"))]);
        assert!(ask(&mut fabric, Some("nobody"), b"you").0.is_empty());
    }
}

#[test]
fn a_long_answer_comes_whole_and_one_that_is_too_long_is_said_to_be() {
    let mut fabric = cluster(Fabric::new(402, LAN), 3);
    let long = |length: usize| -> Vec<u8> { (0..length).map(|at| (at % 251) as u8).collect() };
    fabric.hosts[1].answers_with = |_| (0..MOST_ANSWER).map(|at| (at % 251) as u8).collect();
    fabric.hosts[2].answers_with = |_| vec![7; MOST_ANSWER + 1];
    let (answers, _) = ask(&mut fabric, None, b"all");
    let want = [answer("n1", Ok(&long(MOST_ANSWER))), answer("n2", Err(NoAnswer::TooLarge))];
    assert!(answers == want, "{:?}", answers.iter().map(|a| a.answer.is_ok()).collect::<Vec<_>>());
}

#[test]
fn a_peer_that_never_answers_or_is_cut_off_or_dead_costs_two_seconds_and_no_other_answer() {
    let mut fabric = cluster(Fabric::new(403, LAN), 5);
    fabric.hosts[1].answers_after = None;
    fabric.split(&[0], &[2]);
    fabric.kill(3);
    let (answers, took) = ask(&mut fabric, None, b"who");
    assert_eq!(took.as_secs(), ANSWER_TIMEOUT.as_secs(), "{took:?}");
    let silent = |node| answer(node, Err(NoAnswer::TimedOut));
    assert_eq!(answers[..2], [silent("n1"), silent("n2")]);
    assert!(matches!(answers[2].answer, Err(NoAnswer::Failed(_))), "{answers:?}");
    assert_eq!(answers[3], answer("n4", Ok(b"who")));
    // The call leaves no state behind, and the node can serve new calls.
    fabric.heal();
    fabric.hosts[1].answers_after = Some(SECOND / 100);
    fabric.run(5 * SECOND);
    assert_eq!(ask(&mut fabric, Some("n1"), b"and now").0, [answer("n1", Ok(b"and now"))]);
}

#[test]
fn a_peer_of_an_older_version_is_said_to_be_one_and_stays_well() {
    let mut fabric = cluster(Fabric::new(404, LAN), 3);
    fabric.hosts[1].version = NodeVersion::Released;
    fabric.run(5 * SECOND);
    let want = [answer("n1", Err(NoAnswer::Older)), answer("n2", Ok(b"who"))];
    let before = fabric.machine(1).metrics().dropped;
    assert_eq!(ask(&mut fabric, None, b"who").0, want);
    // The peer is now known not to support calls, so it is not called again.
    let answered = fabric.machine(1).metrics().push_pulls.answered;
    for _ in 0..5 {
        assert_eq!(ask(&mut fabric, None, b"who").0, want);
    }
    assert_eq!(fabric.machine(1).metrics().push_pulls.answered, answered);
    assert_eq!(fabric.machine(1).metrics().dropped, before);
    // After an upgrade, the peer is called again.
    fabric.kill(1);
    fabric.run(5 * SECOND);
    fabric.hosts[1].version = NodeVersion::Today;
    fabric.start(1);
    fabric.until("it is back", 10 * SECOND, Fabric::one_view);
    fabric.run(5 * SECOND);
    let (answers, _) = ask(&mut fabric, Some("n1"), b"who");
    assert_eq!(answers, [answer("n1", Ok(b"who"))]);
}

#[test]
fn a_ping_is_answered_at_once_by_every_version_and_not_by_who_does_not_hear_it() {
    let mut fabric = cluster(Fabric::new(406, LAN), 6);
    fabric.hosts[1].version = NodeVersion::Released;
    fabric.run(5 * SECOND);
    fabric.cut(0, 2);
    let id = |fabric: &Fabric, host: usize| fabric.machine(host).members()[0].node_id;
    let began = fabric.now;
    fabric.input(0, Input::Ping(None));
    fabric.run(SECOND / 200);
    let contacts = fabric.machine(0).contacts();
    let answered = |of| contacts.iter().any(|peer| peer.node == of && peer.heard >= Some(began));
    let all: Vec<bool> = (1..6).map(|host| answered(id(&fabric, host))).collect();
    assert_eq!(all, [true, false, true, true, true]);
}

#[test]
fn a_node_that_is_asked_too_much_says_so_and_push_pull_goes_on() {
    let mut fabric = cluster(Fabric::new(405, LAN), 3);
    fabric.hosts[1].answers_after = Some(SECOND);
    for call in 1..=9 {
        let to = Some("n1".into());
        fabric.input(0, Input::Call { call: CallId(call), to: to.as_ref(), question: b"who" });
    }
    let called = fabric.machine(2).metrics().push_pulls.called;
    fabric.until("all are over", 3 * SECOND, |fabric| fabric.called.len() == 9);
    let all: Vec<_> = fabric.called.iter().flat_map(|(_, _, answers)| answers).collect();
    let busy = all.iter().filter(|of| of.answer == Err(NoAnswer::Busy)).count();
    assert_eq!((all.len(), busy), (9, 5), "four of one peer are answered at once");
    fabric.run(200 * SECOND);
    assert!(fabric.machine(2).metrics().push_pulls.called > called);
    assert!(fabric.one_view());
}
