use std::time::Duration;

use super::waitlist::Rank;
use super::*;
use crate::caps::queue::CapQueue;
use tidegate_base::common::{KeyHash, time};

const CAP: u32 = 9;

/// The key of client `n`. The rotation moves `n` into the high bits, which select the shard.
fn key(n: u64) -> CapKey {
    CapKey { limit: LimitId(1), key: KeyHash(n.rotate_right(6)) }
}

/// Returns the used permits, the held permits and the limit.
fn usage(store: &PermitStore, key: CapKey) -> Option<(u32, u32, u32)> {
    store.usage(key).map(|PermitUsage { used, held, cap, .. }| (used, held, cap))
}

/// Takes the keys that are queued for the cluster agent to fetch or return permits.
fn drain_keys(store: &PermitStore) -> Vec<CapKey> {
    let mut out = Vec::new();
    store.drain(1000, &mut out);
    out
}

#[test]
fn admission_requires_a_held_permit() {
    let store = PermitStore::default();
    assert!(!store.acquire(key(1), CAP));
    assert_eq!(store.clients(), 0, "a rejected client has no entry");
    store.add(key(1), CAP, 2);
    assert!(store.acquire(key(1), CAP) && store.acquire(key(1), CAP));
    assert!(!store.acquire(key(1), CAP) && !store.acquire(key(2), CAP));
    assert_eq!(usage(&store, key(1)), Some((2, 2, CAP)));
}

#[test]
fn keeps_used_permits_and_removes_empty_clients() {
    let store = PermitStore::default();
    store.add(key(1), CAP, 3);
    assert!(store.acquire(key(1), CAP));
    store.keep(key(1), 0);
    assert_eq!(usage(&store, key(1)), Some((1, 1, CAP)));
    store.release(key(1));
    store.keep(key(1), 0);
    assert_eq!((store.usage(key(1)), store.clients()), (None, 0));
}

/// A key whose free permits run low is queued for the cluster agent only once per drain.
#[test]
fn key_is_marked_once_until_drained() {
    let store = PermitStore::default();
    let shared_cap = store.shared_cap(key(1), CAP);
    store.add(key(1), CAP, 3);
    store.add(key(2), CAP, 3);
    for _ in 0..3 {
        assert!(shared_cap.acquire() && store.acquire(key(2), CAP));
    }
    // Both keys were marked when their free permits ran low.
    let mut marked = drain_keys(&store);
    marked.sort();
    assert_eq!(marked, [key(1), key(2)]);
    assert!(drain_keys(&store).is_empty());
    for _ in 0..3 {
        shared_cap.release();
    }
    assert_eq!(drain_keys(&store), [key(1)], "nothing is in use");
}

/// With a limit of 8,000 on five nodes, each keeps 100 free permits. The key is queued for the
/// cluster agent once fewer than half of them remain.
#[test]
fn large_limit_keeps_a_reserve_and_tracks_arrivals() {
    let store = PermitStore::default();
    store.set_nodes(5);
    store.add(key(1), 8000, 100);
    assert!(store.acquire(key(1), 8000));
    let usage = store.usage(key(1)).unwrap();
    assert!(usage.arrived && usage.reserve == 100, "{usage:?}");
    store.clear_arrived(key(1));
    assert!(!store.usage(key(1)).unwrap().arrived);
    drain_keys(&store);
    (0..49).for_each(|_| assert!(store.acquire(key(1), 8000)));
    assert_eq!(drain_keys(&store), [], "half of the reserve remains");
    assert!(store.acquire(key(1), 8000));
    assert_eq!(drain_keys(&store), [key(1)]);
}

/// While other nodes wait for permits, even a small surplus queues the key for the cluster agent.
#[test]
fn every_release_is_reported_under_contention() {
    let store = PermitStore::default();
    let shared_cap = store.shared_cap(key(1), 15);
    store.add(key(1), 15, 10);
    for _ in 0..10 {
        assert!(shared_cap.acquire());
    }
    drain_keys(&store);
    shared_cap.release();
    drain_keys(&store);
    shared_cap.release();
    assert_eq!(drain_keys(&store), [], "two free permits are within the reserve");
    store.set_contended(key(1), true);
    shared_cap.release();
    assert_eq!(drain_keys(&store), [key(1)]);
}

/// When no node grants permits, each of four nodes admits 3 connections of a limit of 9.
#[test]
fn node_admits_an_equal_share_without_an_owner() {
    let store = PermitStore::default();
    store.set_nodes(4);
    let admitted = (0..20).filter(|_| store.acquire_unconfirmed(key(1), CAP)).count();
    assert_eq!(admitted, 3);
    let shared_cap = store.shared_cap(key(2), CAP);
    let admitted = (0..20).filter(|_| store.acquire_shared_unconfirmed(&shared_cap)).count();
    assert_eq!((admitted, store.unconfirmed()), (3, 6));
    assert_eq!(store.sums(), (6, 6), "unconfirmed permits count as held and used");
}

