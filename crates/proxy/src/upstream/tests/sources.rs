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

fn host_name() -> Endpoint {
    "app.test:80".parse().unwrap()
}

fn dns_source() -> Source {
    Source::Lookup(host_name())
}

fn weighted_backend(address: impl Into<Endpoint>, weight: u32) -> BackendPlan {
    BackendPlan { weight, ..backend(address) }
}

fn addresses(pool: &Pool) -> Vec<SocketAddr> {
    let backends = pool.snapshot().backends.into_iter();
    backends.filter_map(|backend| backend.address?.tcp()).collect()
}

fn lease_at(pool: &Pool, address: SocketAddr) -> Lease {
    pool.try_lease(client(), Some(&|_, candidate| candidate.tcp().unwrap() == address)).unwrap()
}

/// A plan that ejects a backend after one failure.
fn ejecting_plan(backends: Vec<BackendPlan>) -> PoolPlan {
    let outlier = OutlierPlan { failures: 1, eject_for: HOUR, max_ejected: Ratio::percent(100.0) };
    PoolPlan { backends, outlier, ..plan(&[]) }
}

fn eject(pool: &Pool, address: SocketAddr) {
    lease_at(pool, address).report(Err(&"status 502"));
    assert_eq!(backend_state(pool, address), BackendState::Ejected);
}

#[tokio::test]
async fn update_replaces_only_backends_of_its_source() {
    let sockets = [dead_backend(), dead_backend(), dead_backend(), dead_backend()];
    let [configured, resolved, moved, added] = sockets.each_ref().map(|socket| socket.1);
    let backends = vec![backend(configured), backend(host_name())];
    let (pool, _server) = start_without_dns(PoolPlan { backends, ..plan(&[]) });
    pool.update(Source::Admin, vec![backend(added)]);
    pool.update(dns_source(), vec![backend(resolved)]);
    assert_eq!(addresses(&pool), [configured, resolved, added]);
    pool.update(dns_source(), vec![backend(moved)]);
    assert_eq!(addresses(&pool), [configured, moved, added]);
    pool.update(Source::Admin, Vec::new());
    assert_eq!(addresses(&pool), [configured, moved]);
    assert!(
        pool.try_lease(client(), Some(&|_, address| address.tcp().unwrap() == added)).is_none()
    );
}

#[tokio::test]
async fn update_keeps_health_and_connections_of_other_sources() {
    let sockets = [dead_backend(), dead_backend(), dead_backend(), dead_backend(), dead_backend()];
    let [configured, resolved, added, second, third] = sockets.each_ref().map(|socket| socket.1);
    let (pool, _server) =
        start_without_dns(ejecting_plan(vec![backend(configured), backend(host_name())]));
    pool.update(dns_source(), vec![backend(resolved)]);
    pool.update(Source::Admin, vec![backend(added)]);
    let held = lease_at(&pool, configured);
    eject(&pool, resolved);
    eject(&pool, added);

    pool.update(Source::Admin, vec![backend(added), backend(second)]);
    pool.update(dns_source(), vec![backend(resolved), backend(third)]);
    assert_eq!(
        [resolved, added].map(|address| backend_state(&pool, address)),
        [BackendState::Ejected; 2]
    );
    assert_eq!([second, third].map(|address| backend_state(&pool, address)), [BackendState::Up; 2]);
    assert_eq!(backend_status(&pool, configured).active, 1);
    let same = Arc::ptr_eq(held.backend(), lease_at(&pool, configured).backend());
    assert!(same, "idle connections are keyed by this pointer");
}

#[tokio::test]
async fn added_backend_is_checked_and_other_verdicts_are_kept() {
    let (down, added) = (dead_backend(), Server::start().await);
    let mut plan = checked_plan(&[down.1]);
    plan.check.interval = HOUR;
    let pool = start_pool(plan);
    pool.first_checks().await;
    let before = backend_status(&pool, down.1).own;
    pool.update(Source::Admin, vec![backend(added.address)]);
    assert_eq!(backend_state(&pool, added.address), BackendState::Unchecked);
    wait_until("the added backend is up", || {
        backend_state(&pool, added.address) == BackendState::Up
    })
    .await;
    assert_eq!(
        (backend_state(&pool, down.1), backend_status(&pool, down.1).own),
        (BackendState::Down, before)
    );
}

