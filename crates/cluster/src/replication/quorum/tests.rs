use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::NodeId;

use super::*;
use crate::replication::history::tests::extend;

fn voter(node: u64, disk: u64) -> Voter {
    let address = ([10, 0, 0, node as u8], 9090).into();
    Voter { id: VoterId { node: NodeId(node), disk }, name: format!("n{node}"), address }
}

/// A survey of a cluster in which nodes 0 to `size - 1` vote. Each character describes one node:
/// `r`unning, `s`tarting, s`t`opping, `w`iped and running, `f`ailed, or `-` for left or forgotten.
fn survey(size: u64, nodes: &str) -> Survey {
    let base = Decision::after(None, 1, (0..size).map(|node| voter(node, 0)).collect(), None);
    let mut survey =
        Survey { base: (size > 0).then_some(base), expected: nodes.len(), ..Survey::default() };
    for (node, state) in (0..).zip(nodes.chars()).filter(|(_, state)| *state != '-') {
        survey.listed.insert(NodeId(node));
        let lifecycle = match state {
            'f' => continue,
            's' => Lifecycle::Starting,
            't' => Lifecycle::Stopping,
            _ => Lifecycle::Running,
        };
        let voter = voter(node, u64::from(state == 'w'));
        let decision = survey.base.as_ref().map(Decision::rank);
        let status = VoterStatus { disk: voter.id.disk, lifecycle, decision, has_vote: false };
        survey.responders.insert(voter.id, (voter, status));
    }
    survey
}

#[test]
fn voters_change_only_with_a_quorum_and_keep_a_running_majority() {
    for (size, nodes, expected) in [
        (0, "rrs", Some(&[0, 1][..])),
        (0, "rr--", None),
        (3, "rsr", None),
        (3, "rrf", None),
        (3, "rrfr", Some(&[0, 1, 2, 3])),
        (3, "rr-", Some(&[0, 1])),
        (3, "r--", None),
        (2, "r-", None),
        (2, "rt", Some(&[0])),
        (3, "rtf", None),
        (3, "ttt", None),
        (2, "rw", Some(&[0, 1])),
        (3, "rwf", None),
        (3, "rww", None),
    ] {
        let voters = survey(size, nodes).due_voters();
        let due = voters.map(|voters| voters.iter().map(|v| v.id.node.0).collect::<Vec<_>>());
        assert_eq!(due.as_deref(), expected, "{size} voters, {nodes}");
    }
}

#[test]
fn leftover_vote_is_completed() {
    let mut survey = survey(3, "rrf");
    survey.responders.first_entry().unwrap().get_mut().1.has_vote = true;
    assert_eq!(survey.due_voters().map(|voters| voters.len()), Some(3));
}

#[test]
fn stopping_node_waits_only_if_it_can_be_removed() {
    let remaining = Resignation::Propose(vec![voter(0, 0)]);
    // The last node stops. Gossip considers the nodes from `first_active` on to be running.
    for (size, nodes, first_active, expected) in [
        (3, "rtt", 0, remaining.clone()),
        (1, "rt", 0, remaining),
        (3, "fft", 0, Resignation::Retry),
        (3, "fft", 2, Resignation::Exit),
        (3, "frt", 1, Resignation::Exit),
        (3, "ttt", 0, Resignation::Exit),
    ] {
        let (survey, last) = (survey(size, nodes), nodes.len() as u64 - 1);
        let initial = survey.base.as_ref().unwrap().rank();
        let active = (first_active..=last).map(NodeId).collect();
        assert_eq!(survey.resignation(NodeId(last), initial, &active), expected, "{nodes}");
    }
}

#[test]
fn removed_node_waits_until_the_remaining_voters_know_the_decision() {
    let initial = Decision::after(None, 0, Vec::new(), None).rank();
    let (mut survey, active) = (survey(1, "rt"), [NodeId(0), NodeId(1)].into());
    assert_eq!(survey.resignation(NodeId(1), initial, &active), Resignation::Exit);
    survey.responders.first_entry().unwrap().get_mut().1.decision = Some(initial);
    assert_eq!(survey.resignation(NodeId(1), initial, &active), Resignation::Announce);
}

/// A round whose requests are delivered one at a time.
struct Attempt {
    round: Round,
    own: Decision,
    /// Set in phase 2.
    value: Option<Decision>,
    responses: BTreeMap<VoterId, Acceptor>,
}

/// Runs the code on the schedules that the SPIN model covers, with more nodes and rounds. Rounds
/// also use ballots that are too low, and send their first phase to one node at a time.
#[test]
fn overlapping_rounds_choose_one_chain() {
    let (mut decisions, mut completed_for_others) = (0, 0);
    for seed in 0..200 {
        let (mut rng, size) = (StdRng::seed_from_u64(seed), 2 + seed as usize % 4);
        let mut nodes = vec![Acceptor::new(0); size];
        let (mut chain, mut attempts) = (Vec::<Decision>::new(), Vec::<Attempt>::new());
        for step in 0..600 {
            let node = rng.random_range(0..size);
            if attempts.is_empty() || rng.random_bool(0.1) {
                let base = nodes[node].decision.clone();
                let history = extend(base.as_ref().and_then(|base| base.history.as_ref()), step);
                let voters = (0..size).filter(|other| *other == node || rng.random_bool(0.7));
                let voters = voters.map(|other| voter(other as u64, 0)).collect();
                let history = rng.random_bool(0.5).then_some(&history);
                let own = Decision::after(base.as_ref(), step, voters, history);
                let ballot = Ballot { round: step + rng.random_range(0..20), nonce: step };
                let round = Round::new(Survey { base, ..survey(0, &"r".repeat(size)) }, ballot);
                attempts.insert(0, Attempt { round, own, value: None, responses: BTreeMap::new() });
                attempts.truncate(3);
            }
            let index = rng.random_range(0..attempts.len());
            let Attempt { round, own, value, responses } = &mut attempts[index];
            nodes[node].handle(value.clone().map_or_else(|| round.prepare(), |v| round.accept(v)));
            if rng.random_bool(0.9) {
                responses.insert(voter(node as u64, 0).id, nodes[node].clone());
            }
            let Some(value) = value else {
                *value = round.select(responses, own.clone());
                continue;
            };
            if round.is_chosen(responses) {
                if value.index as usize > chain.len() {
                    completed_for_others += usize::from(value != own);
                    chain.push(value.clone());
                }
                assert_eq!(chain[value.index as usize - 1], *value, "seed {seed}");
                nodes[node].handle(QuorumRequest::Learn(value.clone()));
            }
        }
        assert!(chain.is_sorted_by_key(Decision::rank), "seed {seed}");
        decisions += chain.len();
    }
    assert!(decisions > 500 && completed_for_others > 20, "{decisions} {completed_for_others}");
}
