use super::*;

const SPAN: u64 = TICKET_LIFETIME.as_millis() as u64;
const SECOND: u64 = 1000;
/// The epoch in which the tests start.
const FIRST: u64 = 80_000;
const AT: u64 = FIRST * SPAN;

fn secret(epoch: u64, number: u8) -> TicketSecret {
    TicketSecret::new(epoch, [number; 32])
}

/// Returns two secrets of one epoch, ordered by ID.
fn pair(epoch: u64) -> [TicketSecret; 2] {
    let mut pair = [secret(epoch, 1), secret(epoch, 2)];
    pair.sort_by_key(|secret| secret.id);
    pair
}

fn empty() -> Rotation {
    Rotation::new(AT, TICKET_LIFETIME, &TicketSet::default())
}

fn first(_: u64) -> MakerRank {
    MakerRank::Behind(0)
}

#[test]
fn alone_there_is_a_secret_at_once_and_never_a_moment_without() {
    let count = std::sync::atomic::AtomicU8::new(0);
    let random: RandomSource = Arc::new(move |bytes| {
        bytes.fill(count.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1);
        true
    });
    let mut local = LocalRotation::new(AT, &TicketSet::default(), random);
    let mut ids = Vec::new();
    for minute in 0..3 * 360 {
        let set = local.advance(AT + minute * 60 * SECOND);
        let id = set.sealing.expect("one seals");
        let sealing = set.secrets.iter().find(|secret| secret.id == id).expect("it is known");
        assert_eq!(sealing.epoch, FIRST + minute / 360, "minute {minute}");
        assert!(set.secrets.len() <= 3 && !set.shared);
        if ids.last() != Some(&id) {
            // The previous secret, if any, still decrypts while this secret encrypts.
            ids.push(id);
            assert_eq!(set.since_ms, AT + minute * 60 * SECOND);
        }
        for before in ids.iter().rev().take(2) {
            assert!(set.secrets.iter().any(|secret| secret.id == *before));
        }
    }
    assert_eq!(ids.len(), 3, "one per epoch");
}

#[test]
fn without_randomness_there_is_no_secret() {
    let mut local = LocalRotation::new(AT, &TicketSet::default(), Arc::new(|_| false));
    assert_eq!(local.advance(AT), TicketSet::default());
}

#[test]
fn a_node_without_a_secret_waits_for_the_clusters_and_in_turn() {
    for rank in 0..4u32 {
        let mut rotation = empty();
        let behind = |_| MakerRank::Behind(rank);
        let due = 3 * SECOND + u64::from(rank) * 2 * SECOND;
        assert_eq!(rotation.advance(AT, behind), None);
        assert_eq!(rotation.advance(AT + due - 1, behind), None);
        assert_eq!(rotation.advance(AT + due, behind), Some(FIRST));
        // The cluster's secret arrives at the last moment.
        assert_eq!(rotation.merge(AT + due, secret(FIRST, 1)), MergeResult::New);
        assert_eq!(rotation.advance(AT + due, behind), None);
        assert!(rotation.set(true).sealing.is_some(), "it seals by it at once");
    }
}

#[test]
fn the_next_secret_is_made_half_an_epoch_ahead_in_turn() {
    for (rank, late) in [(0, 0), (1, SPAN / 72), (2, SPAN / 36), (1000, SPAN / 72 * 20)] {
        let mut rotation = empty();
        rotation.merge(AT, secret(FIRST, 1));
        let behind = |_| MakerRank::Behind(rank);
        let due = AT + SPAN / 2 + late;
        assert!(due < AT + SPAN, "in time, whoever it is");
        assert_eq!(rotation.advance(AT, behind), None);
        assert_eq!(rotation.advance(due - 1, behind), None);
        assert_eq!(rotation.advance(due, behind), Some(FIRST + 1), "rank {rank}");
        rotation.merge(due, secret(FIRST + 1, 1));
        assert_eq!(rotation.advance(due, behind), None);
    }
}

#[test]
fn a_node_that_has_just_come_makes_no_second_next_secret() {
    let late = AT + SPAN * 3 / 4;
    let mut rotation = empty();
    rotation.merge(late, secret(FIRST, 1));
    assert_eq!(rotation.advance(late, first), None);
    assert_eq!(rotation.advance(late + 10 * SECOND - 1, first), None);
    assert_eq!(rotation.advance(late + 10 * SECOND, first), Some(FIRST + 1));
    // The nodes of a newly started cluster do not each generate a secret either.
    let second = |_| MakerRank::Behind(1);
    assert_eq!(rotation.advance(late + 10 * SECOND, second), None);
    assert_eq!(rotation.advance(late + 10 * SECOND + SPAN / 72, second), Some(FIRST + 1));
}

