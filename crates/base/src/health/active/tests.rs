use super::*;

/// Builds a view in which backend 1 is active. Each character describes one backend: `u`p, `h`igher
/// rank, `l`ock holder, d`o`nor, `r`eplica, `w`ithdrawn, down (`x`), pending (`?`) or unlisted (`-`).
fn view(backends: &str) -> PoolView {
    let mut view = PoolView { choice: Some(Choice::first(1).confirmed()), ..PoolView::default() };
    for (id, code) in (0..).zip(backends.chars()) {
        let observation = match code {
            '-' => continue,
            'x' => Observation::Down,
            'r' => Observation::Demoted,
            '?' => Observation::Pending,
            _ => Observation::Up(Claim {
                holds_lock: code == 'l',
                rank: u8::from(code == 'h'),
                is_preferred: code != 'o',
            }),
        };
        view.candidates.push(Candidate { id, observation, is_withdrawn: code == 'w' });
    }
    view
}

/// Decides on the first of the connected nodes.
fn decide_among(views: &[PoolView], voters: usize) -> Decision {
    let peers: Vec<_> = views[1..].iter().collect();
    decide(&views[0], &peers, Electorate { voters, connected: views.len() })
}

fn issued(views: &[PoolView]) -> Choice {
    match decide_among(views, 3) {
        Decision::Issue(choice) => choice,
        other => panic!("{other:?}"),
    }
}

#[test]
fn choice_moves_only_with_enough_evidence() {
    for (case, views, voters, expected) in [
        ("no failback", "uuu uuu uuu", 3, "keep"),
        ("one broken path", "uxu uuu uuu", 3, "keep"),
        ("down for a majority", "uxu uxu uuu", 3, "0"),
        ("successor that only the peers reach", "xxu uxu uxu", 3, "0"),
        ("successor that only this node reaches", "uxu xxu xxu", 3, "2"),
        ("no successor", "xxx", 3, "keep"),
        ("minority", "uxu", 3, "blocked"),
        ("half", "uxu uxu", 4, "blocked"),
        ("standalone", "uxu", 1, "0"),
        ("survivor of two", "uxu", 2, "0"),
        ("two that disagree", "uxu uuu", 2, "keep"),
        ("drain on the last node", "uwu", 3, "0"),
        ("withdrawn on one node", "uwu uuu uuu", 3, "0"),
        ("conflicting withdrawals", "uw wu uu", 3, "keep"),
        ("withdrawal that would cut a peer off", "uw xu uu", 3, "keep"),
        ("withdrawn on a majority", "uwu uwu uuu", 3, "0"),
        ("removed by a reload and a restart", "uwu u-u uuu", 3, "0"),
        ("drained successor", "wxu wxu", 3, "2"),
        ("outranked", "uuh uuh", 3, "2"),
        ("outranked on one node", "uuh uuu uuu", 3, "keep"),
        ("donor as successor", "oxu oxu", 3, "2"),
        ("donor as incumbent", "uou uou", 3, "keep"),
        ("lock holder", "r?l", 3, "2"),
        ("first node to list another database", "-wl rl rl", 3, "keep"),
        ("majority that lists another database", "-wl -wl rl", 3, "2"),
        ("last node to list the former database", "l -lr -lr", 3, "keep"),
        ("two lock holders", "llr", 3, "keep"),
        ("sole claimant after a demotion", "rru", 3, "2"),
        ("possible second claimant", "?ru", 3, "blocked"),
        ("lock holder beside a pending check", "?rl", 3, "2"),
        ("two claimants after a demotion", "uru", 3, "blocked"),
        ("sole claimant without a demotion", "rxu", 3, "blocked"),
        ("checks that predate the choice", "u?u u?u", 3, "keep"),
        ("outdated list", "u-u uuu uuu", 3, "keep"),
        ("removed during a restart", "u-u", 3, "0"),
    ] {
        let views: Vec<_> = views.split(' ').map(view).collect();
        let actual = match decide_among(&views, voters) {
            Decision::Keep => "keep".to_owned(),
            Decision::LacksMajority => "blocked".to_owned(),
            Decision::Issue(choice) => choice.backend.to_string(),
        };
        assert_eq!(actual, expected, "{case}");
    }
}

#[test]
fn failed_lookup_is_not_a_removal() {
    let local = PoolView { has_unresolved_names: true, ..view("u-u") };
    assert_eq!(decide_among(&[local], 3), Decision::LacksMajority);
}

#[test]
fn majority_supersedes_a_minority_and_a_node_without_state() {
    let majority = issued(&[view("uxu"), view("uxu")]);
    assert!(majority > issued(&[view("xwu")]));
    assert!(!issued(&[view("uwu"), view("uuu"), view("uuu")]).is_confirmed());
    let first = issued(&[PoolView { choice: None, ..view("xxu") }]);
    assert!(Some(first) < view("uuu").choice);
    let informed = PoolView { choice: Some(majority), ..view("uuu") };
    assert_eq!(issued(&[view("xxu"), view("xxu"), informed]), majority);
}
