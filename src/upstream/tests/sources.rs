//! Updates from several backend sources to one pool.

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// A pool whose lookups stay pending, so that the test can act as the DNS source. The socket is the
/// name server, which never responds.
fn start_without_dns(plan: PoolPlan) -> (Arc<Pool>, std::net::UdpSocket) {
    let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let resolver = Resolver::with_nameserver(server.local_addr().unwrap());
    (Pool::start(plan, PoolDeps { resolver, ..deps() }, None, 1), server)
}

fn name() -> Endpoint {
    "app.test:80".parse().unwrap()
}

fn dns() -> Source {
    Source::Dns(name())
}

fn weighted(address: impl Into<Endpoint>, weight: u32) -> BackendPlan {
    BackendPlan { weight, ..backend(address) }
}

fn addresses(pool: &Pool) -> Vec<SocketAddr> {
    let backends = pool.snapshot().backends.into_iter();
    backends.filter_map(|backend| Some(backend.address?.0)).collect()
}

fn lease(pool: &Pool, address: SocketAddr) -> Lease {
    pool.try_lease(client(), Some(&|_, candidate| candidate == address)).unwrap()
}

/// Ejects a backend after one failure.
fn ejecting(backends: Vec<BackendPlan>) -> PoolPlan {
    let outlier = OutlierPlan { failures: 1, eject_for: HOUR, max_ejected: Ratio::percent(100.0) };
    PoolPlan { backends, outlier, ..plan(&[]) }
}

fn eject(pool: &Pool, address: SocketAddr) {
    lease(pool, address).report(Err(&"status 502"));
    assert_eq!(state(pool, address), BackendState::Ejected);
}

#[tokio::test]
async fn an_update_replaces_only_the_backends_of_its_source() {
    let sockets = [dead(), dead(), dead(), dead()];
    let [configured, resolved, moved, added] = sockets.each_ref().map(|socket| socket.1);
    let backends = vec![backend(configured), backend(name())];
    let (pool, _server) = start_without_dns(PoolPlan { backends, ..plan(&[]) });
    pool.update(Source::Admin, vec![backend(added)]);
    pool.update(dns(), vec![backend(resolved)]);
    assert_eq!(addresses(&pool), [configured, resolved, added]);
    pool.update(dns(), vec![backend(moved)]);
    assert_eq!(addresses(&pool), [configured, moved, added]);
    pool.update(Source::Admin, Vec::new());
    assert_eq!(addresses(&pool), [configured, moved]);
    assert!(pool.try_lease(client(), Some(&|_, address| address == added)).is_none());
}

#[tokio::test]
async fn an_update_keeps_the_health_and_connections_of_other_sources() {
    let sockets = [dead(), dead(), dead(), dead(), dead()];
    let [configured, resolved, added, second, third] = sockets.each_ref().map(|socket| socket.1);
    let (pool, _server) = start_without_dns(ejecting(vec![backend(configured), backend(name())]));
    pool.update(dns(), vec![backend(resolved)]);
    pool.update(Source::Admin, vec![backend(added)]);
    let held = lease(&pool, configured);
    eject(&pool, resolved);
    eject(&pool, added);

    pool.update(Source::Admin, vec![backend(added), backend(second)]);
    pool.update(dns(), vec![backend(resolved), backend(third)]);
    assert_eq!([resolved, added].map(|at| state(&pool, at)), [BackendState::Ejected; 2]);
    assert_eq!([second, third].map(|at| state(&pool, at)), [BackendState::Up; 2]);
    assert_eq!(of(&pool, configured).active, 1);
    let same = Arc::ptr_eq(held.backend(), lease(&pool, configured).backend());
    assert!(same, "idle connections are keyed by this pointer");
}

#[tokio::test]
async fn an_added_backend_is_checked_and_other_verdicts_are_kept() {
    let (down, added) = (dead(), Server::start().await);
    let mut plan = checked(&[down.1]);
    plan.check.interval = HOUR;
    let pool = start(plan);
    pool.first_checks().await;
    let before = of(&pool, down.1).own;
    pool.update(Source::Admin, vec![backend(added.address)]);
    assert_eq!(state(&pool, added.address), BackendState::Unchecked);
    until("the added backend is up", || state(&pool, added.address) == BackendState::Up).await;
    assert_eq!((state(&pool, down.1), of(&pool, down.1).own), (BackendState::Down, before));
}