#[test]
fn a_smaller_id_seals_only_when_all_had_the_time_to_receive_it() {
    let [small, large] = pair(FIRST);
    let mut rotation = empty();
    rotation.merge(AT, large.clone());
    rotation.advance(AT, first);
    assert_eq!(rotation.set(true).sealing, Some(large.id));
    let received = AT + 60 * SECOND;
    rotation.merge(received, small.clone());
    for (at, seals) in [(0, &large), (9, &large), (10, &small), (1000, &small)] {
        rotation.advance(received + at * SECOND, first);
        assert_eq!(rotation.set(true).sealing, Some(seals.id), "after {at} s");
    }
    // In the opposite order, the selected secret does not change.
    let mut rotation = empty();
    rotation.merge(AT, small.clone());
    rotation.advance(AT, first);
    rotation.merge(received, large);
    rotation.advance(received + SPAN / 4, first);
    let set = rotation.set(true);
    assert_eq!((set.sealing, set.since_ms, set.secrets.len()), (Some(small.id), AT, 2));
}

#[test]
fn what_is_known_ahead_seals_from_the_first_moment_of_its_epoch() {
    let mut rotation = empty();
    rotation.merge(AT, secret(FIRST, 1));
    let [small, large] = pair(FIRST + 1);
    rotation.merge(AT + SPAN / 2, large);
    rotation.merge(AT + SPAN / 2, small.clone());
    rotation.advance(AT + SPAN - 1, first);
    assert_eq!(rotation.set(true).sealing, Some(secret(FIRST, 1).id));
    rotation.advance(AT + SPAN, first);
    assert_eq!(rotation.set(true).sealing, Some(small.id));
    // The previous secret decrypts for one more epoch and is then removed.
    assert_eq!(rotation.of(FIRST).count(), 1);
    rotation.advance(AT + 2 * SPAN, first);
    assert_eq!(rotation.of(FIRST).count(), 0);
}

#[test]
fn without_a_next_one_the_last_one_goes_on_until_there_is() {
    let mut rotation = empty();
    rotation.merge(AT, secret(FIRST, 1));
    rotation.advance(AT, first);
    let over = AT + SPAN;
    assert_eq!(rotation.advance(over, first), None);
    assert_eq!(rotation.set(true).sealing, Some(secret(FIRST, 1).id));
    assert_eq!(rotation.advance(over + 3 * SECOND, first), Some(FIRST + 1));
}

#[test]
fn only_secrets_of_three_epochs_are_taken_and_the_smallest_ids_of_each() {
    let mut rotation = empty();
    assert_eq!(rotation.merge(AT, secret(FIRST + 2, 1)), MergeResult::TooEarly);
    assert_eq!(rotation.merge(AT, secret(u64::MAX, 1)), MergeResult::TooEarly);
    assert_eq!(rotation.merge(AT, secret(FIRST - 2, 1)), MergeResult::Nothing);
    assert_eq!(rotation.merge(AT, secret(FIRST - 1, 1)), MergeResult::New);
    assert_eq!(rotation.merge(AT, secret(FIRST - 1, 1)), MergeResult::Nothing, "twice");
    let mut other = empty();
    (0..100).for_each(|n| assert_ne!(rotation.merge(AT, secret(FIRST, n)), MergeResult::TooEarly));
    (0..100)
        .rev()
        .for_each(|n| assert_ne!(other.merge(AT, secret(FIRST, n)), MergeResult::TooEarly));
    assert_eq!(rotation.of(FIRST).count(), MOST_PER_EPOCH);
    // All nodes keep the same secrets, regardless of arrival order.
    assert_eq!(rotation.digest(FIRST), other.digest(FIRST));
    assert!(rotation.of(FIRST).eq(other.of(FIRST)));
}

#[test]
fn a_clock_that_jumps_forgets_and_begins_anew() {
    let mut rotation = empty();
    rotation.merge(AT, secret(FIRST, 1));
    rotation.advance(AT, first);
    for there in [AT + 10 * SPAN, AT] {
        assert_eq!(rotation.advance(there, |_| MakerRank::Alone), Some(there / SPAN));
        assert_eq!(rotation.set(true).sealing, None);
        rotation.merge(there, secret(there / SPAN, 1));
        assert_eq!(rotation.advance(there, first), None);
    }
    assert_eq!(empty().advance(0, |_| MakerRank::Alone), Some(0));
    empty().advance(u64::MAX, |_| MakerRank::Alone);
}

#[test]
fn an_agent_that_restarts_goes_on_with_what_was_in_use() {
    let [small, large] = pair(FIRST);
    let mut rotation = empty();
    rotation.merge(AT, large.clone());
    rotation.advance(AT, first);
    rotation.merge(AT, small);
    let mut next = Rotation::new(AT + SECOND, TICKET_LIFETIME, &rotation.set(true));
    assert_eq!(next.advance(AT + SECOND, first), None);
    let set = next.set(true);
    assert_eq!((set.sealing, set.since_ms, set.secrets.len()), (Some(large.id), AT, 2));
}

#[test]
fn every_node_is_first_in_its_turn_and_all_agree() {
    let nodes: Vec<NodeId> = (1..=5).map(NodeId).collect();
    let mut firsts = [0; 5];
    for epoch in 0..1000 {
        let ranks = nodes.iter().map(|own| rank(epoch, *own, nodes.iter().copied()));
        let mut ranks: Vec<u32> = ranks.collect();
        firsts[ranks.iter().position(|rank| *rank == 0).unwrap()] += 1;
        ranks.sort_unstable();
        assert_eq!(ranks, [0, 1, 2, 3, 4]);
    }
    assert!(firsts.iter().all(|count| (150..250).contains(count)), "{firsts:?}");
}
