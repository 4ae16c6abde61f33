use std::collections::HashSet;
use std::time::Instant;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::net::MaybeTlsStream;
use crate::upstream::idle::{IdleConnections, IdleLimits};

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
        let lease = self.pool.try_lease(client(), None).expect("a free place");
        let soon = time::now() + Duration::from_secs(8);
        let connection = self.pool.connect(&lease, Preamble::default(), soon).await.unwrap();
        (lease, connection.into())
    }

    /// Opens `count` concurrent connections and then makes them idle.
    async fn rest(&mut self, count: usize) -> Vec<SocketAddr> {
        let mut used = Vec::new();
        for _ in 0..count {
            used.push(self.connect().await);
        }
        let ports = used.iter().map(|(_, stream)| port(stream)).collect();
        for (lease, stream) in used {
            self.idle.put(lease, stream, time::now(), u8::MAX);
        }
        ports
    }

    fn take(&mut self, now: Instant) -> Option<(Lease, MaybeTlsStream)> {
        let lease = self.pool.try_lease(client(), None)?;
        self.idle.take(&lease, now, true).map(|stream| (lease, stream))
    }
}

fn port(stream: &MaybeTlsStream) -> SocketAddr {
    stream.socket().local_addr().unwrap()
}

/// Waits until `count` connections were accepted.
async fn accepted(server: &Server, count: usize) {
    until("all are accepted", || server.accepted.lock().len() == count).await;
}

#[tokio::test]
async fn the_connection_that_rested_least_is_used_first_and_none_is_load() {
    let server = Server::start().await;
    let pool = start(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    let ports = worker.rest(3).await;
    assert_eq!((worker.idle.len(), of(&pool, server.address).active), (3, 0));
    let mut used = Vec::new();
    for _ in 0..3 {
        used.push(worker.take(time::now()).unwrap());
    }
    let again: Vec<_> = used.iter().map(|(_, stream)| port(stream)).collect();
    assert_eq!(again, ports.into_iter().rev().collect::<Vec<_>>());
    assert!(worker.take(time::now()).is_none());
    assert_eq!(of(&pool, server.address).connections, 3);
}

#[tokio::test]
async fn a_connection_that_was_ended_or_talks_out_of_turn_is_not_used() {
    let server = Server::start().await;
    let pool = start(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    let used = [worker.connect().await, worker.connect().await, worker.connect().await];
    let ports = used.each_ref().map(|(_, stream)| port(stream));
    accepted(&server, 3).await;
    let find = |port: SocketAddr| {
        let mut accepted = server.accepted.lock();
        let index = accepted.iter().position(|one| one.peer_addr().unwrap() == port).unwrap();
        accepted.swap_remove(index)
    };
    let mut talks = find(ports[2]);
    talks.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    drop(find(ports[1]));
    for (_, stream) in &used[1..] {
        stream.socket().readable().await.unwrap();
    }
    for (lease, stream) in used {
        worker.idle.put(lease, stream, time::now(), u8::MAX);
    }
    assert_eq!(port(&worker.take(time::now()).unwrap().1), ports[0]);
    assert_eq!(worker.idle.len(), 0);
}

#[tokio::test]
async fn a_connection_rests_no_longer_than_its_backend_leaves_it_open() {
    let server = Server::start().await;
    let pool = start(plan(&[server.address]));
    let mut worker = Worker::new(&pool);
    for (rest, after, used) in
        [(0, 0, false), (2, 1, true), (2, 2, false), (90, 3, true), (90, 4, false)]
    {
        let ((lease, stream), now) = (worker.connect().await, time::now());
        worker.idle.put(lease, stream, now, rest);
        let taken = worker.take(now + Duration::from_secs(after));
        assert_eq!(taken.is_some(), used, "{rest} {after}");
    }
}

#[tokio::test]
async fn connections_rest_for_a_bounded_time_and_in_bounded_number() {
    let server = Server::start().await;
    let pool = start(plan(&[server.address]));
    let timeout = Duration::from_secs(4);
    let mut worker = Worker::new(&pool);
    worker.idle = IdleConnections::new(IdleLimits { per_backend: 2, total: 9, timeout });
    worker.rest(4).await;
    assert_eq!(worker.idle.len(), 2);
    let now = time::now();
    worker.idle.prune(now);
    assert_eq!(worker.idle.len(), 2);
    assert!(worker.take(now + timeout).is_none(), "too old, though not pruned yet");
    worker.rest(1).await;
    worker.idle.prune(time::now() + timeout);
    assert_eq!(worker.idle.len(), 0);

    worker.idle = IdleConnections::new(IdleLimits { per_backend: 9, total: 3, timeout });
    worker.rest(4).await;
    assert_eq!(worker.idle.len(), 3);
}

#[tokio::test]
async fn a_backend_that_is_not_used_any_more_keeps_no_idle_connections() {
    let (one, other) = (Server::start().await, Server::start().await);
    let outlier = OutlierPlan { failures: 1, ..OutlierPlan::default() };
    let pool = start(PoolPlan { outlier, ..plan(&[one.address, other.address]) });
    let mut worker = Worker::new(&pool);
    worker.rest(4).await;

    pool.drain(HashSet::from([Endpoint::from(one.address)]));
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 2, "drained");
    pool.drain(HashSet::new());
    worker.idle = IdleConnections::default();
    worker.rest(4).await;
    assert_eq!(worker.idle.len(), 4, "back again");

    let lease = pool.try_lease(client(), None).unwrap();
    lease.report(Err(&"no answer"));
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 2, "ejected");
    let used = (lease, worker.connect().await.1);
    worker.idle.put(used.0, used.1, time::now(), u8::MAX);
    assert_eq!(worker.idle.len(), 2, "ejected while it was used");

    let next = Pool::start(pool.plan().clone(), deps(), Some(&pool), 1);
    pool.close();
    let lease = next.try_lease(client(), None).unwrap();
    assert!(worker.idle.take(&lease, time::now(), true).is_none(), "made for another pool");
    worker.idle.prune(time::now());
    assert_eq!(worker.idle.len(), 0, "replaced");
}

