use std::collections::HashSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const LONG_TIMEOUT: Duration = Duration::from_secs(8);

/// Dials among the `allowed` backends.
async fn dial_among(pool: &Arc<Pool>, allowed: &[SocketAddr]) -> Result<Dialed, DialError> {
    pool.dial(client(), Some(&|_, address| allowed.contains(&address.tcp().unwrap()))).await
}

/// As [`dial_among`], in a task.
fn spawn_dial_among(
    pool: &Arc<Pool>,
    allowed: &[SocketAddr],
) -> JoinHandle<Result<Dialed, DialError>> {
    let (pool, allowed) = (Arc::clone(pool), allowed.to_vec());
    tokio::spawn(async move { dial_among(&pool, &allowed).await })
}

fn dialed_address(dialed: &Result<Dialed, DialError>) -> SocketAddr {
    dialed.as_ref().unwrap().lease.address().tcp().unwrap()
}

/// One slot per backend, and a queue of `queue_size`.
fn single_slot_plan(addresses: &[SocketAddr], queue_size: u32) -> PoolPlan {
    PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: queue_size, timeout: LONG_TIMEOUT },
        ..plan(addresses)
    }
}

#[tokio::test]
async fn round_robin_is_exact_per_subset() {
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let [a, b, c] = servers.each_ref().map(|server| server.address);
    let mut plan = plan(&[a, b, c]);
    plan.backends[0].weight = 3;
    plan.backends[2].weight = 2;
    let pool = start_pool(plan);
    // Dials alternate between two subsets and the full set, and each has its own counter.
    let mut sequences: [Vec<SocketAddr>; 3] = Default::default();
    for _ in 0..60 {
        sequences[0].push(dialed_address(&dial_among(&pool, &[a, b]).await));
        sequences[1].push(dialed_address(&dial_among(&pool, &[b, c]).await));
        sequences[2].push(dialed_address(&pool.dial(client(), None).await));
    }
    let assert_exact_shares = |sequence: &[SocketAddr], expected: &[(SocketAddr, usize)]| {
        let length = expected.iter().map(|(_, count)| count).sum();
        for window in sequence.windows(length) {
            for (address, count) in expected {
                assert_eq!(window.iter().filter(|dialed| *dialed == address).count(), *count);
            }
        }
    };
    assert_exact_shares(&sequences[0], &[(a, 3), (b, 1)]);
    assert_exact_shares(&sequences[1], &[(b, 1), (c, 2)]);
    assert_exact_shares(&sequences[2], &[(a, 3), (b, 1), (c, 2)]);
    assert_eq!(pool.view().load().subsets().cached_count(), 2);
}

#[tokio::test]
async fn allow_all_filter_shares_round_robin_with_unfiltered_dials() {
    let servers = [Server::start().await, Server::start().await];
    let [a, b] = servers.each_ref().map(|server| server.address);
    let pool = start_pool(plan(&[a, b]));
    let first = dialed_address(&pool.dial(client(), None).await);
    let second = dialed_address(&dial_among(&pool, &[a, b]).await);
    let third = dialed_address(&pool.dial(client(), None).await);
    assert!(first != second && first == third, "one sequence");
}

#[tokio::test]
async fn least_connections_picks_among_allowed_backends() {
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let [a, b, c] = servers.each_ref().map(|server| server.address);
    let pool = start_pool(PoolPlan { policy: Policy::LeastConnections, ..plan(&[a, b, c]) });
    let mut held = Vec::new();
    for address in [a, a, a, b] {
        held.push(dial_among(&pool, &[address]).await.unwrap());
    }
    // c has no connection, and is not allowed.
    for expected in [b, b] {
        let dialed = dial_among(&pool, &[a, b]).await;
        assert_eq!(dialed_address(&dialed), expected);
        held.push(dialed.unwrap());
    }
    assert_eq!(dialed_address(&dial_among(&pool, &[a, b, c]).await), c);
}

