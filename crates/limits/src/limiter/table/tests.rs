use std::time::Duration;

use super::*;
use crate::limiter::ticks::ticks_of;
use crate::plan::{Algorithm, Quota};

fn meter(burst: f64) -> Meter {
    Meter::new(Algorithm::TokenBucket(Quota { rate: 1.0, burst }), 0)
}

/// A table with room for `keys` keys whose buckets hold 100 tokens.
fn table(keys: usize) -> Table {
    Table::new(&spec(keys), 1)
}

fn spec(keys: usize) -> TableSpec {
    TableSpec { meter: meter(100.0), effective_at: 0, max_keys: keys }
}

/// The state of a 100-token bucket that has used `tokens` at tick 0.
fn used(tokens: u64) -> BucketState {
    meter(100.0).debit(full(), 0, tokens as f64)
}

/// A full bucket at tick 0.
fn full() -> BucketState {
    meter(100.0).full(0)
}

/// Inserts a new key that has used `tokens`. Returns the key that it evicted.
fn insert(table: &Table, key: u64, tokens: u64, full: BucketState) -> Option<KeyState> {
    let key = TableKey::new(key);
    let location = table.locate(key);
    match table.find_or_insert(&mut table.lock(location), (location, key), used(tokens), full) {
        Insertion::New(_, evicted) => evicted,
        Insertion::Found(_) => panic!("{key:?} is already in the table"),
    }
}

