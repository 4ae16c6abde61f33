use super::*;
use crate::base::time;

const SECOND: Duration = Duration::from_secs(1);
const OPEN_FOR: Duration = Duration::from_secs(10);

fn tripped(now: Instant) -> Circuit {
    let mut circuit = Circuit::default();
    circuit.record_use(now);
    assert!(circuit.trip(now, "status 500".to_owned(), OPEN_FOR));
    circuit
}

/// A node that uses the backend and saw it fail at `at`.
fn failing(at: Instant) -> Stance {
    Stance { uses: true, failed: Some(at), cured: None }
}

const WELL: Stance = Stance { uses: true, failed: None, cured: None };

#[test]
fn an_open_circuit_lets_one_probe_through_after_its_time_and_closes_when_that_goes_well() {
    let now = time::now();
    let mut circuit = tripped(now);
    assert!(!circuit.trip(now, String::new(), OPEN_FOR), "it is open already");
    let early = now + OPEN_FOR - SECOND / 100;
    assert_eq!(circuit.begin_probe(early), None);
    assert!(!circuit.state(early).unwrap().half_open);
    let now = now + OPEN_FOR;
    assert!(circuit.state(now).unwrap().half_open);
    let probe = circuit.begin_probe(now).unwrap();
    assert_eq!(circuit.begin_probe(now + SECOND), None, "one at a time");
    circuit.end_probe(probe, now + SECOND, Some(true), OPEN_FOR);
    assert!(!circuit.is_open());
    let stance = circuit.stance(now + SECOND);
    assert_eq!((stance.failed, stance.cured), (None, Some(now + SECOND)));
}

#[test]
fn a_probe_that_fails_keeps_the_circuit_open_for_as_long_again() {
    let mut now = time::now();
    let mut circuit = tripped(now);
    for _ in 0..3 {
        now += OPEN_FOR;
        let probe = circuit.begin_probe(now).unwrap();
        circuit.end_probe(probe, now, Some(false), OPEN_FOR);
        assert_eq!(circuit.next_probe(), Some(now + OPEN_FOR));
    }
}

#[test]
fn a_probe_that_never_ends_is_given_up_and_its_late_result_says_nothing() {
    let now = time::now() + OPEN_FOR;
    let mut circuit = tripped(now - OPEN_FOR);
    let lost = circuit.begin_probe(now).unwrap();
    let later = now + LONGEST_PROBE;
    let next = circuit.begin_probe(later).unwrap();
    circuit.end_probe(lost, later, Some(true), OPEN_FOR);
    assert!(circuit.is_open());
    circuit.end_probe(next, later, Some(true), OPEN_FOR);
    assert!(!circuit.is_open());
}

/// A client that stalls in its upload must not keep a healthy backend out for a minute.
#[test]
fn a_probe_that_tells_nothing_keeps_the_next_one_back_no_longer_than_a_failure() {
    let now = time::now() + OPEN_FOR;
    for late in [Some(true), Some(false), None] {
        let mut circuit = tripped(now - OPEN_FOR);
        let silent = circuit.begin_probe(now).unwrap();
        assert_eq!(circuit.begin_probe(now + OPEN_FOR - SECOND), None, "one at a time");
        let next = circuit.begin_probe(now + OPEN_FOR).unwrap();
        let end = now + OPEN_FOR + SECOND;
        circuit.end_probe(silent, end, late, OPEN_FOR);
        assert_eq!(circuit.is_open(), late != Some(true), "a slow answer is one");
        let due = if late.is_none() { now + 2 * OPEN_FOR } else { end + OPEN_FOR };
        assert_eq!(circuit.next_probe(), circuit.is_open().then_some(due), "{late:?}");
        circuit.end_probe(next, end, Some(true), OPEN_FOR);
        assert!(!circuit.is_open());
    }
}