#[tokio::test]
async fn filter_receives_name_and_address() {
    let live = Server::start().await;
    let pool = start_pool(plan(&[live.address]));
    let name = Endpoint::from(live.address);
    let by_name = |candidate: &Endpoint, _: &BackendSocket| *candidate == name;
    pool.dial(client(), Some(&by_name)).await.unwrap();
    let by_address =
        |_: &Endpoint, candidate: &BackendSocket| candidate.tcp().unwrap() == live.address;
    pool.dial(client(), Some(&by_address)).await.unwrap();
}

#[tokio::test]
async fn empty_subset_is_rejected_as_not_allowed() {
    let live = Server::start().await;
    let mut plan = plan(&[live.address]);
    plan.backends.push(backend("lost.invalid:80".parse::<Endpoint>().unwrap()));
    let pool = start_pool(plan);
    let error = dial_among(&pool, &[]).await.unwrap_err();
    assert_eq!((error.label(), error.attempts()), ("not_allowed", 0));
    // The only allowed backend is unresolved, which is not an authorization failure.
    let only_host_names = |name: &Endpoint, _: &BackendSocket| name.literal().is_none();
    let error = pool.dial(client(), Some(&only_host_names)).await.unwrap_err();
    assert!(matches!(error, DialError::NoBackend), "{error}");
}

#[tokio::test]
async fn backups_and_panic_mode_are_evaluated_per_subset() {
    let (up, backup, down) = (Server::start().await, Server::start().await, dead_backend());
    let mut plan = checked_plan(&[up.address, down.1]);
    plan.backends.push(BackendPlan { backup: true, ..backend(backup.address) });
    plan.panic_threshold = Ratio::percent(10.0);
    let pool = start_pool(plan);
    pool.first_checks().await;
    wait_until("one is down", || backend_state(&pool, down.1) == BackendState::Down).await;
    // The healthy primary is not allowed, so the backup is used. Without it, panic mode applies.
    for _ in 0..4 {
        let dialed = dial_among(&pool, &[down.1, backup.address]).await;
        assert_eq!((dialed_address(&dialed), dialed.unwrap().attempts), (backup.address, 1));
    }
    let error = dial_among(&pool, &[down.1]).await.unwrap_err();
    assert!(matches!(error, DialError::Connect { .. }), "{error}");
    assert!(!pool.snapshot().panic, "the pool itself is not in panic mode");
    assert_eq!(dialed_address(&pool.dial(client(), None).await), up.address);
}

#[tokio::test]
async fn no_policy_selects_a_disallowed_backend() {
    let seed: u64 = 0x5ca1e;
    println!("seed {seed:#x}");
    let mut rng = StdRng::seed_from_u64(seed);
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let dead_backends = [dead_backend(), dead_backend()];
    let live: HashSet<_> = servers.iter().map(|server| server.address).collect();
    let all: Vec<_> = live.iter().copied().chain(dead_backends.iter().map(|dead| dead.1)).collect();
    let policies = [
        Policy::WeightedRoundRobin,
        Policy::LeastConnections,
        Policy::PowerOfTwo,
        Policy::ConsistentHash,
        Policy::Random,
    ];
    for policy in policies {
        let pool = start_pool(PoolPlan { policy, connect_attempts: 9, ..plan(&all) });
        for _ in 0..60 {
            let allowed: Vec<_> = all.iter().copied().filter(|_| rng.random_bool(0.4)).collect();
            let dialed = dial_among(&pool, &allowed).await;
            let has_live = allowed.iter().any(|address| live.contains(address));
            match dialed {
                Ok(dialed) => assert!(allowed.contains(&dialed.lease.address().tcp().unwrap())),
                Err(DialError::NotAllowed) => assert!(allowed.is_empty()),
                Err(DialError::Connect { attempts, .. }) => {
                    assert!(!has_live && attempts as usize == allowed.len(), "each was tried once");
                }
                Err(other) => panic!("{other}"),
            }
        }
    }
}

