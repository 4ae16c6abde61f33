//! Backends that an operator has drained.

use std::collections::HashSet;

use tidegate_base::balance::HashBalanceFactor;

use super::*;

fn endpoint_set(address: SocketAddr) -> HashSet<Endpoint> {
    HashSet::from([Endpoint::from(address)])
}

#[tokio::test]
async fn drained_backend_gets_no_dials_but_keeps_leases_and_checks() {
    let (a, b) = (Server::start().await, Server::start().await);
    let pool = start_pool(checked_plan(&[a.address, b.address]));
    pool.first_checks().await;
    let mut held = Vec::new();
    for _ in 0..2 {
        held.push(pool.dial(client(), None).await.unwrap());
    }
    pool.drain(endpoint_set(a.address));
    assert_eq!(backend_state(&pool, a.address), BackendState::Draining);
    assert_eq!(backend_status(&pool, a.address).active, 1);
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(b.address, 4)]));
    assert_eq!((pool.snapshot().usable, pool.snapshot().total), (1, 2));

    let address = a.address;
    a.stop().await;
    let is_down_locally =
        || backend_status(&pool, address).own.is_some_and(|report| report.verdict == Verdict::Down);
    wait_until("health checks continue", is_down_locally).await;
    assert_eq!(backend_state(&pool, address), BackendState::Draining);
    pool.drain(HashSet::new());
    assert_eq!(backend_state(&pool, address), BackendState::Down);
}

#[tokio::test]
async fn panic_mode_ignores_drained_backends() {
    let (a, b) = (Server::start().await, Server::start().await);
    let threshold = Ratio::percent(50.0);
    let pool = start_pool(PoolPlan {
        panic_threshold: threshold,
        ..checked_plan(&[a.address, b.address])
    });
    pool.first_checks().await;
    pool.drain(endpoint_set(a.address));
    assert!(!pool.snapshot().panic, "half of the backends are drained, none is unhealthy");
    let address = b.address;
    b.stop().await;
    wait_until("the other is down", || backend_state(&pool, address) == BackendState::Down).await;
    // Panic mode tries the backend that is down, but not the drained one.
    assert!(pool.snapshot().panic);
    assert!(pool.dial(client(), None).await.is_err());
    assert_eq!(backend_status(&pool, a.address).connections, 0);

    pool.drain(HashSet::from([Endpoint::from(a.address), Endpoint::from(address)]));
    assert!(matches!(pool.dial(client(), None).await, Err(DialError::NoBackend)));
}

/// With one of two backends drained, 50% of the remaining one rounds down to no ejection.
#[tokio::test]
async fn drained_backend_does_not_count_toward_max_ejected() {
    let live = Server::start().await;
    let dead = dead_backend();
    let outlier =
        OutlierPlan { failures: 1, max_ejected: Ratio::percent(50.0), ..OutlierPlan::default() };
    let pool = start_pool(PoolPlan { outlier, ..plan(&[live.address, dead.1]) });
    pool.drain(endpoint_set(live.address));
    assert!(pool.dial(client(), None).await.is_err());
    assert_ne!(backend_state(&pool, dead.1), BackendState::Ejected);
}

/// The servers differ in their IP addresses, and share a control port and a data port.
#[tokio::test]
async fn keep_port_client_stays_with_the_backend_of_its_open_connection() {
    let start_pair = async || loop {
        let first = Server::start_at("127.0.0.2:0".parse().unwrap()).await;
        if let Ok(second) = TcpListener::bind(("127.0.0.3", first.address.port())).await {
            break (second.local_addr().unwrap(), first, second);
        }
    };
    let ((control, first, _second), (data, _first, _other)) =
        (start_pair().await, start_pair().await);
    let plan = PoolPlan {
        policy: Policy::ConsistentHash,
        hash_factor: Some(HashBalanceFactor::UNBOUNDED),
        ..plan(&[first.address, control])
    };
    let dial = async |pool: &Arc<Pool>, server: SocketAddr| {
        let listener = SocketAddr::from(([127, 0, 0, 1], server.port()));
        let (preamble, waiting) = (Preamble::default(), WaitContext::default());
        let dialed = pool.dial_keeping_port(listener, client(), None, preamble, waiting).await;
        dialed.unwrap().lease
    };
    let pool = start_pool(plan.clone());
    let old_session = dial(&pool, control).await;
    let drained = old_session.address();
    let drains = endpoint_set(drained.tcp().unwrap());

    let pool = Pool::start(plan, deps(), Some(&pool), 1);
    pool.drain(drains.clone());
    let transfer = dial(&pool, data).await;
    assert_eq!(transfer.address(), drained, "after a reload and a drain");
    pool.dismiss_clients(drains);
    assert_ne!(dial(&pool, data).await.address(), drained, "after `drain --cut`");
    pool.dismiss_clients(HashSet::new());

    drop(old_session);
    let new_session = dial(&pool, control).await;
    assert_ne!(new_session.address(), drained, "a data connection ties no client");
    pool.drain(HashSet::new());
    assert_eq!(dial(&pool, data).await.address(), new_session.address(), "after an undrain");
    drop(new_session);
    assert_eq!(dial(&pool, data).await.address(), drained, "the hash applies again");
}
