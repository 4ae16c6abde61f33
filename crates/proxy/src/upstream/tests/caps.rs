use std::sync::atomic::{AtomicU32, Ordering};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn capped_plan(address: SocketAddr, cap: u32, queue_size: u32, timeout: Duration) -> PoolPlan {
    PoolPlan {
        connection_limit: NonZeroU32::new(cap),
        queue: QueuePlan { size: queue_size, timeout },
        ..plan(&[address])
    }
}

const LONG_TIMEOUT: Duration = Duration::from_secs(8);

fn spawn_dial(pool: &Arc<Pool>) -> JoinHandle<Result<Dialed, DialError>> {
    let pool = Arc::clone(pool);
    tokio::spawn(async move { pool.dial(client(), None).await })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_dials_never_exceed_connection_limit() {
    let servers = [Server::start().await, Server::start().await];
    let mut plan = capped_plan(servers[0].address, 5, 200, LONG_TIMEOUT);
    plan.backends.push(backend(servers[1].address));
    let pool = start_pool(plan);
    let max_active = Arc::new(AtomicU32::new(0));
    let dials: Vec<_> = (0..200)
        .map(|_| {
            let (pool, max_active) = (Arc::clone(&pool), Arc::clone(&max_active));
            tokio::spawn(async move {
                let dialed = pool.dial(client(), None).await.unwrap();
                let active = backend_status(&pool, dialed.lease.address().tcp().unwrap()).active;
                max_active.fetch_max(active, Ordering::Relaxed);
                tokio::task::yield_now().await;
                drop(dialed);
            })
        })
        .collect();
    for dial in dials {
        dial.await.unwrap();
    }
    assert_eq!(max_active.load(Ordering::Relaxed), 5, "the cap was reached, and never exceeded");
    let status = pool.snapshot();
    assert_eq!(status.queued, 0);
    assert!(status.backends.iter().all(|b| b.active == 0));
    assert_eq!(status.backends.iter().map(|b| b.connections).sum::<u64>(), 200);
}

#[tokio::test]
async fn full_pool_without_queue_returns_full() {
    let live = Server::start().await;
    let pool = start_pool(capped_plan(live.address, 1, 0, Duration::ZERO));
    let held = pool.dial(client(), None).await.unwrap();
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::Full)));
    drop(held);
    pool.dial(client(), None).await.unwrap();
}

#[tokio::test]
async fn backend_limit_overrides_pool_limit() {
    let live = Server::start().await;
    let mut plan = capped_plan(live.address, 1, 0, Duration::ZERO);
    plan.backends[0].max_connections = NonZeroU32::new(2);
    let pool = start_pool(plan);
    let _held =
        (pool.dial(client(), None).await.unwrap(), pool.dial(client(), None).await.unwrap());
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::Full)));
}

#[tokio::test]
async fn full_primary_does_not_overflow_to_backup() {
    let (primary, backup) = (Server::start().await, Server::start().await);
    let mut plan = capped_plan(primary.address, 1, 0, Duration::ZERO);
    plan.backends.push(BackendPlan { backup: true, ..backend(backup.address) });
    let pool = start_pool(plan);
    let _held = pool.dial(client(), None).await.unwrap();
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::Full)));
}

#[tokio::test]
async fn queue_is_fifo() {
    let live = Server::start().await;
    let pool = start_pool(capped_plan(live.address, 1, 10, LONG_TIMEOUT));
    let mut held = pool.dial(client(), None).await.unwrap();
    let mut waiters = Vec::new();
    for number in 1..=5 {
        waiters.push(spawn_dial(&pool));
        wait_until("the dial is queued", || pool.snapshot().queued == number).await;
    }
    for (number, next) in waiters.into_iter().enumerate() {
        assert!(!next.is_finished());
        drop(held);
        held = next.await.unwrap().unwrap();
        assert!(held.queued > Duration::ZERO);
        assert_eq!(pool.snapshot().queued as usize, 4 - number);
    }
}

#[tokio::test]
async fn recovered_backend_serves_queue() {
    let (live, down) = (Server::start().await, dead_backend());
    let mut plan = capped_plan(live.address, 1, 10, LONG_TIMEOUT);
    plan.backends.push(backend(down.1));
    plan.check = fast_check(CheckKind::Tcp);
    let pool = start_pool(plan);
    pool.first_checks().await;
    let _held = pool.dial(client(), None).await.unwrap();
    let waiter = spawn_dial(&pool);
    wait_until("the dial is queued", || pool.snapshot().queued == 1).await;
    let address = down.1;
    drop(down);
    let _up = Server::start_at(address).await;
    assert_eq!(waiter.await.unwrap().unwrap().lease.address().tcp().unwrap(), address);
}

