//! Events at many backends of a large pool produce one new backend set. Most of these tests never
//! yield, so the pool's own tasks do not run.

use std::cell::Cell;
use std::future::pending;

use futures_util::FutureExt as _;
use tidegate_base::health::BreakerPlan;

use super::*;
use crate::upstream::health_checks::check::CheckOutcome;
use crate::upstream::health_checks::check_slots::{CheckSlots, SLOTS};
use crate::upstream::health_checks::checker::CheckedPool as _;
use crate::upstream::inner::Evidence;

const COUNT: usize = 200;

fn addresses() -> Vec<SocketAddr> {
    (1..=COUNT as u8).map(|host| SocketAddr::from(([127, 1, 0, host], 1))).collect()
}

fn selectable_count(pool: &Pool) -> usize {
    pool.view().load().order().backends().count()
}

/// Runs `event` for each address and then one maintenance round, and counts the published sets.
fn count_publications(pool: &Pool, event: impl Fn(SocketAddr)) -> usize {
    let publishes = |action: &dyn Fn()| {
        let previous = pool.view().load_full();
        action();
        usize::from(!Arc::ptr_eq(&previous, &pool.view().load()))
    };
    let count: usize = addresses().into_iter().map(|address| publishes(&|| event(address))).sum();
    count + publishes(&|| _ = pool.inner().tick(time::now()))
}

#[tokio::test]
async fn check_results_are_published_together_and_only_after_a_change() {
    let pool = start_pool(checked_plan(&addresses()));
    let pass = |address| {
        let outcome = CheckOutcome::Healthy(String::new());
        pool.inner().apply_check(
            &BackendSocket::Tcp(address),
            outcome,
            Duration::ZERO,
            time::now(),
        );
    };
    let was_woken = || pool.inner().maintenance.take_wakeup();
    assert_eq!((count_publications(&pool, pass), was_woken()), (1, true));
    assert!(pool.inner().ready.initialized());
    assert_eq!((count_publications(&pool, pass), was_woken()), (0, false));
}

#[tokio::test]
async fn ejections_and_open_circuits_are_published_together_within_max_ejected() {
    let breaker = BreakerPlan {
        failures: 5,
        error_rate: None,
        min_requests: 1,
        max_latency: None,
        open_for: Duration::from_secs(600),
        max_requests: None,
    };
    let outlier = OutlierPlan { eject_for: breaker.open_for, ..OutlierPlan::default() };
    for breaker in [None, Some(breaker)] {
        let pool = start_pool(PoolPlan { outlier, breaker, ..plan(&addresses()) });
        let fail = |address| {
            let backend = Arc::clone(
                &pool.inner().state.lock().find(&BackendSocket::Tcp(address)).unwrap().backend,
            );
            pool.inner().eject_if_failing(
                &backend.counters,
                Evidence { reason: "failed", failures: 5, is_conclusive: true },
                time::now(),
            );
        };
        assert_eq!(count_publications(&pool, fail), 1);
        assert_eq!(selectable_count(&pool), COUNT / 2);
    }
}

#[tokio::test]
async fn lookups_are_merged_together() {
    let name =
        |address: SocketAddr| -> Endpoint { format!("{}.test:1", address.ip()).parse().unwrap() };
    let backends = addresses().into_iter().map(name).map(backend).collect();
    let pool = start_pool(PoolPlan { backends, ..plan(&[]) });
    let resolve = |address| pool.update(Source::Lookup(name(address)), vec![backend(address)]);
    assert_eq!(count_publications(&pool, resolve), 1);
    assert_eq!(selectable_count(&pool), COUNT);
}

#[tokio::test]
async fn maintenance_task_publishes_the_batch() {
    let server = Server::start().await;
    let dead: Vec<_> = (0..70).map(|_| dead_backend()).collect();
    let addresses: Vec<_> = dead.iter().map(|dead| dead.1).chain([server.address]).collect();
    let pool = start_pool(checked_plan(&addresses));
    wait_until("one backend is selectable", || selectable_count(&pool) == 1).await;
    server.stop().await;
    wait_until("no backend is available", || !pool.has_available_backend()).await;
}

#[tokio::test]
async fn checks_wait_for_a_slot_that_hanging_checks_release() {
    let (slots, started) = (CheckSlots::default(), Cell::new(0));
    let hang = || async {
        let slot = slots.acquire().await;
        started.set(started.get() + 1);
        slot.run(pending::<()>()).await;
    };
    let mut checks: Vec<_> = (0..3 * SLOTS).map(|_| Box::pin(hang())).collect();
    let mut poll_all = || {
        checks.iter_mut().for_each(|check| _ = tokio::task::unconstrained(check).now_or_never());
        started.get()
    };
    assert_eq!(poll_all(), SLOTS);
    wait_until("all checks have started", || poll_all() == 3 * SLOTS).await;
}

#[tokio::test]
async fn idle_pool_has_no_task() {
    let _pool = start_pool(plan(&addresses()));
    let metrics = tokio::runtime::Handle::current().metrics();
    wait_until("no task is left", || metrics.num_alive_tasks() == 0).await;
}

#[tokio::test]
async fn memo_reads_an_upstream_once_for_all_its_variants() {
    let backend = dead_backend();
    let plan = PoolPlan { upstream: Some("app".into()), ..plan(&[backend.1]) };
    let pool = start_pool(plan.clone());
    let mut memo = crate::upstream::PoolMemo::default();
    assert_eq!(memo.get(&pool, |status| status.total), 1);
    assert_eq!(memo.get(&pool.variant(plan), |_| unreachable!()), 1);
}