/// The admin API (weight 5) and DNS (weight 2) both supply one address. It keeps the admin
/// settings until that entry is removed, and then stays ejected under the DNS name.
#[tokio::test]
async fn shared_address_keeps_its_source_then_moves_with_its_health() {
    let shared = dead_backend();
    let (pool, _server) = start_without_dns(ejecting_plan(vec![weighted_backend(host_name(), 2)]));
    let settings =
        || (backend_status(&pool, shared.1).name, backend_status(&pool, shared.1).weight);
    pool.update(Source::Admin, vec![weighted_backend(shared.1, 5)]);
    eject(&pool, shared.1);
    pool.update(dns_source(), vec![backend(shared.1)]);
    assert_eq!(addresses(&pool), [shared.1]);
    assert_eq!(settings(), (shared.1.into(), 5));
    pool.update(Source::Admin, Vec::new());
    assert_eq!(settings(), (host_name(), 2));
    assert_eq!(backend_state(&pool, shared.1), BackendState::Ejected);
}

#[tokio::test]
async fn configured_backend_takes_precedence_over_added_one() {
    let socket = dead_backend();
    let pool = start_pool(plan(&[socket.1]));
    pool.update(Source::Admin, vec![weighted_backend(socket.1, 5)]);
    assert_eq!((pool.snapshot().total, backend_status(&pool, socket.1).weight), (1, 1));
}

#[tokio::test]
async fn weight_change_keeps_health_and_connection_count() {
    let socket = dead_backend();
    let pool = start_pool(ejecting_plan(Vec::new()));
    pool.update(Source::Admin, vec![backend(socket.1)]);
    let _held = lease_at(&pool, socket.1);
    eject(&pool, socket.1);
    pool.update(Source::Admin, vec![weighted_backend(socket.1, 3)]);
    let status = backend_status(&pool, socket.1);
    assert_eq!((status.weight, status.active, status.state), (3, 1, BackendState::Ejected));
}

#[tokio::test]
async fn added_host_name_is_resolved_until_removed() {
    let socket = dead_backend();
    let (pool, _server) = start_without_dns(plan(&[]));
    let lookups = || pool.inner().state.lock().lookup_tasks.len();
    pool.update(Source::Admin, vec![backend(host_name())]);
    assert_eq!((lookups(), pool.members()[0].0.clone()), (1, host_name()));
    pool.update(dns_source(), vec![backend(socket.1)]);
    assert_eq!(pool.members(), [(host_name(), BackendSocket::Tcp(socket.1))]);
    pool.update(Source::Admin, Vec::new());
    assert_eq!((lookups(), pool.members()), (0, Vec::new()));
    pool.update(Source::Admin, vec![backend(host_name())]);
    assert!(addresses(&pool).is_empty(), "the old lookup result was dropped");
}

#[tokio::test]
async fn reload_keeps_added_backends_and_their_health() {
    let (old_backend, new_backend, added) = (dead_backend(), dead_backend(), dead_backend());
    let old = start_pool(ejecting_plan(vec![backend(old_backend.1)]));
    old.update(Source::Admin, vec![backend(added.1)]);
    eject(&old, added.1);
    let new = Pool::start(ejecting_plan(vec![backend(new_backend.1)]), deps(), Some(&old), 1);
    old.close();
    assert_eq!(addresses(&new), [new_backend.1, added.1]);
    assert_eq!(backend_state(&new, added.1), BackendState::Ejected);
    old.update(Source::Admin, vec![backend(added.1)]);
    assert_eq!(old.snapshot().total, 0, "a closed pool ignores updates");
}