#[tokio::test]
async fn queued_dials_get_only_allowed_backends() {
    let servers = [Server::start().await, Server::start().await];
    let [a, b] = servers.each_ref().map(|server| server.address);
    let pool = start_pool(single_slot_plan(&[a, b], 10));
    let held_a = dial_among(&pool, &[a]).await.unwrap();
    let first = spawn_dial_among(&pool, &[a]);
    wait_until("one waits for a", || pool.snapshot().queued == 1).await;
    // b has room, and the connection in the queue cannot use it.
    let held_b = dial_among(&pool, &[b]).await.unwrap();
    let second = spawn_dial_among(&pool, &[b]);
    wait_until("one waits for b", || pool.snapshot().queued == 2).await;
    let either = spawn_dial_among(&pool, &[a, b]);
    wait_until("one waits for either", || pool.snapshot().queued == 3).await;
    drop(held_b);
    let second = second.await.unwrap();
    assert_eq!(dialed_address(&second), b, "an older waiter cannot use b");
    assert!(!first.is_finished() && !either.is_finished());
    drop(second);
    let either = either.await.unwrap();
    assert_eq!(dialed_address(&either), b);
    assert!(!first.is_finished());
    drop(held_a);
    assert_eq!(dialed_address(&first.await.unwrap()), a);
    assert_eq!(pool.snapshot().queued, 0);
}

#[tokio::test]
async fn filtered_waiter_does_not_block_unfiltered_dial() {
    let servers = [Server::start().await, Server::start().await];
    let [a, b] = servers.each_ref().map(|server| server.address);
    let pool = start_pool(single_slot_plan(&[a, b], 10));
    let _held_a = dial_among(&pool, &[a]).await.unwrap();
    let _first = spawn_dial_among(&pool, &[a]);
    wait_until("one waits for a", || pool.snapshot().queued == 1).await;
    let dialed = pool.dial(client(), None).await;
    assert_eq!(dialed_address(&dialed), b);
}

#[tokio::test]
async fn full_queue_does_not_block_dial_to_free_backend() {
    let servers = [Server::start().await, Server::start().await];
    let [a, b] = servers.each_ref().map(|server| server.address);
    let pool = start_pool(single_slot_plan(&[a, b], 1));
    let _held_a = dial_among(&pool, &[a]).await.unwrap();
    let _first = spawn_dial_among(&pool, &[a]);
    wait_until("the queue is full", || pool.snapshot().queued == 1).await;
    for allowed in [Some(&[b][..]), None] {
        let held_b = match allowed {
            Some(allowed) => dial_among(&pool, allowed).await,
            None => pool.dial(client(), None).await,
        };
        assert_eq!(dialed_address(&held_b), b);
        assert!(matches!(dial_among(&pool, &[b]).await, Err(DialError::QueueFull)));
        assert!(matches!(pool.dial(client(), None).await, Err(DialError::QueueFull)));
    }
}

/// The only allowed backend refuses the connection. The dial fails immediately, although
/// another connection is queued for a different backend.
#[tokio::test]
async fn dial_with_exhausted_subset_does_not_queue() {
    let (a, unreachable) = (Server::start().await, dead_backend());
    let pool = start_pool(single_slot_plan(&[a.address, unreachable.1], 10));
    let _held_a = dial_among(&pool, &[a.address]).await.unwrap();
    let _first = spawn_dial_among(&pool, &[a.address]);
    wait_until("one waits", || pool.snapshot().queued == 1).await;
    let error = dial_among(&pool, &[unreachable.1]).await.unwrap_err();
    assert!(matches!(error, DialError::Connect { attempts: 1, .. }), "{error}");
}

