use std::collections::HashSet;

use proptest::prelude::*;

use super::*;

const POLICIES: [Policy; 6] = [
    Policy::WeightedRoundRobin,
    Policy::LeastConnections,
    Policy::PowerOfTwo,
    Policy::ConsistentHash,
    Policy::Random,
    Policy::PeakEwma,
];

struct Fixed(Vec<u32>);

impl Loads for Fixed {
    fn load(&self, index: usize) -> u32 {
        self.0[index]
    }
}

fn backends(weights: &[u32]) -> Vec<WeightedBackend> {
    let numbered = weights.iter().enumerate();
    numbered.map(|(id, &weight)| WeightedBackend { id: mix(id as u64), weight }).collect()
}

fn seed(number: u64) -> PickSeed {
    PickSeed::new(7, number, mix(number))
}

/// First choices of `connections` connections that all stay open.
fn spread(policy: Policy, weights: &[u32], connections: u64) -> Vec<u32> {
    let selector = Selector::new(policy, &backends(weights));
    let mut loads = Fixed(vec![0; weights.len()]);
    for number in 0..connections {
        let chosen = selector.candidates(seed(number), &loads).next().unwrap();
        loads.0[chosen] += 1;
    }
    loads.0
}

proptest! {
    #[test]
    fn every_policy_hands_out_every_backend_once_and_then_ends(
        weights in proptest::collection::vec(0_u32..20, 0..200),
        number: u64,
        loads in proptest::collection::vec(0_u32..200, 200),
    ) {
        let loads = Fixed(loads);
        for policy in POLICIES {
            let selector = Selector::new(policy, &backends(&weights));
            let order: Vec<_> = selector.candidates(seed(number), &loads).collect();
            let distinct: HashSet<_> = order.iter().copied().collect();
            let usable: HashSet<_> = (0..weights.len()).filter(|&i| weights[i] > 0).collect();
            prop_assert_eq!(order.len(), distinct.len(), "{:?} repeats", policy);
            prop_assert_eq!(distinct, usable, "{:?} leaves out", policy);
        }
    }
}

#[test]
fn round_robin_is_exact_from_any_connection_on() {
    let selector = Selector::new(Policy::WeightedRoundRobin, &backends(&[3, 1, 2]));
    let loads = Fixed(vec![0; 3]);
    for start in 0..12 {
        let mut counts = [0; 3];
        for number in start..start + 60 {
            counts[selector.candidates(seed(number), &loads).next().unwrap()] += 1;
        }
        assert_eq!(counts, [30, 10, 20], "from {start}");
    }
}

#[test]
fn retries_of_round_robin_are_shared_by_weight() {
    let selector = Selector::new(Policy::WeightedRoundRobin, &backends(&[2, 1, 1, 2]));
    let loads = Fixed(vec![0; 4]);
    let mut counts = [0_u32; 4];
    for number in 0..60_000 {
        let mut order = selector.candidates(seed(number), &loads);
        if order.next() == Some(0) {
            counts[order.next().unwrap()] += 1;
        }
    }
    // 20,000 in total, split 1:1:2.
    let near = |count: u32, wanted: u32| count.abs_diff(wanted) < 300;
    assert!(near(counts[1], 5_000) && near(counts[2], 5_000), "{counts:?}");
    assert!(near(counts[3], 10_000), "{counts:?}");
}

#[test]
fn least_connections_fills_by_weight() {
    assert_eq!(spread(Policy::LeastConnections, &[3, 1, 2], 60), [30, 10, 20]);
}

#[test]
fn least_connections_takes_turns_among_idle_equals() {
    let selector = Selector::new(Policy::LeastConnections, &backends(&[1, 1, 1]));
    let idle = Fixed(vec![0; 3]);
    let firsts: HashSet<_> =
        (0..3).map(|n| selector.candidates(seed(n), &idle).next().unwrap()).collect();
    assert_eq!(firsts.len(), 3);
}

#[test]
fn two_choices_stay_close_to_the_weights_where_one_does_not() {
    let two = spread(Policy::PowerOfTwo, &[1; 10], 10_000);
    let one = spread(Policy::Random, &[1; 10], 10_000);
    let off = |counts: &[u32]| counts.iter().map(|c| c.abs_diff(1000)).max().unwrap();
    assert!(off(&two) <= 12, "{two:?}");
    assert!(off(&one) > off(&two), "{one:?}");
}