#[tokio::test]
async fn added_backend_gets_slow_start() {
    let (configured, added) = (Server::start().await, Server::start().await);
    let pool = start_pool(PoolPlan { slow_start: HOUR, ..plan(&[configured.address]) });
    pool.update(Source::Admin, Vec::new());
    pool.update(Source::Admin, vec![backend(added.address)]);
    let expected = HashMap::from([(configured.address, 20), (added.address, 2)]);
    assert_eq!(dial_counts(&pool, 22).await, expected);
}

#[tokio::test]
async fn added_backend_serves_queued_dials() {
    let (full, added) = (Server::start().await, Server::start().await);
    let pool = start_pool(PoolPlan {
        connection_limit: NonZeroU32::new(1),
        queue: QueuePlan { size: 1, timeout: Duration::from_secs(8) },
        ..plan(&[full.address])
    });
    let _held = lease_at(&pool, full.address);
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { pool.dial(client(), None).await.unwrap().lease.address().tcp().unwrap() }
    });
    wait_until("the dial is queued", || pool.snapshot().queued == 1).await;
    pool.update(Source::Admin, vec![backend(added.address)]);
    assert_eq!(waiter.await.unwrap(), added.address);
}

#[tokio::test]
async fn backup_is_a_primary_while_a_primary_name_resolves_to_it() {
    let shared = dead_backend();
    let backup = BackendPlan { backup: true, ..backend(shared.1) };
    let (pool, _server) = start_without_dns(ejecting_plan(vec![backup, backend(host_name())]));
    pool.update(dns_source(), vec![backend(shared.1)]);
    assert!(!backend_status(&pool, shared.1).backup);
    pool.update(dns_source(), Vec::new());
    assert!(backend_status(&pool, shared.1).backup);
}

#[tokio::test]
async fn drained_name_does_not_drain_the_backend_that_it_moves_to() {
    for backup in [true, false] {
        let primary = dead_backend();
        let moved = BackendPlan { backup, ..backend(host_name()) };
        let (pool, _server) = start_without_dns(ejecting_plan(vec![moved, backend(primary.1)]));
        pool.drain([host_name()].into());
        pool.update(dns_source(), vec![backend(primary.1)]);
        assert_eq!(backend_state(&pool, primary.1), BackendState::Up, "backup: {backup}");
    }
}

#[tokio::test]
async fn drained_primary_name_does_not_take_over_a_backup() {
    let shared = dead_backend();
    let backup = BackendPlan { backup: true, ..backend(shared.1) };
    let plan = ejecting_plan(vec![backend(host_name()), backup]);
    let (old, server) = start_without_dns(plan.clone());
    old.drain([host_name()].into());
    old.update(dns_source(), vec![backend(shared.1)]);
    assert_eq!(backend_state(&old, shared.1), BackendState::Up);

    let resolver = Resolver::with_nameserver(server.local_addr().unwrap());
    let pool = Pool::start(plan, PoolDeps { resolver, ..deps() }, Some(&old), 1);
    pool.drain([host_name()].into());
    assert_eq!(backend_state(&pool, shared.1), BackendState::Up);
    pool.drain([].into());
    assert!(!backend_status(&pool, shared.1).backup);
}

#[tokio::test]
async fn drain_of_a_shared_address_does_not_depend_on_the_order_of_events() {
    let (shared, other) = (dead_backend(), dead_backend());
    let standby: Endpoint = "standby.test:80".parse().unwrap();
    let records = [backend(shared.1), backend(other.1)];
    for (count, expected) in [(1, BackendState::Up), (2, BackendState::Draining)] {
        for drains_first in [true, false] {
            let backup = BackendPlan { backup: true, ..backend(standby.clone()) };
            let (pool, _server) =
                start_without_dns(ejecting_plan(vec![backend(host_name()), backup]));
            if drains_first {
                pool.drain([host_name()].into());
            }
            pool.update(Source::Lookup(standby.clone()), records[..count].to_vec());
            pool.update(dns_source(), vec![backend(shared.1)]);
            pool.drain([host_name()].into());
            assert_eq!(backend_state(&pool, shared.1), expected, "drains first: {drains_first}");
        }
    }
}