#[tokio::test]
async fn a_connection_that_names_its_client_is_nobody_elses() {
    let server = Server::start().await;
    let send_proxy = Some(HeaderVersion::V2);
    let pool = start(PoolPlan { send_proxy, ..plan(&[server.address]) });
    let mut worker = Worker::new(&pool);
    worker.rest(1).await;
    assert_eq!(worker.idle.len(), 0);
}

/// Two workers share a backend with two processes. Idle connections of one worker must not leave
/// the other's requests waiting in the backend's backlog.
#[tokio::test]
async fn idle_connections_of_any_thread_make_room_under_a_cap() {
    let server = Server::start().await;
    let connection_limit = NonZeroU32::new(2);
    let pool = start(PoolPlan { connection_limit, ..plan(&[server.address]) });
    let (mut one, other) = (Worker::new(&pool), Worker::new(&pool));
    let ports = one.rest(2).await;
    accepted(&server, 2).await;

    let held = other.connect().await;
    accepted(&server, 3).await;
    let mut ended = server.accepted.lock().remove(0);
    assert_eq!(ended.peer_addr().unwrap(), ports[0], "the oldest");
    assert_eq!(ended.read(&mut [0]).await.unwrap(), 0);
    one.idle.prune(time::now());
    assert_eq!(one.idle.len(), 1);
    assert_eq!(port(&one.take(time::now()).unwrap().1), ports[1], "the other one is still good");
    drop(held);
}

#[tokio::test]
async fn a_full_backend_still_reuses_the_connection_of_the_request_before() {
    let server = Server::start().await;
    let pool = start(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[server.address])
    });
    let mut worker = Worker::new(&pool);
    let (lease, stream) = worker.connect().await;
    let first = port(&stream);
    let waiting = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move {
            let mut selection = pool.select(Choice::of(client()), Waiting::default()).unwrap();
            selection.next().await.unwrap()
        }
    });
    until("it waits", || pool.snapshot().queued == 1).await;
    worker.idle.put(lease, stream, time::now(), u8::MAX);
    let lease = waiting.await.unwrap();
    let stream = worker.idle.take(&lease, time::now(), true).expect("the idle connection");
    assert_eq!(port(&stream), first);
}
