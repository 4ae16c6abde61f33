use std::collections::HashSet;
use std::time::Instant;

use tidegate_net::MaybeTlsStream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::upstream::connections::idle::{IdleConnections, IdleLimits};
use crate::upstream::connections::idle_quota::IdleQuota;

/// A worker's idle connections and their pool.
struct Worker {
    pool: Arc<Pool>,
    idle: IdleConnections,
}

impl Worker {
    fn new(pool: &Arc<Pool>) -> Worker {
        Worker { pool: Arc::clone(pool), idle: IdleConnections::default() }
    }

    async fn connect(&self) -> (Lease, MaybeTlsStream) {
        let lease = self.pool.try_lease(client(), None).expect("a free slot");
        let deadline = time::now() + Duration::from_secs(8);
        let connection =
            self.pool.connect(&lease, Preamble::default().into(), deadline).await.unwrap();
        (lease, connection.into())
    }

    /// Opens `count` concurrent connections, makes them idle and returns their local addresses.
    async fn open_idle(&mut self, count: usize) -> Vec<SocketAddr> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(self.connect().await);
        }
        let local_addrs = connections.iter().map(|(_, stream)| local_addr(stream)).collect();
        for (lease, stream) in connections {
            self.idle.put(lease, (stream, time::now()), time::now(), u8::MAX, None);
        }
        local_addrs
    }

    fn take(&mut self, now: Instant) -> Option<(Lease, MaybeTlsStream)> {
        let lease = self.pool.try_lease(client(), None)?;
        self.idle.take(&lease, now, true).map(|(stream, _)| (lease, stream))
    }
}

fn local_addr(stream: &MaybeTlsStream) -> SocketAddr {
    stream.socket().local_addr().unwrap()
}

/// Waits until `count` connections were accepted.
async fn wait_for_accepted(server: &Server, count: usize) {
    wait_until("all are accepted", || server.accepted.lock().len() == count).await;
}

#[tokio::test]
async fn idle_connections_are_reused_lifo_and_are_not_load() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    let local_addrs = worker.open_idle(3).await;
    assert_eq!((worker.idle.len(), backend_status(&pool, server.address).active), (3, 0));
    let mut connections = Vec::new();
    for _ in 0..3 {
        connections.push(worker.take(time::now()).unwrap());
    }
    let reused_addrs: Vec<_> = connections.iter().map(|(_, stream)| local_addr(stream)).collect();
    assert_eq!(reused_addrs, local_addrs.into_iter().rev().collect::<Vec<_>>());
    assert!(worker.take(time::now()).is_none());
    assert_eq!(backend_status(&pool, server.address).connections, 3);
}

#[tokio::test]
async fn closed_connection_or_one_with_unread_data_is_not_reused() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    let connections = [worker.connect().await, worker.connect().await, worker.connect().await];
    let local_addrs = connections.each_ref().map(|(_, stream)| local_addr(stream));
    wait_for_accepted(&server, 3).await;
    let take_server_side = |client_addr: SocketAddr| {
        let mut accepted = server.accepted.lock();
        let index =
            accepted.iter().position(|stream| stream.peer_addr().unwrap() == client_addr).unwrap();
        accepted.swap_remove(index)
    };
    let mut sends_data = take_server_side(local_addrs[2]);
    sends_data.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    drop(take_server_side(local_addrs[1]));
    for (_, stream) in &connections[1..] {
        stream.socket().readable().await.unwrap();
    }
    for (lease, stream) in connections {
        worker.idle.put(lease, (stream, time::now()), time::now(), u8::MAX, None);
    }
    assert_eq!(local_addr(&worker.take(time::now()).unwrap().1), local_addrs[0]);
    assert_eq!(worker.idle.len(), 0);
}

#[tokio::test]
async fn quota_limits_the_idle_connections_of_all_workers() {
    let (server, quota) = (Server::start().await, Arc::<IdleQuota>::default());
    let pool = start_pool(plan(&[server.address]));
    let mut workers = [Worker::new(&pool), Worker::new(&pool)];
    quota.set_max(1);
    for worker in &mut workers {
        let (lease, stream) = worker.connect().await;
        worker.idle.put(lease, (stream, time::now()), time::now(), u8::MAX, Some(&quota));
    }
    assert_eq!(workers.each_ref().map(|worker| worker.idle.len()), [1, 0]);
    drop(workers[0].take(time::now()));
    assert_eq!(quota.used(), 0);
}

#[tokio::test]
async fn idle_time_is_limited_by_backend_keep_alive() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    for (keep_alive_secs, idle_secs, reused) in
        [(0, 0, false), (2, 1, true), (2, 2, false), (90, 3, true), (90, 4, false)]
    {
        let ((lease, stream), now) = (worker.connect().await, time::now());
        worker.idle.put(lease, (stream, time::now()), now, keep_alive_secs, None);
        let taken = worker.take(now + Duration::from_secs(idle_secs));
        assert_eq!(taken.is_some(), reused, "{keep_alive_secs} {idle_secs}");
    }
}

#[tokio::test]
async fn descriptor_shortage_closes_only_the_longest_idle_connections() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    worker.open_idle(2).await;
    let cutoff = time::now();
    let newest = worker.open_idle(1).await;
    worker.idle.close_idle(cutoff);
    assert_eq!(worker.idle.len(), 1);
    assert_eq!([local_addr(&worker.take(time::now()).unwrap().1)], newest[..]);
}