#[test]
fn random_follows_the_weights() {
    let counts = spread(Policy::Random, &[1, 3], 40_000);
    assert!((29_400..30_600).contains(&counts[1]), "{counts:?}");
}

#[test]
fn a_hashed_client_stays_and_only_the_leavers_clients_move() {
    let all = backends(&[1; 10]);
    let fewer: Vec<_> = all.iter().copied().filter(|m| m.id != all[4].id).collect();
    let before = Selector::new(Policy::ConsistentHash, &all);
    let after = Selector::new(Policy::ConsistentHash, &fewer);
    let idle = Fixed(vec![0; 10]);
    let mut moved = 0;
    for client in 0..10_000 {
        let old = all[before.candidates(seed(client), &idle).next().unwrap()].id;
        let new = fewer[after.candidates(seed(client), &idle).next().unwrap()].id;
        if old == all[4].id {
            moved += 1;
            // They move to the backend that a retry would have used.
            let retry = before.candidates(seed(client), &idle).nth(1).unwrap();
            assert_eq!(new, all[retry].id);
        } else {
            assert_eq!(old, new, "client {client} moved without need");
        }
    }
    assert!((850..1150).contains(&moved), "{moved}");
}

#[test]
fn a_hashed_client_depends_on_neither_connection_nor_pool_seed() {
    let selector = Selector::new(Policy::ConsistentHash, &backends(&[1, 2, 3]));
    let idle = Fixed(vec![0; 3]);
    let first = |seed| selector.candidates(seed, &idle).next();
    assert_eq!(first(PickSeed::new(1, 1, 99)), first(PickSeed::new(2, 17, 99)));
}

#[test]
fn one_client_with_all_the_load_is_bounded() {
    let selector = Selector::new(Policy::ConsistentHash, &backends(&[1; 4]));
    let mut loads = Fixed(vec![0; 4]);
    for number in 0..4000 {
        let chosen = selector.candidates(PickSeed::new(1, number, 5), &loads).next().unwrap();
        loads.0[chosen] += 1;
    }
    let most = *loads.0.iter().max().unwrap();
    assert!(most <= 1250 + 65, "{:?}", loads.0);
    assert!(most >= 1250, "{:?}", loads.0);
}

/// Backends with failures, latencies or a slow start.
#[derive(Clone, Default)]
struct Odd {
    loads: Vec<u32>,
    penalties: Vec<u64>,
    latencies_ms: Vec<f32>,
    warming: Option<usize>,
}

impl Loads for Odd {
    fn load(&self, index: usize) -> u32 {
        self.loads[index]
    }

    fn failure_penalty(&self, index: usize) -> u64 {
        self.penalties.get(index).map_or(PARTS, |times| times * PARTS)
    }

    fn latency(&self, index: usize) -> Option<f32> {
        self.latencies_ms.get(index).map(|ms| ms * 1000.0)
    }

    fn whole_weight(&self, index: usize, weight: u32) -> u32 {
        if self.warming == Some(index) { 10 * weight } else { weight }
    }
}

/// First choices of 30,000 connections that all see the same loads.
fn shares(policy: Policy, weights: &[u32], loads: &Odd) -> Vec<u32> {
    let selector = Selector::new(policy, &backends(weights));
    let mut counts = vec![0; weights.len()];
    for number in 0..30_000 {
        counts[selector.candidates(seed(number), loads).next().unwrap()] += 1;
    }
    counts
}

const LOAD_AWARE: [Policy; 3] = [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma];

#[test]
fn a_failing_backend_gets_its_share_divided_by_its_penalty_whatever_the_load() {
    for policy in LOAD_AWARE {
        for others in [0, 5, 100_000] {
            for (penalty, expected) in [(2, 4700..5300), (1000, 250..380)] {
                let (loads, penalties) = (vec![0, others, others], vec![penalty, 1, 1]);
                let counts = shares(policy, &[1; 3], &Odd { loads, penalties, ..Odd::default() });
                assert!(expected.contains(&counts[0]), "{policy:?}, {others}: {counts:?}");
                assert!(counts[1].abs_diff(counts[2]) < 600, "{policy:?}, {others}: {counts:?}");
            }
        }
    }
}

