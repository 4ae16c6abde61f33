use std::time::Instant;

use tidegate_net::MaybeTlsStream;

use super::*;

fn connect_deadline() -> Instant {
    time::now() + Duration::from_secs(8)
}

#[tokio::test]
async fn try_lease_distributes_slots_evenly() {
    let pool = start_pool(plan(&[dead_backend().1, dead_backend().1]));
    let leases: Vec<_> = (0..10).map(|_| pool.try_lease(client(), None).unwrap()).collect();
    assert!(pool.snapshot().backends.iter().all(|backend| backend.active == 5));
    drop(leases);
    assert!(pool.snapshot().backends.iter().all(|backend| backend.active == 0));
}

#[tokio::test]
async fn try_lease_fails_when_full_or_others_are_queued() {
    let address = dead_backend().1;
    let pool = start_pool(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[address])
    });
    let held = pool.try_lease(client(), None).unwrap();
    assert!(pool.try_lease(client(), None).is_none());
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move {
            let mut selection =
                pool.select(SelectionParams::for_client(client()), WaitContext::default()).unwrap();
            selection.next().await.unwrap()
        }
    });
    wait_until("the request is queued", || pool.snapshot().queued == 1).await;
    drop(held);
    assert!(pool.try_lease(client(), None).is_none(), "the slot belongs to the waiter");
    drop(waiter.await.unwrap());
    assert!(pool.try_lease(client(), None).is_some());
}

#[tokio::test]
async fn selection_that_cannot_queue_fails_immediately() {
    let address = dead_backend().1;
    let pool = start_pool(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 9, timeout: Duration::from_secs(3600) },
        ..plan(&[address])
    });
    let _held = pool.try_lease(client(), None).unwrap();
    let tried = [BackendSocket::Tcp(dead_backend().1)];
    for has_waiters in [false, true] {
        let waiter = has_waiters.then(|| {
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let mut selection = pool
                    .select(SelectionParams::for_client(client()), WaitContext::default())
                    .unwrap();
                selection.next().await.map(drop)
            })
        });
        wait_until("the other waits", || pool.snapshot().queued == u32::from(has_waiters)).await;
        let params = SelectionParams {
            tried: &tried,
            may_queue: false,
            ..SelectionParams::for_client(client())
        };
        let error = pool.select(params, WaitContext::default()).unwrap().next().await.unwrap_err();
        assert!(matches!(error, WaitingDialError::Failed(DialError::Full)), "{error:?}");
        // It also does not wait for backends that it may not use.
        let params = SelectionParams {
            tried: &[BackendSocket::Tcp(address)],
            ..SelectionParams::for_client(client())
        };
        let error = pool.select(params, WaitContext::default()).unwrap().next().await.unwrap_err();
        assert!(matches!(error, WaitingDialError::Failed(DialError::NoBackend)), "{error:?}");
        waiter.inspect(|task| task.abort());
    }
}

#[tokio::test]
async fn selection_yields_each_backend_once() {
    let addresses = [dead_backend().1, dead_backend().1, dead_backend().1];
    let pool = start_pool(plan(&addresses));
    let mut selection =
        pool.select(SelectionParams::for_client(client()), WaitContext::default()).unwrap();
    let mut selected = Vec::new();
    for _ in 0..3 {
        let lease = selection.next().await.unwrap();
        selected.push(lease.address().tcp().unwrap());
        selection.mark_failed(lease);
    }
    selected.sort_unstable();
    let mut expected = addresses;
    expected.sort_unstable();
    assert_eq!((selected.as_slice(), selection.failure_count()), (&expected[..], 3));
    let error = selection.next().await.unwrap_err();
    assert!(matches!(error, WaitingDialError::Failed(DialError::NoBackend)), "{error:?}");
    assert!(selection.try_next().is_none());
}