#[tokio::test]
async fn new_dial_does_not_overtake_queued_dials() {
    let live = Server::start().await;
    let pool = start_pool(capped_plan(live.address, 1, 10, LONG_TIMEOUT));
    let held = pool.dial(client(), None).await.unwrap();
    let first = spawn_dial(&pool);
    wait_until("the first waits", || pool.snapshot().queued == 1).await;
    // The slot is released and requested at the same moment, but already belongs to the waiter.
    drop(held);
    let second = spawn_dial(&pool);
    let first = first.await.unwrap().unwrap();
    wait_until("the second dial is queued", || pool.snapshot().queued == 1).await;
    assert!(!second.is_finished());
    drop(first);
    second.await.unwrap().unwrap();
}

#[tokio::test]
async fn queue_enforces_size_and_timeout() {
    let live = Server::start().await;
    let timeout = Duration::from_millis(150);
    let pool = start_pool(capped_plan(live.address, 1, 1, timeout));
    let held = pool.dial(client(), None).await.unwrap();
    let began = time::now();
    let first = spawn_dial(&pool);
    wait_until("the first waits", || pool.snapshot().queued == 1).await;
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::QueueFull)));
    let error = first.await.unwrap().unwrap_err();
    assert!(matches!(error, DialError::QueueTimeout), "{error}");
    assert!(began.elapsed() >= timeout);
    assert_eq!(pool.snapshot().queued, 0);
    drop(held);
    pool.dial(client(), None).await.unwrap();
}

#[tokio::test]
async fn cancelled_dial_leaves_queue_without_leaking_slot() {
    let live = Server::start().await;
    let pool = start_pool(capped_plan(live.address, 1, 10, LONG_TIMEOUT));
    let held = pool.dial(client(), None).await.unwrap();
    let cancelled = spawn_dial(&pool);
    wait_until("the dial is queued", || pool.snapshot().queued == 1).await;
    let remaining = spawn_dial(&pool);
    wait_until("both wait", || pool.snapshot().queued == 2).await;
    cancelled.abort();
    assert!(cancelled.await.unwrap_err().is_cancelled());
    assert_eq!(pool.snapshot().queued, 1);
    drop(held);
    remaining.await.unwrap().unwrap();
    assert_eq!(backend_status(&pool, live.address).active, 0);
}

#[tokio::test]
async fn slot_of_just_cancelled_dial_goes_to_next_waiter() {
    let live = Server::start().await;
    let pool = start_pool(capped_plan(live.address, 1, 10, LONG_TIMEOUT));
    let held = pool.dial(client(), None).await.unwrap();
    let cancelled = spawn_dial(&pool);
    wait_until("the dial is queued", || pool.snapshot().queued == 1).await;
    let remaining = spawn_dial(&pool);
    wait_until("both wait", || pool.snapshot().queued == 2).await;
    // The slot is handed over, but on this single thread the receiver is aborted before it runs.
    drop(held);
    cancelled.abort();
    remaining.await.unwrap().unwrap();
    assert!(cancelled.await.is_err());
    assert_eq!((pool.snapshot().queued, backend_status(&pool, live.address).active), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_slots_leak_after_random_failures_and_cancellations() {
    let seed: u64 = 0x7419;
    println!("seed {seed:#x}");
    let mut rng = StdRng::seed_from_u64(seed);
    let (live, dead) = (Server::start().await, dead_backend());
    let mut plan = capped_plan(live.address, 3, 40, Duration::from_millis(30));
    plan.backends.push(backend(dead.1));
    let pool = start_pool(plan);
    let mut dials = Vec::new();
    for _ in 0..400 {
        let (yields, should_abort) = (rng.random_range(0..8), rng.random_bool(0.4));
        let pool = Arc::clone(&pool);
        let dial = tokio::spawn(async move {
            let dialed = pool.dial(client(), None).await;
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            drop(dialed);
        });
        if rng.random_bool(0.5) {
            tokio::task::yield_now().await;
        }
        if should_abort {
            dial.abort();
        }
        dials.push(dial);
    }
    for dial in dials {
        let result = dial.await;
        assert!(result.is_ok() || result.unwrap_err().is_cancelled());
    }
    let status = pool.snapshot();
    let active: Vec<_> = status.backends.iter().map(|b| b.active).collect();
    assert_eq!((status.queued, active), (0, vec![0, 0]));
    assert!(status.backends[0].connections > 0);
    let _held = pool.dial(client(), None).await.unwrap();
}