#[test]
fn shared_cap_lives_until_its_last_reference_is_dropped() {
    let store = PermitStore::default();
    let old_cap = store.shared_cap(key(1), 5);
    store.add(key(1), 5, 2);
    assert!(old_cap.acquire());
    let new_cap = store.shared_cap(key(1), 7);
    drop(old_cap);
    assert_eq!(usage(&store, key(1)), Some((1, 2, 7)));
    drain_keys(&store);
    drop(new_cap);
    assert_eq!((drain_keys(&store), store.usage(key(1))), (vec![key(1)], None));
}

#[test]
fn adding_permits_calls_the_callback() {
    let store = PermitStore::default();
    let shared_cap = store.shared_cap(key(1), 5);
    let calls = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&calls);
    shared_cap.on_more(Box::new(move || {
        count.fetch_add(1, Ordering::Relaxed);
    }));
    store.add(key(1), 5, 2);
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

#[test]
fn counts_stay_consistent_under_concurrency() {
    let store = PermitStore::default();
    let shared_cap = store.shared_cap(key(1), 8);
    let open = AtomicU32::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..5_000 {
                    if shared_cap.acquire() {
                        assert!(open.fetch_add(1, Ordering::SeqCst) < 8);
                        open.fetch_sub(1, Ordering::SeqCst);
                        shared_cap.release();
                    }
                }
            });
        }
        scope.spawn(|| {
            for n in 0..5_000u32 {
                let held = store.usage(key(1)).unwrap().held;
                if held < 8 {
                    store.add(key(1), 8, 8 - held);
                }
                store.keep(key(1), n % 3);
            }
        });
    });
    assert_eq!(shared_cap.used(), 0);
}

#[test]
fn replaced_process_keeps_only_the_permits_that_it_reports() {
    let store = PermitStore::default();
    store.add(key(1), CAP, 2);
    assert!(store.acquire(key(1), CAP) && store.acquire_inherited(key(1), CAP));
    assert!(!store.acquire_inherited(key(1), CAP));

    store.add(key(1), CAP, 3);
    assert_eq!(store.trim_to_usage(), HashMap::from([(key(1), UsedPermits { used: 1, cap: CAP })]));
    store.forget_inherited();
    assert_eq!(usage(&store, key(1)), Some((1, 1, CAP)));
}

/// Local requests arrived at 0 s and 2 s, and a request on another node arrived at 1 s.
#[test]
fn released_permit_is_handed_over_only_if_the_rival_is_next() {
    let store = PermitStore::default();
    let start = time::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let shared_cap = store.shared_cap(key(1), 2);
    store.add(key(1), 2, 2);
    assert!(shared_cap.acquire() && shared_cap.acquire());
    let queue = Arc::new(CapQueue::default());
    queue.wait_for(Some(&shared_cap));
    let entries = [0, 2].map(|seconds| queue.enter(9, at(seconds)));
    shared_cap.set_rival(at(3), Some(Rank::fifo(at(1))));

    shared_cap.release();
    queue.notify_available();
    assert_eq!(usage(&store, key(1)), Some((1, 2, 2)));
    drain_keys(&store);
    shared_cap.release();
    assert_eq!((usage(&store, key(1)), drain_keys(&store)), (Some((0, 1, 2)), vec![key(1)]));
    drop(entries);
    assert_eq!(shared_cap.waiters(), None);
}

#[test]
fn keys_of_one_limit_share_a_bounded_rate_of_handovers() {
    let store = PermitStore::default();
    let start = time::now();
    let other_limit = CapKey { limit: LimitId(2), ..key(1) };
    let caps = [key(1), key(2), other_limit].map(|key| store.shared_cap(key, 500));
    let handovers = |shared_cap: &SharedCap, after_ms| {
        store.add(shared_cap.key(), 500, 500);
        shared_cap.set_rival(start + Duration::from_millis(after_ms), Some(Rank::fifo(start)));
        for _ in 0..500 {
            assert!(shared_cap.acquire());
            shared_cap.release();
        }
        500 - shared_cap.free()
    };
    assert_eq!(handovers(&caps[0], 0), 100);
    assert_eq!(handovers(&caps[1], 250), 25);
    assert_eq!(handovers(&caps[2], 250), 100);
}

#[test]
fn granted_or_released_permit_is_reserved_for_the_queue_of_an_old_process() {
    let store = PermitStore::default();
    let shared_cap = store.shared_cap(key(1), 1);
    let rank = Rank::fifo(time::now());
    let abandoned = store.enqueue_inherited(key(1), rank).unwrap();
    assert_eq!(shared_cap.waiters().unwrap().best, rank);
    store.add(key(1), 1, 1);
    assert!(!shared_cap.acquire());
    drop(abandoned);
    assert!(shared_cap.acquire());

    let entry = store.enqueue_inherited(key(1), rank).unwrap();
    shared_cap.release();
    assert!(!shared_cap.acquire() && store.acquire_inherited(key(1), 1));
    assert!(!store.acquire_inherited(key(1), 1));
    drop(entry);
    assert_eq!((usage(&store, key(1)), shared_cap.waiters()), (Some((1, 1, 1)), None));
}