fn find<T>(table: &Table, key: u64, inspect: impl FnOnce(Entry<'_>) -> T) -> Option<T> {
    let key = TableKey::new(key);
    let location = table.locate(key);
    table.lock(location).find(location, key).map(inspect)
}

/// A table with one set, in which keys 1 to 8 have used `tokens`.
fn full_set(tokens: [u64; WAYS]) -> Table {
    let table = table(WAYS);
    for (n, tokens) in tokens.into_iter().enumerate() {
        assert!(insert(&table, n as u64 + 1, tokens, full()).is_none());
    }
    table
}

#[test]
#[ignore = "slow without optimization"]
fn memory_grows_with_key_count_up_to_max_keys() {
    const KEYS: usize = 1 << 17;
    let table = table(KEYS);
    let empty = table.bytes();
    assert!(empty <= 4096, "{empty} B without keys");
    let mut inserted = 0;
    for key_count in [10, 1000, 15_000] {
        (inserted..key_count).for_each(|key| assert!(insert(&table, key + 1, 1, full()).is_none()));
        inserted = key_count;
        let bytes = table.bytes() - empty;
        assert!(bytes <= 600 * key_count as usize, "{bytes} B for {key_count} keys");
        assert_eq!(table.key_count(), key_count, "no key was evicted");
    }
    for key in inserted..1_000_000 {
        insert(&table, key + 1, 1, full());
    }
    assert!(table.bytes() <= 60 * KEYS, "{} B", table.bytes());
    assert_eq!(table.key_count(), KEYS as u64);
}

#[test]
fn no_key_is_evicted_below_max_keys() {
    for keys in [8, 100, 4096, 1 << 17] {
        let table = table(keys);
        for key in 1..=keys as u64 {
            let evicted = insert(&table, stable_hash(0, &key.to_le_bytes()), 1, full());
            assert!(evicted.is_none(), "key {key} of {keys}");
        }
        let found = |key: u64| find(&table, stable_hash(0, &key.to_le_bytes()), |_| ()).is_some();
        assert!((1..=keys as u64).all(found));
        assert!(table.bytes() <= 80 * keys + 8192, "{} B for {keys} keys", table.bytes());
    }
}

/// The table is full of keys whose buckets have refilled. New keys must replace those, and only
/// rarely evict each other.
#[test]
fn refilled_buckets_in_a_full_table_do_not_cause_evictions() {
    const KEYS: u64 = 4096;
    let table = table(KEYS as usize);
    let hash = |key: u64| stable_hash(0, &key.to_le_bytes());
    (0..10 * KEYS).for_each(|key| _ = insert(&table, hash(key), 1, full()));
    let refilled = used(1);
    let recent = 10 * KEYS..10 * KEYS + KEYS * 3 / 4;
    recent.clone().for_each(|key| _ = insert(&table, hash(key), 50, refilled));
    let lost = recent.filter(|key| find(&table, hash(*key), |_| ()).is_none()).count();
    assert!(lost < KEYS as usize / 200, "{lost} keys were evicted");
}

#[test]
fn refilled_buckets_make_room_before_the_table_grows() {
    let table = table(1 << 17);
    // Each key needs its slot until 1,000 more keys have arrived.
    for key in 0..1_000_000u64 {
        let now = key * ticks_of(Duration::from_millis(1));
        let full = meter(100.0).full(now);
        let (used, key) = (meter(100.0).debit(full, now, 1.0), TableKey::new(key + 1));
        let location = table.locate(key);
        table.find_or_insert(&mut table.lock(location), (location, key), used, full);
    }
    assert!(table.bytes() <= 1 << 20, "{} B", table.bytes());
}

#[test]
fn key_state_survives_table_growth() {
    let table = table(1 << 16);
    for key in 1..5000 {
        insert(&table, key, key % 50 + 1, full());
        find(&table, key, |entry| entry.slot.total = key).unwrap();
    }
    for key in 1..5000 {
        let found = find(&table, key, |entry| (entry.slot.used, entry.slot.total));
        assert_eq!(found, Some((used(key % 50 + 1), key)));
    }
    assert_eq!(table.highest_total(), 4999);
}

/// One dirty bit marks a group of slots in a shard, not a single key. Visiting the group for a
/// key's dirty bit must reach that key, however far the shard has grown.
#[test]
fn dirty_bit_covers_its_key_at_any_shard_size() {
    for keys in [1, 8, 1000, 3000, 1 << 14] {
        let table = table(keys);
        for key in 1..3000 {
            insert(&table, key, 1, full());
            let (key, mut seen) = (TableKey::new(key), false);
            let location = table.locate(key);
            assert!(location.dirty_bit() < table.dirty_bit_count());
            table.visit(location.dirty_bit(), |_, other, _| {
                seen |= other == key;
                true
            });
            assert!(seen, "{key:?} of {keys}");
        }
    }
}

#[test]
fn fullest_bucket_is_evicted_first() {
    let table = full_set([9, 5, 7, 2, 4, 8, 3, 6]);
    for expected_key in [4, 7] {
        let evicted = insert(&table, 100 + expected_key, 50, full()).expect("no key was evicted");
        assert_eq!(evicted.key, TableKey::new(expected_key));
    }
}

#[test]
fn one_time_keys_take_only_one_slot_of_a_set() {
    let table = full_set([9, 5, 7, 2, 4, 8, 3, 6]);
    let evicted = [100, 101, 102].map(|key| insert(&table, key, 1, full()).unwrap().key.hash());
    assert_eq!(evicted, [4, 100, 101]);
}

#[test]
fn eviction_ties_are_spread_over_all_slots() {
    let mut set = Set::default();
    (0..WAYS).for_each(|way| {
        let key = TableKey::new(way as u64 + 1);
        set.put(way, KeyState::new(key, used(1), 0));
    });
    let ways = (100..200u8).map(|key| set.choose_way(TableKey::new(stable_hash(0, &[key]))));
    assert_eq!(ways.collect::<std::collections::BTreeSet<_>>().len(), WAYS);
}

#[test]
fn totals_never_decrease_across_evictions() {
    let table = full_set([1; WAYS]);
    for key in 1..=WAYS as u64 {
        find(&table, key, |entry| entry.slot.total = 500).unwrap();
    }
    // Two evicted keys return, and start at or above their earlier totals.
    let evicted_keys =
        [100, 101].map(|key| insert(&table, key, 60, full()).expect("no key was evicted"));
    for KeyState { key, .. } in evicted_keys {
        assert!(insert(&table, key.hash(), 60, full()).is_some());
        let (total, tenure) =
            find(&table, key.hash(), |entry| (entry.slot.total, entry.reports.tenure(entry.slot)))
                .unwrap();
        assert_eq!((total, tenure), (500, 0));
    }
    table.raise_total_floor(9_000);
    insert(&table, 200, 60, full());
    assert_eq!(find(&table, 200, |entry| entry.slot.total), Some(9_000));
}

/// Lowering `max_keys` keeps the keys that have used the most tokens. An evicted key that returns
/// continues at or above its earlier admission count.
#[test]
fn shrinking_keeps_emptiest_buckets_and_monotonic_totals() {
    let table = table(1 << 14);
    for key in 1..=2000 {
        insert(&table, key, 1 + key % 90, full());
        find(&table, key, |entry| entry.slot.total = 1000 + key).unwrap();
    }
    table.set_spec(&spec(512), 1);
    assert!(
        table.key_count() <= 512 && table.bytes() <= 57 * 512 + 5 * 1024,
        "{} keys",
        table.key_count()
    );
    let retained = (1..=2000).filter(|key| find(&table, *key, |_| ()).is_some());
    let sum: u64 = retained.map(|key| 1 + key % 90).sum();
    assert!(sum / table.key_count() > 70, "{} tokens on average", sum / table.key_count());
    // A returning key starts at or above its reported total.
    let evicted_key = (1..=2000).find(|key| find(&table, *key, |_| ()).is_none()).unwrap();
    insert(&table, evicted_key, 95, full());
    assert!(find(&table, evicted_key, |entry| entry.slot.total).unwrap() >= 1000 + evicted_key);
}

#[test]
fn evenly_spaced_keys_spread_evenly_over_sets() {
    let table = table(1 << 13);
    let bit_count = table.dirty_bit_count();
    // The keys are consecutive, far apart, or differ only in their highest bits.
    for step in [1, 1 << 20, 0x9e37_79b9_7f4a_7c15, 1 << 48] {
        let mut keys = vec![0u32; bit_count];
        for n in 1..=10 * bit_count as u64 {
            keys[table.locate(TableKey::new(n.wrapping_mul(step))).dirty_bit()] += 1;
        }
        let max_count = *keys.iter().max().unwrap();
        assert!(max_count <= 40, "{max_count} keys in one set (mean 10), {step} apart");
    }
}

#[test]
fn key_location_differs_between_nodes() {
    let (first, second) = (table(10_000), Table::new(&spec(10_000), 2));
    let same = (1..1000)
        .map(TableKey::new)
        .filter(|key| first.locate(*key).dirty_bit() == second.locate(*key).dirty_bit());
    assert!(same.count() < 20);
}
