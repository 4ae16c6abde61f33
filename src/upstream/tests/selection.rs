use std::time::Instant;

use super::*;
use crate::net::MaybeTlsStream;

fn soon() -> Instant {
    time::now() + Duration::from_secs(8)
}

#[tokio::test]
async fn a_free_place_is_leased_at_once_and_spread_as_dials_are() {
    let pool = start(plan(&[dead().1, dead().1]));
    let leases: Vec<_> = (0..10).map(|_| pool.try_lease(client(), None).unwrap()).collect();
    assert!(pool.snapshot().backends.iter().all(|backend| backend.active == 5));
    drop(leases);
    assert!(pool.snapshot().backends.iter().all(|backend| backend.active == 0));
}

#[tokio::test]
async fn no_place_is_leased_at_once_when_all_are_full_or_others_wait() {
    let address = dead().1;
    let pool = start(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[address])
    });
    let held = pool.try_lease(client(), None).unwrap();
    assert!(pool.try_lease(client(), None).is_none());
    let waiting = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move {
            let mut selection = pool.select(Choice::of(client()), Waiting::default()).unwrap();
            selection.next().await.unwrap()
        }
    });
    until("it waits", || pool.snapshot().queued == 1).await;
    drop(held);
    assert!(pool.try_lease(client(), None).is_none(), "the place belongs to the one that waits");
    drop(waiting.await.unwrap());
    assert!(pool.try_lease(client(), None).is_some());
}

#[tokio::test]
async fn who_holds_a_place_elsewhere_is_refused_at_once_where_others_wait() {
    let address = dead().1;
    let pool = start(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 9, timeout: Duration::from_secs(3600) },
        ..plan(&[address])
    });
    let _held = pool.try_lease(client(), None).unwrap();
    let tried = [dead().1];
    for others_wait in [false, true] {
        let waiting = others_wait.then(|| {
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let mut selection = pool.select(Choice::of(client()), Waiting::default()).unwrap();
                selection.next().await.map(drop)
            })
        });
        until("the other waits", || pool.snapshot().queued == u32::from(others_wait)).await;
        let choice = Choice { tried: &tried, waits: false, ..Choice::of(client()) };
        let refused = pool.select(choice, Waiting::default()).unwrap().next().await.unwrap_err();
        assert!(matches!(refused, WaitingDialError::Failed(DialError::Full)), "{refused:?}");
        // It also does not wait for backends that it may not use.
        let choice = Choice { tried: &[address], ..Choice::of(client()) };
        let none = pool.select(choice, Waiting::default()).unwrap().next().await.unwrap_err();
        assert!(matches!(none, WaitingDialError::Failed(DialError::NoBackend)), "{none:?}");
        waiting.inspect(|task| task.abort());
    }
}

#[tokio::test]
async fn a_selection_gives_each_backend_once_and_then_none() {
    let addresses = [dead().1, dead().1, dead().1];
    let pool = start(plan(&addresses));
    let mut selection = pool.select(Choice::of(client()), Waiting::default()).unwrap();
    let mut given = Vec::new();
    for _ in 0..3 {
        let lease = selection.next().await.unwrap();
        given.push(lease.address().0);
        selection.failed(lease);
    }
    given.sort_unstable();
    let mut expected = addresses;
    expected.sort_unstable();
    assert_eq!((given.as_slice(), selection.failures()), (&expected[..], 3));
    let none = selection.next().await.unwrap_err();
    assert!(matches!(none, WaitingDialError::Failed(DialError::NoBackend)), "{none:?}");
    assert!(selection.try_next().is_none());
}

#[tokio::test]
async fn a_selection_can_begin_with_what_was_leased_at_once() {
    let pool = start(plan(&[dead().1, dead().1]));
    for _ in 0..4 {
        let lease = pool.try_lease(client(), None).unwrap();
        let first = lease.address();
        let mut selection = pool.select(Choice::of(client()), Waiting::default()).unwrap();
        selection.failed(lease);
        assert_ne!(selection.next().await.unwrap().address(), first);
    }
}

#[tokio::test]
async fn a_choice_that_finds_no_connection_at_once_goes_on_with_its_turn() {
    let addresses = [dead().1, dead().1];
    let all = |_: &Endpoint, _| true;
    for only in [None, Some(&all as BackendFilter<'_>)] {
        let pool = start(plan(&addresses));
        let mut given = Vec::new();
        for _ in 0..4 {
            let choice = Choice { only, ..Choice::of(client()) };
            let found = |lease: &Lease, _| {
                given.push(lease.address());
                Found::Nothing
            };
            let begun = pool.reach_at_once(choice, time::now(), found).unwrap_err();
            assert!(begun.is_some());
            let choice = Choice { begun, ..choice };
            let lease = pool.select(choice, Waiting::default()).unwrap().next().await.unwrap();
            assert_eq!(Some(&lease.address()), given.last(), "the same one");
        }
        assert_ne!(given[0], given[1], "and then the other");
        assert_eq!(given[..2], given[2..]);
    }
}

#[tokio::test]
async fn a_filter_holds_for_a_lease_and_for_the_next_ones() {
    let (one, other) = (dead().1, dead().1);
    let pool = start(plan(&[one, other]));
    let only = |_: &Endpoint, address| address == other;
    for _ in 0..4 {
        assert_eq!(pool.try_lease(client(), Some(&only)).unwrap().address().0, other);
    }
    let mut selection = pool
        .select(Choice { only: Some(&only), ..Choice::of(client()) }, Waiting::default())
        .unwrap();
    let lease = selection.next().await.unwrap();
    selection.failed(lease);
    assert!(selection.next().await.is_err());

    let nothing = |_: &Endpoint, _| false;
    assert!(pool.try_lease(client(), Some(&nothing)).is_none());
    let refused = pool
        .select(Choice { only: Some(&nothing), ..Choice::of(client()) }, Waiting::default())
        .err();
    assert!(matches!(refused, Some(DialError::NotAllowed)), "{refused:?}");
}

#[tokio::test]
async fn a_lease_is_connected_on_its_own() {
    let (live, dead) = (Server::start().await, dead());
    let pool = start(plan(&[live.address, dead.1]));
    let mut seen = [false; 2];
    for _ in 0..2 {
        let lease = pool.try_lease(client(), None).unwrap();
        match pool.connect(&lease, Preamble::default(), soon()).await {
            Ok(connection) => {
                let stream = MaybeTlsStream::from(connection);
                assert_eq!(stream.socket().peer_addr().unwrap(), live.address);
                seen[0] = true;
            }
            Err(error) => {
                assert!(matches!(error, DialError::Connect { attempts: 1, .. }), "{error}");
                assert_eq!(of(&pool, dead.1).connect_failures, 1);
                seen[1] = true;
            }
        }
    }
    assert_eq!(seen, [true, true]);

    let lease = pool.try_lease(client(), None).unwrap();
    let late = pool.connect(&lease, Preamble::default(), time::now()).await.unwrap_err();
    assert!(matches!(late, DialError::Deadline), "{late}");
}