#[test]
fn a_handicap_multiplies_the_load() {
    /// The load of backend 0 counts twice.
    struct Doubled([u32; 2]);

    impl Loads for Doubled {
        fn load(&self, index: usize) -> u32 {
            self.0[index]
        }

        fn handicap(&self, index: usize) -> u64 {
            [2 * PARTS, PARTS][index]
        }
    }

    for policy in LOAD_AWARE {
        let selector = Selector::new(policy, &backends(&[1, 1]));
        for (loads, expected) in [(Doubled([10, 100]), 0), (Doubled([70, 100]), 1)] {
            for number in 0..100 {
                let first = selector.candidates(seed(number), &loads).next();
                assert_eq!(first, Some(expected), "{policy:?}");
            }
        }
    }
}

#[test]
fn a_failing_backend_with_the_highest_load_gets_no_trial() {
    let loads = Odd { loads: vec![9, 1, 1], penalties: vec![2, 1, 1], ..Odd::default() };
    for policy in LOAD_AWARE {
        assert_eq!(shares(policy, &[1; 3], &loads)[0], 0, "{policy:?}");
    }
}

#[test]
fn when_all_backends_fail_the_lowest_failure_rate_is_preferred() {
    let loads = Odd { loads: vec![0, 20], penalties: vec![1000, 2], ..Odd::default() };
    for policy in LOAD_AWARE {
        let counts = shares(policy, &[1; 2], &loads);
        assert!((300..700).contains(&counts[0]), "{policy:?}: {counts:?}");
    }
}

#[test]
fn the_quicker_of_two_gets_the_request_until_it_has_so_much_more_to_do() {
    let slow = |loads: [u32; 3]| {
        let loads =
            Odd { loads: loads.into(), latencies_ms: vec![100.0, 10.0, 10.0], ..Odd::default() };
        shares(Policy::PeakEwma, &[1; 3], &loads)
    };
    let idle = slow([0; 3]);
    assert!(idle[0] == 0 && idle[1].abs_diff(idle[2]) < 600, "{idle:?}");
    let busy = slow([0, 20, 20]);
    assert!(busy[0].abs_diff(20_000) < 600, "two of three draws hold it: {busy:?}");
}

#[test]
fn alike_backends_are_drawn_by_weight_however_little_they_differ() {
    let latencies_ms = vec![10.0, 10.5, 11.0];
    let loads = Odd { loads: vec![1, 1, 2], latencies_ms, ..Odd::default() };
    let even = shares(Policy::PeakEwma, &[1, 1, 1], &Odd { loads: vec![1; 3], ..loads.clone() });
    assert!(even.iter().all(|count| count.abs_diff(10_000) < 600), "{even:?}");
    let spread = spread(Policy::PeakEwma, &[3, 1, 2], 6000);
    assert!(spread.iter().zip([3000, 1000, 2000]).all(|(a, b)| a.abs_diff(b) < 60), "{spread:?}");
}

#[test]
fn a_backend_that_came_up_a_moment_ago_does_not_get_everything() {
    let loads = Odd { loads: vec![0, 50, 50, 50], warming: Some(0), ..Odd::default() };
    let warming = shares(Policy::LeastConnections, &[10, 100, 100, 100], &loads);
    // 1.5 times its share of 10/310.
    assert!(warming[0].abs_diff(30_000 * 15 / 310) < 150, "{warming:?}");
    // It also gets traffic in an idle pool.
    let loads = Odd { loads: vec![0; 4], warming: Some(0), ..Odd::default() };
    for policy in [Policy::LeastConnections, Policy::PowerOfTwo, Policy::PeakEwma] {
        let warming = shares(policy, &[10, 100, 100, 100], &loads)[0];
        assert!((300..1600).contains(&warming), "{policy:?}: {warming}");
    }
    // It gets no more than its current weight allows, even if the others are busy.
    let loads = Odd { loads: vec![6, 50, 50, 50], warming: Some(0), ..Odd::default() };
    assert_eq!(shares(Policy::LeastConnections, &[10, 100, 100, 100], &loads)[0], 0);
    // As the only backend, it is always used.
    assert_eq!(shares(Policy::LeastConnections, &[10], &loads), [30_000]);
}