#[tokio::test]
async fn idle_connections_are_limited_in_time_and_number() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let timeout = Duration::from_secs(4);
    let mut worker = Worker::new(&pool);
    worker.idle = IdleConnections::new(IdleLimits { per_backend: 2, total: 9, timeout });
    worker.open_idle(4).await;
    assert_eq!(worker.idle.len(), 2);
    let now = time::now();
    worker.idle.prune(now);
    assert_eq!(worker.idle.len(), 2);
    assert!(worker.take(now + timeout).is_none(), "too old, though not pruned yet");
    worker.open_idle(1).await;
    worker.idle.prune(time::now() + timeout);
    assert_eq!(worker.idle.len(), 0);

    worker.idle = IdleConnections::new(IdleLimits { per_backend: 9, total: 3, timeout });
    worker.open_idle(4).await;
    assert_eq!(worker.idle.len(), 3);
}

/// Idle connections are dropped when their backend is drained or ejected, or its pool is
/// replaced.
#[tokio::test]
async fn unused_backend_keeps_no_idle_connections() {
    let (first, second) = (Server::start().await, Server::start().await);
    let outlier = OutlierPlan { failures: 1, ..OutlierPlan::default() };
    let pool = start_pool(PoolPlan { outlier, ..plan(&[first.address, second.address]) });
    let mut worker = Worker::new(&pool);
    worker.open_idle(4).await;

    pool.drain(HashSet::from([Endpoint::from(first.address)]));
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 2, "drained");
    pool.drain(HashSet::new());
    worker.idle = IdleConnections::default();
    worker.open_idle(4).await;
    assert_eq!(worker.idle.len(), 4, "no longer drained");

    let lease = pool.try_lease(client(), None).unwrap();
    lease.report(Err(&"no answer"));
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 2, "ejected");
    let connection = (lease, worker.connect().await.1);
    worker.idle.put(connection.0, (connection.1, time::now()), time::now(), u8::MAX, None);
    assert_eq!(worker.idle.len(), 2, "ejected while it was used");

    let new_pool = Pool::start(pool.plan().clone(), deps(), Some(&pool), 1);
    pool.close();
    let lease = new_pool.try_lease(client(), None).unwrap();
    assert!(
        worker.idle.take(&lease, time::now(), true).is_none(),
        "the connection belongs to the old pool"
    );
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 0, "replaced");
}

#[tokio::test]
async fn connection_with_proxy_header_is_not_pooled() {
    let server = Server::start().await;
    let send_proxy = Some(HeaderVersion::V2);
    let pool = start_pool(PoolPlan { send_proxy, ..plan(&[server.address]) });
    let mut worker = Worker::new(&pool);
    worker.open_idle(1).await;
    assert_eq!(worker.idle.len(), 0);
}

/// Two workers share a backend with two processes. Idle connections of one worker must not leave
/// the other's requests waiting in the backend's backlog.
#[tokio::test]
async fn connection_limit_evicts_idle_connections_of_other_workers() {
    let server = Server::start().await;
    let connection_limit = NonZeroU32::new(2);
    let pool = start_pool(PoolPlan { connection_limit, ..plan(&[server.address]) });
    let (mut first, second) = (Worker::new(&pool), Worker::new(&pool));
    let local_addrs = first.open_idle(2).await;
    wait_for_accepted(&server, 2).await;

    let held = second.connect().await;
    wait_for_accepted(&server, 3).await;
    let mut evicted = server.accepted.lock().remove(0);
    assert_eq!(evicted.peer_addr().unwrap(), local_addrs[0], "the oldest");
    assert_eq!(evicted.read(&mut [0]).await.unwrap(), 0);
    first.idle.prune(time::now());
    assert_eq!(first.idle.len(), 1);
    assert_eq!(
        local_addr(&first.take(time::now()).unwrap().1),
        local_addrs[1],
        "the newer one is still open"
    );
    drop(held);
}

#[tokio::test]
async fn queued_request_reuses_connection_of_previous_request() {
    let server = Server::start().await;
    let pool = start_pool(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[server.address])
    });
    let mut worker = Worker::new(&pool);
    let (lease, stream) = worker.connect().await;
    let first = local_addr(&stream);
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move {
            let mut selection =
                pool.select(SelectionParams::for_client(client()), WaitContext::default()).unwrap();
            selection.next().await.unwrap()
        }
    });
    wait_until("the request is queued", || pool.snapshot().queued == 1).await;
    worker.idle.put(lease, (stream, time::now()), time::now(), u8::MAX, None);
    let lease = waiter.await.unwrap();
    let (stream, _) = worker.idle.take(&lease, time::now(), true).expect("the idle connection");
    assert_eq!(local_addr(&stream), first);
}

#[tokio::test]
async fn early_close_makes_requests_that_cannot_be_resent_replace_idle_connections() {
    let server = Server::start().await;
    let pool = start_pool(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    worker.open_idle(4).await;
    let lease = pool.try_lease(client(), None).unwrap();
    lease.report_early_close();
    let now = time::now();
    assert!(worker.idle.take(&lease, now, false).is_some(), "this request can be resent");
    assert!(worker.take(now).is_none());
    assert_eq!(worker.idle.len(), 2);
    assert!(worker.take(now).is_some(), "replacements are rate-limited");
    assert!(worker.take(now + Duration::from_millis(20)).is_none());
}