#[tokio::test]
async fn recovered_backend_serves_only_waiters_that_may_use_it() {
    let (a, denied, allowed) = (Server::start().await, dead_backend(), dead_backend());
    let mut plan = single_slot_plan(&[a.address, denied.1, allowed.1], 10);
    plan.check = fast_check(CheckKind::Tcp);
    let pool = start_pool(plan);
    pool.first_checks().await;
    for down in [denied.1, allowed.1] {
        wait_until("it is down", || backend_state(&pool, down) == BackendState::Down).await;
    }
    let _held_a = dial_among(&pool, &[a.address]).await.unwrap();
    let waiter = spawn_dial_among(&pool, &[a.address, allowed.1]);
    wait_until("the dial is queued", || pool.snapshot().queued == 1).await;
    let (denied_address, allowed_address) = (denied.1, allowed.1);
    drop((denied, allowed));
    let _denied_server = Server::start_at(denied_address).await;
    wait_until("the denied backend is up", || {
        backend_state(&pool, denied_address) == BackendState::Up
    })
    .await;
    let other = dial_among(&pool, &[denied_address]).await;
    assert_eq!(dialed_address(&other), denied_address);
    drop(other);
    assert!(!waiter.is_finished());
    let _allowed_server = Server::start_at(allowed_address).await;
    assert_eq!(dialed_address(&waiter.await.unwrap()), allowed_address);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_filtered_dials_neither_leak_nor_misassign_slots() {
    let servers = [Server::start().await, Server::start().await, Server::start().await];
    let all = servers.each_ref().map(|server| server.address);
    let pool = start_pool(PoolPlan {
        connection_limit: NonZeroU32::new(2),
        ..single_slot_plan(&all, 300)
    });
    let dials: Vec<_> = (0..240_usize)
        .map(|number| {
            let allowed = match number % 4 {
                3 => all.to_vec(),
                index => vec![all[index], all[(index + 1) % 3]],
            };
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let dialed = if number % 8 == 3 {
                    pool.dial(client(), None).await
                } else {
                    dial_among(&pool, &allowed).await
                };
                assert!(allowed.contains(&dialed_address(&dialed)));
                tokio::task::yield_now().await;
            })
        })
        .collect();
    for dial in dials {
        dial.await.unwrap();
    }
    let status = pool.snapshot();
    assert_eq!(status.queued, 0);
    assert!(status.backends.iter().all(|backend| backend.active == 0));
}

#[tokio::test]
async fn subset_cache_is_bounded() {
    let all: Vec<SocketAddr> = (1..=9).map(|n| SocketAddr::from(([127, 0, 0, 1], n))).collect();
    let pool = start_pool(plan(&all));
    let set = pool.view().load();
    let mut max_cached = 0;
    let only_first = |_: &Endpoint, address: &BackendSocket| address.tcp() == Some(all[0]);
    let in_use = set.subset(&only_first, 0);
    for mask in 0..500_usize {
        let filter = |_: &Endpoint, address: &BackendSocket| {
            mask & (1 << (address.tcp().unwrap().port() - 1)) != 0
        };
        assert_eq!(set.subset(&filter, 0).is_empty(), mask == 0);
        max_cached = max_cached.max(set.subsets().cached_count());
    }
    assert_eq!(max_cached, 64);
    assert_eq!(set.subset(&only_first, 0).id(), in_use.id());
    drop(set);
    pool.drain(HashSet::from([Endpoint::from(all[0])]));
    assert_eq!(
        pool.view().load().subsets().cached_count(),
        0,
        "a new set starts with an empty cache"
    );
}

#[tokio::test]
async fn subset_mask_supports_more_than_64_backends() {
    let all: Vec<SocketAddr> = (1..=130).map(|n| SocketAddr::from(([127, 0, 0, 1], n))).collect();
    let pool = start_pool(plan(&all));
    let set = pool.view().load();
    for port in [1, 64, 65, 128, 129, 130] {
        let filter = |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap().port() == port;
        let allowed = set.subset(&filter, 0);
        let seed = tidegate_base::balance::PickSeed::new(1, 0, 0);
        let result = set.order_for(Some(&allowed)).unwrap().first_slot(seed, &[]);
        let crate::upstream::selection::order::SlotResult::Acquired(lease) = result else {
            panic!("{result:?}")
        };
        assert_eq!(lease.address().tcp().unwrap().port(), port);
    }
}

#[tokio::test]
async fn order_of_all_backends_shares_the_list_of_its_set() {
    let all: Vec<SocketAddr> = (1..=3).map(|n| SocketAddr::from(([127, 0, 0, 1], n))).collect();
    let pool = start_pool(plan(&all));
    let set = pool.view().load();
    assert!(std::ptr::eq(set.order().backends().next().unwrap(), &set.inputs().backends[0]));
}
