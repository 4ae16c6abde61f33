use super::*;

/// A plan that ejects a backend for `eject_for` after two consecutive failures.
fn ejecting_plan(addresses: &[SocketAddr], eject_for: Duration) -> PoolPlan {
    let outlier = OutlierPlan { failures: 2, eject_for, ..OutlierPlan::default() };
    PoolPlan { outlier, ..plan(addresses) }
}

const LONG_EJECTION: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn consecutive_connect_failures_eject_backend() {
    let (dead, live) = (dead_backend(), Server::start().await);
    let pool = start_pool(ejecting_plan(&[dead.1, live.address], LONG_EJECTION));
    dial_counts(&pool, 20).await;
    assert_eq!(backend_state(&pool, dead.1), BackendState::Ejected);
    assert_eq!(backend_status(&pool, dead.1).connect_failures, 2, "not tried after the ejection");
    assert_eq!(pool.snapshot().usable, 1);
}

#[tokio::test]
async fn max_ejected_limits_ejections() {
    let (dead, live) = ([dead_backend(), dead_backend()], Server::start().await);
    let addresses = [dead[0].1, dead[1].1, live.address];
    let pool = start_pool(ejecting_plan(&addresses, LONG_EJECTION));
    dial_counts(&pool, 30).await;
    let is_ejected = |b: &BackendStatus| b.state == BackendState::Ejected;
    let ejected_count =
        |pool: &Pool| pool.snapshot().backends.iter().filter(|b| is_ejected(b)).count();
    assert_eq!(ejected_count(&pool), 1, "50% of 3 backends rounds down to 1");

    let mut plan = ejecting_plan(&addresses, LONG_EJECTION);
    plan.outlier.max_ejected = Ratio::percent(100.0);
    plan.panic_threshold = Ratio::percent(0.0);
    let pool = start_pool(plan);
    dial_counts(&pool, 30).await;
    assert_eq!(ejected_count(&pool), 2);
}

#[tokio::test]
async fn ejection_expires_and_resets_failure_streak() {
    let (dead, live) = (dead_backend(), Server::start().await);
    let pool = start_pool(ejecting_plan(&[dead.1, live.address], Duration::from_millis(100)));
    dial_counts(&pool, 8).await;
    assert_eq!(backend_state(&pool, dead.1), BackendState::Ejected);
    wait_until("it is back", || backend_state(&pool, dead.1) == BackendState::Up).await;
    let failures_before = backend_status(&pool, dead.1).connect_failures;
    dial_counts(&pool, 2).await;
    assert_eq!(
        backend_status(&pool, dead.1).connect_failures,
        failures_before + 1,
        "it is tried again"
    );
    assert_eq!(backend_state(&pool, dead.1), BackendState::Up, "earlier failures do not count");
    dial_counts(&pool, 2).await;
    assert_eq!(backend_state(&pool, dead.1), BackendState::Ejected);
}

#[tokio::test]
async fn success_resets_failure_streak() {
    let live = Server::start().await;
    let pool = start_pool(ejecting_plan(&[live.address, dead_backend().1], LONG_EJECTION));
    let dialed = pool.dial(client(), None).await.unwrap();
    let timeout_error =
        || DialError::Timeout { address: dialed.lease.address(), attempts: 1, took_us: 0 };
    for _ in 0..5 {
        pool.record_connect_failure(dialed.lease.counters(), &timeout_error());
        dialed.lease.report(Ok(()));
    }
    assert_eq!(backend_state(&pool, live.address), BackendState::Up);
    pool.record_connect_failure(dialed.lease.counters(), &timeout_error());
    pool.record_connect_failure(dialed.lease.counters(), &timeout_error());
    assert_eq!(backend_state(&pool, live.address), BackendState::Ejected);
}

/// A backend killed under load is ejected before its checks notice. After a restart it must not
/// have to wait for the ejection to expire.
#[tokio::test]
async fn health_check_recovery_ends_ejection_early() {
    let (a, b) = (Server::start().await, Server::start().await);
    let address = a.address;
    let outlier = OutlierPlan { failures: 2, eject_for: LONG_EJECTION, ..OutlierPlan::default() };
    let pool = start_pool(PoolPlan { outlier, ..checked_plan(&[address, b.address]) });
    pool.first_checks().await;
    a.stop().await;
    dial_counts(&pool, 4).await;
    assert_eq!(backend_state(&pool, address), BackendState::Ejected);
    let is_down_locally =
        || backend_status(&pool, address).own.is_some_and(|report| report.verdict == Verdict::Down);
    wait_until("its checks have noticed", is_down_locally).await;
    assert_eq!(backend_state(&pool, address), BackendState::Ejected);

    let restarted = Server::start_at(address).await;
    wait_until("it is up again", || backend_state(&pool, address) == BackendState::Up).await;
    assert_eq!(
        dial_counts(&pool, 4).await,
        HashMap::from([(restarted.address, 2), (b.address, 2)])
    );
}

#[tokio::test]
async fn consecutive_request_failures_eject_backend() {
    let (a, b) = (Server::start().await, Server::start().await);
    let pool = start_pool(ejecting_plan(&[a.address, b.address], LONG_EJECTION));
    let lease = pool.try_lease(client(), None).unwrap();
    let address = lease.address().tcp().unwrap();
    for _ in 0..5 {
        lease.report(Err(&"502"));
        lease.report(Ok(()));
    }
    assert_eq!(backend_state(&pool, address), BackendState::Up, "successes reset the streak");
    lease.report(Err(&"502"));
    // A backend that fails every request gets a new connection each time, which is not a success.
    let deadline = time::now() + Duration::from_secs(8);
    pool.connect(&lease, Preamble::default().into(), deadline).await.unwrap();
    lease.report(Err(&"502"));
    assert_eq!(backend_state(&pool, address), BackendState::Ejected);
    assert_eq!(backend_status(&pool, address).connect_failures, 0);
}

/// `max_ejected` blocks the second ejection. After the first one is cancelled, the pool retries
/// the second within 64 more failures (`EJECTION_RETRY_FAILURES`).
#[tokio::test]
async fn blocked_ejection_is_retried_after_further_failures() {
    let backends = [(); 3].map(|()| dead_backend());
    let pool = start_pool(ejecting_plan(&backends.each_ref().map(|dead| dead.1), LONG_EJECTION));
    let (first, second) =
        (pool.try_lease(client(), None).unwrap(), pool.try_lease(client(), None).unwrap());
    let (first_address, second_address) =
        (first.address().tcp().unwrap(), second.address().tcp().unwrap());
    for lease in [&first, &first, &second, &second] {
        lease.report(Err(&"no answer"));
    }
    let states = (backend_state(&pool, first_address), backend_state(&pool, second_address));
    assert_eq!(states, (BackendState::Ejected, BackendState::Up), "only 50% may be ejected");
    pool.inner()
        .state
        .lock()
        .find(&BackendSocket::Tcp(first_address))
        .unwrap()
        .health
        .ejection
        .cancel(time::now());
    for _ in 0..64 {
        second.report(Err(&"no answer"));
    }
    assert_eq!(backend_state(&pool, second_address), BackendState::Ejected);
}

#[tokio::test]
async fn lease_accepts_reports_after_pool_is_dropped() {
    let pool = start_pool(ejecting_plan(&[dead_backend().1], LONG_EJECTION));
    let lease = pool.try_lease(client(), None).unwrap();
    drop(pool);
    for _ in 0..5 {
        lease.report(Err(&"no answer"));
    }
    lease.report(Ok(()));
}