#[tokio::test]
async fn selection_excludes_failed_lease_from_try_lease() {
    let pool = start_pool(plan(&[dead_backend().1, dead_backend().1]));
    for _ in 0..4 {
        let lease = pool.try_lease(client(), None).unwrap();
        let first = lease.address();
        let mut selection =
            pool.select(SelectionParams::for_client(client()), WaitContext::default()).unwrap();
        selection.mark_failed(lease);
        assert_ne!(selection.next().await.unwrap().address(), first);
    }
}

/// The fast path selects a backend but finds no idle connection. Resuming with the returned
/// seed must select the same backend, so that round robin advances only once per request.
#[tokio::test]
async fn resumed_selection_keeps_its_round_robin_position() {
    let addresses = [dead_backend().1, dead_backend().1];
    let allow_all = |_: &Endpoint, _: &BackendSocket| true;
    for filter in [None, Some(&allow_all as BackendFilter<'_>)] {
        let pool = start_pool(plan(&addresses));
        let mut selected = Vec::new();
        for _ in 0..4 {
            let params = SelectionParams { filter, ..SelectionParams::for_client(client()) };
            let find = |lease: &Lease, _| {
                selected.push(lease.address());
                ConnectionLookup::NeedsNew
            };
            let resume_seed = pool.try_acquire_connection(params, time::now(), find).unwrap_err();
            assert!(resume_seed.is_some());
            let params = SelectionParams { resume_seed, ..params };
            let lease = pool.select(params, WaitContext::default()).unwrap().next().await.unwrap();
            assert_eq!(Some(&lease.address()), selected.last(), "the same backend");
        }
        assert_ne!(selected[0], selected[1], "the next selection gets the other backend");
        assert_eq!(selected[..2], selected[2..]);
    }
}

#[tokio::test]
async fn filter_applies_to_first_attempt_and_retries() {
    let (denied, allowed) = (dead_backend().1, dead_backend().1);
    let pool = start_pool(plan(&[denied, allowed]));
    let filter = |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap() == allowed;
    for _ in 0..4 {
        assert_eq!(
            pool.try_lease(client(), Some(&filter)).unwrap().address().tcp().unwrap(),
            allowed
        );
    }
    let mut selection = pool
        .select(
            SelectionParams { filter: Some(&filter), ..SelectionParams::for_client(client()) },
            WaitContext::default(),
        )
        .unwrap();
    let lease = selection.next().await.unwrap();
    selection.mark_failed(lease);
    assert!(selection.next().await.is_err());

    let deny_all = |_: &Endpoint, _: &BackendSocket| false;
    assert!(pool.try_lease(client(), Some(&deny_all)).is_none());
    let error = pool
        .select(
            SelectionParams { filter: Some(&deny_all), ..SelectionParams::for_client(client()) },
            WaitContext::default(),
        )
        .err();
    assert!(matches!(error, Some(DialError::NotAllowed)), "{error:?}");
}

#[tokio::test]
async fn connect_makes_one_attempt_to_leased_backend() {
    let (live, dead) = (Server::start().await, dead_backend());
    let pool = start_pool(plan(&[live.address, dead.1]));
    let mut seen = [false; 2];
    for _ in 0..2 {
        let lease = pool.try_lease(client(), None).unwrap();
        match pool.connect(&lease, Preamble::default().into(), connect_deadline()).await {
            Ok(connection) => {
                let stream = MaybeTlsStream::from(connection);
                assert_eq!(stream.socket().peer_addr().unwrap(), live.address);
                seen[0] = true;
            }
            Err(error) => {
                assert!(matches!(error, DialError::Connect { attempts: 1, .. }), "{error}");
                assert_eq!(backend_status(&pool, dead.1).connect_failures, 1);
                seen[1] = true;
            }
        }
    }
    assert_eq!(seen, [true, true]);

    let lease = pool.try_lease(client(), None).unwrap();
    let error = pool.connect(&lease, Preamble::default().into(), time::now()).await.unwrap_err();
    assert!(matches!(error, DialError::Deadline), "{error}");
}