#[test]
fn a_client_that_goes_away_during_the_probe_leaves_it_to_the_next() {
    let now = time::now() + OPEN_FOR;
    let mut circuit = tripped(now - OPEN_FOR);
    let probe = circuit.begin_probe(now).unwrap();
    circuit.end_probe(probe, now + SECOND / 10, None, OPEN_FOR);
    let probe = circuit.begin_probe(now + SECOND / 10).expect("the next client's");
    // A backend that makes clients give up does not receive one probe after another.
    let gone = now + 5 * SECOND;
    circuit.end_probe(probe, gone, None, OPEN_FOR);
    assert_eq!(circuit.next_probe(), Some(gone + OPEN_FOR));
}

#[test]
fn most_of_the_nodes_that_use_a_backend_open_the_circuits_of_all() {
    let now = time::now();
    let (idle, bad) = (Stance::default(), failing(now));
    let asks = |uses: bool, peers: &[Stance]| {
        let mut circuit = Circuit::default();
        if uses {
            circuit.record_use(now);
        }
        circuit.apply_peers(now, peers, OPEN_FOR)
    };
    assert!(!asks(true, &[bad, WELL]), "one of three");
    assert!(asks(true, &[bad, bad]), "two of three");
    assert!(!asks(true, &[bad]), "one of two");
    assert!(asks(false, &[bad, idle]), "the only one that uses it");
    assert!(!asks(true, &[]) && !asks(false, &[idle]));
    let mut circuit = Circuit::default();
    circuit.join_peers(now, &[bad, bad], OPEN_FOR);
    assert_eq!(circuit.next_probe(), Some(now + OPEN_FOR));
    assert_eq!(circuit.stance(now).failed, None, "no failure of its own");
}

#[test]
fn a_probe_of_one_node_closes_the_circuits_of_all_and_voids_what_failed_before() {
    let now = time::now();
    let cure = now + OPEN_FOR;
    let cured = Stance { uses: true, failed: None, cured: Some(cure) };
    let mut circuit = tripped(now);
    assert!(!circuit.apply_peers(cure, &[cured, failing(now)], OPEN_FOR));
    assert!(!circuit.is_open());
    assert_eq!(circuit.stance(cure).failed, None);
    // A peer with an outdated report does not reopen it.
    assert!(!circuit.apply_peers(cure, &[failing(now), failing(now)], OPEN_FOR));
    // Later failures count.
    let again = cure + SECOND;
    assert!(circuit.apply_peers(again, &[failing(again), failing(again)], OPEN_FOR));
    assert!(circuit.trip(again, String::new(), OPEN_FOR));
    assert!(!circuit.apply_peers(again, &[cured], OPEN_FOR));
    assert!(circuit.is_open(), "an old cure closes nothing");
}

#[test]
fn after_a_failed_probe_all_wait_and_the_node_that_sent_it_a_little_longer() {
    let now = time::now();
    let (mut one, mut other) = (tripped(now), tripped(now));
    one.apply_peers(now, &[other.stance(now)], OPEN_FOR);
    let probed = now + OPEN_FOR;
    let probe = one.begin_probe(probed).unwrap();
    one.end_probe(probe, probed, Some(false), OPEN_FOR);
    other.apply_peers(probed, &[one.stance(probed)], OPEN_FOR);
    assert_eq!(other.next_probe(), Some(probed + OPEN_FOR));
    assert_eq!(one.next_probe(), Some(probed + OPEN_FOR + TURN));
}

#[test]
fn failures_of_long_ago_open_nothing_elsewhere() {
    let now = time::now();
    let mut circuit = Circuit::default();
    let later = now + FAILED_FOR;
    assert!(circuit.apply_peers(later - SECOND, &[failing(now)], OPEN_FOR));
    assert!(!circuit.apply_peers(later, &[failing(now)], OPEN_FOR));
}

#[test]
fn checks_that_saw_the_backend_come_back_hasten_the_probe_and_do_not_replace_it() {
    let now = time::now();
    let mut circuit = tripped(now);
    circuit.hasten_probe(now + SECOND);
    assert!(circuit.is_open());
    assert!(circuit.begin_probe(now + SECOND).is_some());
}
