//! Backends that are all marked down are still tried if their check is a plain TCP connect.

use std::collections::HashSet;

use super::*;

/// A check that never brings a backend back up within a test.
fn slow_to_rise(kind: CheckKind) -> CheckPlan {
    CheckPlan { rise: 1_000_000, fall: 1, ..fast_check(kind) }
}

/// Starts a pool whose backends are all marked down by their first check.
async fn start_all_down(plan: PoolPlan) -> Arc<Pool> {
    let pool = start_pool(plan);
    pool.first_checks().await;
    assert!(pool.snapshot().backends.iter().all(|backend| backend.state == BackendState::Down));
    pool
}

#[tokio::test]
async fn restarted_backend_is_used_before_its_checks_pass() {
    for has_check_port in [false, true] {
        let DeadBackend(socket, address) = dead_backend();
        let port = has_check_port.then_some(address.port());
        let check = CheckPlan { port, ..slow_to_rise(CheckKind::Tcp) };
        let pool = start_all_down(PoolPlan { check, ..plan(&[address]) }).await;
        assert!(matches!(pool.dial(client(), None).await, Err(DialError::NoBackend)));
        let _listener = socket.listen(16).unwrap();
        assert_eq!(
            pool.dial(client(), None).await.unwrap().lease.address().tcp().unwrap(),
            address
        );
        let status = pool.snapshot();
        assert_eq!(
            (backend_state(&pool, address), status.usable, status.panic),
            (BackendState::Down, 0, false)
        );
    }
}

#[tokio::test]
async fn restarted_backup_is_used_when_primary_is_dead() {
    let (primary, DeadBackend(socket, backup)) = (dead_backend(), dead_backend());
    let mut plan = PoolPlan { check: slow_to_rise(CheckKind::Tcp), ..plan(&[primary.1, backup]) };
    plan.backends[1].backup = true;
    let pool = start_all_down(plan).await;
    let _listener = socket.listen(16).unwrap();
    assert_eq!(pool.dial(client(), None).await.unwrap().lease.address().tcp().unwrap(), backup);
}

/// When all backends are down, they are still tried only if their check is a plain TCP connect
/// to the traffic port. None of these checks is, so the restarted backend is not tried.
#[tokio::test]
async fn last_resort_requires_plain_connect_check() {
    let other_port = dead_backend();
    let exchange = CheckKind::Exchange { send: Vec::new(), expect: b"ready".into() };
    let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    for (check, tls) in [
        (slow_to_rise(exchange), None),
        (slow_to_rise(CheckKind::Mysql { user: "check".into() }), None),
        (CheckPlan { port: Some(other_port.1.port()), ..slow_to_rise(CheckKind::Tcp) }, None),
        (slow_to_rise(CheckKind::Tcp), Some(Arc::new(tls))),
    ] {
        let DeadBackend(socket, address) = dead_backend();
        let mut plan = PoolPlan { check: check.clone(), ..plan(&[address]) };
        plan.backends[0].tls = tls;
        let pool = start_all_down(plan).await;
        let _listener = socket.listen(16).unwrap();
        assert!(matches!(pool.dial(client(), None).await, Err(DialError::NoBackend)), "{check:?}");
        assert_eq!(backend_status(&pool, address).connect_failures, 0, "{check:?}");
    }
}

#[tokio::test]
async fn drained_backend_is_not_a_last_resort() {
    let DeadBackend(socket, address) = dead_backend();
    let pool =
        start_all_down(PoolPlan { check: slow_to_rise(CheckKind::Tcp), ..plan(&[address]) }).await;
    let _listener = socket.listen(16).unwrap();
    pool.drain(HashSet::from([address.into()]));
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::NoBackend)));
}

#[tokio::test]
async fn down_backend_is_tried_only_without_healthy_alternative() {
    let (healthy, DeadBackend(socket, restarted)) = (Server::start().await, dead_backend());
    let check = slow_to_rise(CheckKind::Tcp);
    let pool = start_pool(PoolPlan { check, ..plan(&[healthy.address, restarted]) });
    pool.first_checks().await;
    let _listener = socket.listen(16).unwrap();
    assert_eq!(dial_counts(&pool, 6).await, HashMap::from([(healthy.address, 6)]));
    let only_restarted =
        |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap() == restarted;
    let dialed = pool.dial(client(), Some(&only_restarted)).await.unwrap();
    assert_eq!(dialed.lease.address().tcp().unwrap(), restarted);
}