#[tokio::test]
async fn a_shared_address_stays_with_its_source_and_then_moves_with_its_health() {
    let shared = dead();
    let (pool, _server) = start_without_dns(ejecting(vec![weighted(name(), 2)]));
    let settings = || (of(&pool, shared.1).name, of(&pool, shared.1).weight);
    pool.update(Source::Admin, vec![weighted(shared.1, 5)]);
    eject(&pool, shared.1);
    pool.update(dns(), vec![backend(shared.1)]);
    assert_eq!(addresses(&pool), [shared.1]);
    assert_eq!(settings(), (shared.1.into(), 5));
    pool.update(Source::Admin, Vec::new());
    assert_eq!(settings(), (name(), 2));
    assert_eq!(state(&pool, shared.1), BackendState::Ejected);
}

#[tokio::test]
async fn a_configured_backend_takes_precedence_over_an_added_one() {
    let socket = dead();
    let pool = start(plan(&[socket.1]));
    pool.update(Source::Admin, vec![weighted(socket.1, 5)]);
    assert_eq!((pool.snapshot().total, of(&pool, socket.1).weight), (1, 1));
}

#[tokio::test]
async fn a_new_weight_keeps_the_health_and_the_connection_count() {
    let socket = dead();
    let pool = start(ejecting(Vec::new()));
    pool.update(Source::Admin, vec![backend(socket.1)]);
    let _held = lease(&pool, socket.1);
    eject(&pool, socket.1);
    pool.update(Source::Admin, vec![weighted(socket.1, 3)]);
    let status = of(&pool, socket.1);
    assert_eq!((status.weight, status.active, status.state), (3, 1, BackendState::Ejected));
}

#[tokio::test]
async fn a_name_from_any_source_is_resolved_until_it_is_removed() {
    let socket = dead();
    let (pool, _server) = start_without_dns(plan(&[]));
    let lookups = || pool.shared().state.lock().dns_tasks.len();
    pool.update(Source::Admin, vec![backend(name())]);
    assert_eq!((lookups(), pool.members()[0].0.clone()), (1, name()));
    pool.update(dns(), vec![backend(socket.1)]);
    assert_eq!(pool.members(), [(name(), socket.1)]);
    pool.update(Source::Admin, Vec::new());
    assert_eq!((lookups(), pool.members()), (0, Vec::new()));
    pool.update(Source::Admin, vec![backend(name())]);
    assert!(addresses(&pool).is_empty(), "the old lookup result was dropped");
}

#[tokio::test]
async fn a_reload_keeps_added_backends_and_their_health() {
    let (old_backend, new_backend, added) = (dead(), dead(), dead());
    let old = start(ejecting(vec![backend(old_backend.1)]));
    old.update(Source::Admin, vec![backend(added.1)]);
    eject(&old, added.1);
    let new = Pool::start(ejecting(vec![backend(new_backend.1)]), deps(), Some(&old), 1);
    old.close();
    assert_eq!(addresses(&new), [new_backend.1, added.1]);
    assert_eq!(state(&new, added.1), BackendState::Ejected);
    old.update(Source::Admin, vec![backend(added.1)]);
    assert_eq!(old.snapshot().total, 0, "a closed pool ignores updates");
}

#[tokio::test]
async fn an_added_backend_starts_slowly() {
    let (configured, added) = (Server::start().await, Server::start().await);
    let pool = start(PoolPlan { slow_start: HOUR, ..plan(&[configured.address]) });
    pool.update(Source::Admin, Vec::new());
    pool.update(Source::Admin, vec![backend(added.address)]);
    let expected = HashMap::from([(configured.address, 20), (added.address, 2)]);
    assert_eq!(spread(&pool, 22).await, expected);
}

#[tokio::test]
async fn an_added_backend_serves_the_queue() {
    let (full, added) = (Server::start().await, Server::start().await);
    let pool = start(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[full.address])
    });
    let _held = lease(&pool, full.address);
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { pool.dial(client(), None).await.unwrap().lease.address().0 }
    });
    until("the dial is queued", || pool.snapshot().queued == 1).await;
    pool.update(Source::Admin, vec![backend(added.address)]);
    assert_eq!(waiter.await.unwrap(), added.address);
}
