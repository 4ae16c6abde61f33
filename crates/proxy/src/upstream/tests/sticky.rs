//! Sticky sessions.

use std::collections::HashSet;

use proptest::collection::vec;
use proptest::prelude::*;
use tidegate_net::{ClientWatch, ReceivedData};

use super::*;

/// Takes a slot for a client with the given sticky backend, without connecting.
async fn acquire_lease(
    pool: &Pool,
    sticky: Option<&StickyBackend>,
) -> Result<Lease, WaitingDialError> {
    let params = SelectionParams { sticky, ..SelectionParams::for_client(client()) };
    pool.select(params, WaitContext::default())?.next().await
}

/// Whether repeated requests all get the `sticky` backend.
async fn stays_on_backend(pool: &Pool, sticky: &StickyBackend) -> bool {
    // More requests than backends, so that round robin cannot pass by chance.
    for _ in 0..4 {
        if !acquire_lease(pool, Some(sticky)).await.unwrap().is_for_backend(sticky) {
            return false;
        }
    }
    true
}

async fn sticky_backend_at(pool: &Pool, address: SocketAddr) -> StickyBackend {
    let filter = |_: &Endpoint, candidate: &BackendSocket| candidate.tcp().unwrap() == address;
    let lease = pool.try_lease(client(), Some(&filter)).unwrap();
    lease.sticky_backend()
}

fn endpoint_set(address: SocketAddr) -> HashSet<Endpoint> {
    HashSet::from([Endpoint::from(address)])
}

/// Sticky clients stay on a drained or zero-weight backend. `dismiss_clients` moves them off a
/// drained one.
#[tokio::test]
async fn drained_or_zero_weight_backend_keeps_clients_until_dismissed() {
    let [a, b] = [dead_backend(), dead_backend()].map(|dead| dead.1);
    let pool = start_pool(plan(&[a, b]));
    let sticky = sticky_backend_at(&pool, a).await;
    assert!(stays_on_backend(&pool, &sticky).await);
    assert!(acquire_lease(&pool, Some(&sticky)).await.unwrap().accepts_new_clients());

    pool.drain(endpoint_set(a));
    assert!(stays_on_backend(&pool, &sticky).await);
    assert!(!acquire_lease(&pool, Some(&sticky)).await.unwrap().accepts_new_clients());
    assert_eq!(acquire_lease(&pool, None).await.unwrap().address().tcp().unwrap(), b);
    pool.dismiss_clients(endpoint_set(a));
    assert!(!stays_on_backend(&pool, &sticky).await);
    pool.drain(HashSet::new());
    assert!(stays_on_backend(&pool, &sticky).await, "dismissal applies only while drained");

    let mut zero_weight = plan(&[a, b]);
    zero_weight.backends[0].weight = 0;
    let pool = Pool::start(zero_weight, deps(), Some(&pool), 1);
    assert!(stays_on_backend(&pool, &sticky).await);
    assert_eq!(acquire_lease(&pool, None).await.unwrap().address().tcp().unwrap(), b);
}

/// If sticky requests advanced round robin, clients that each send as many requests as there
/// are backends, such as a page and its images, would all get the same backend.
#[tokio::test]
async fn sticky_requests_do_not_advance_round_robin() {
    let all = [dead_backend(), dead_backend(), dead_backend()].map(|dead| dead.1);
    let pool = start_pool(plan(&all));
    let allow_all = |_: &Endpoint, address: &BackendSocket| all.contains(&address.tcp().unwrap());
    let allow_two = |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap() != all[2];
    let filters: [(Option<BackendFilter<'_>>, usize); 3] =
        [(None, 3), (Some(&allow_all), 3), (Some(&allow_two), 2)];
    for (filter, count) in filters {
        let mut counts = HashMap::new();
        for _ in 0..4 * count {
            let params = SelectionParams { filter, ..SelectionParams::for_client(client()) };
            let mut selection = pool.select(params, WaitContext::default()).unwrap();
            let lease = selection.next().await.unwrap();
            *counts.entry(lease.address().tcp().unwrap()).or_insert(0) += 1;
            let sticky = lease.sticky_backend();
            for _ in 1..count {
                let params = SelectionParams { sticky: Some(&sticky), ..params };
                let mut selection = pool.select(params, WaitContext::default()).unwrap();
                assert!(selection.next().await.unwrap().is_for_backend(&sticky));
            }
        }
        assert!(counts.len() == count && counts.values().all(|times| *times == 4), "{counts:?}");
    }
}

#[tokio::test]
async fn sticky_client_leaves_down_tried_or_disallowed_backend() {
    let (a, b) = (Server::start().await, Server::start().await);
    let pool = start_pool(checked_plan(&[a.address, b.address]));
    pool.first_checks().await;
    let sticky = sticky_backend_at(&pool, a.address).await;
    let sticky_params =
        SelectionParams { sticky: Some(&sticky), ..SelectionParams::for_client(client()) };
    // The fast path, which looks for an idle connection.
    assert!(
        pool.select(sticky_params, WaitContext::default())
            .unwrap()
            .try_next()
            .unwrap()
            .is_for_backend(&sticky)
    );
    let tried = SelectionParams { tried: &[BackendSocket::Tcp(a.address)], ..sticky_params };
    let exclude_a = |_: &Endpoint, address: &BackendSocket| address.tcp().unwrap() != a.address;
    let not_allowed = SelectionParams { filter: Some(&exclude_a), tried: &[], ..tried };
    for params in [tried, not_allowed] {
        let mut selection = pool.select(params, WaitContext::default()).unwrap();
        assert_eq!(selection.next().await.unwrap().address().tcp().unwrap(), b.address);
    }
    // After a failed connect, the selection moves to the next backend.
    let mut selection =
        pool.select(SelectionParams { tried: &[], ..tried }, WaitContext::default()).unwrap();
    let first = selection.next().await.unwrap();
    assert!(first.is_for_backend(&sticky));
    selection.mark_failed(first);
    assert!(!selection.next().await.unwrap().is_for_backend(&sticky));

    let address = a.address;
    a.stop().await;
    wait_until("it is down", || backend_state(&pool, address) == BackendState::Down).await;
    assert!(!stays_on_backend(&pool, &sticky).await);
    let _a = Server::start_at(address).await;
    wait_until("it is up again", || backend_state(&pool, address) == BackendState::Up).await;
    assert!(stays_on_backend(&pool, &sticky).await, "a client with the old cookie returns");
}

#[tokio::test]
async fn sticky_client_leaves_backup_when_primary_recovers() {
    let (a, backup) = (Server::start().await, Server::start().await);
    let mut plan = checked_plan(&[a.address]);
    plan.backends.push(BackendPlan { backup: true, ..backend(backup.address) });
    let pool = start_pool(plan);
    pool.first_checks().await;
    let address = a.address;
    a.stop().await;
    wait_until("it is down", || backend_state(&pool, address) == BackendState::Down).await;
    let sticky = acquire_lease(&pool, None).await.unwrap().sticky_backend();
    assert!(stays_on_backend(&pool, &sticky).await);
    let _a = Server::start_at(address).await;
    wait_until("it is up again", || backend_state(&pool, address) == BackendState::Up).await;
    assert_eq!(
        acquire_lease(&pool, Some(&sticky)).await.unwrap().address().tcp().unwrap(),
        address
    );
}

#[tokio::test]
async fn sticky_client_waits_for_full_backend_only_with_queue() {
    let [a, b] = [dead_backend(), dead_backend()].map(|dead| dead.1);
    let limited = PoolPlan { connection_limit: NonZeroU32::new(1), ..plan(&[a, b]) };
    let pool = start_pool(limited.clone());
    let sticky = sticky_backend_at(&pool, a).await;
    let held = acquire_lease(&pool, Some(&sticky)).await.unwrap();
    assert_eq!(
        acquire_lease(&pool, Some(&sticky)).await.unwrap().address().tcp().unwrap(),
        b,
        "there is no queue"
    );
    drop(held);

    let timeout = Duration::from_secs(60);
    let pool = start_pool(PoolPlan { queue: QueuePlan { size: 9, timeout }, ..limited.clone() });
    let held = acquire_lease(&pool, Some(&sticky)).await.unwrap();
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { acquire_lease(&pool, Some(&sticky)).await.unwrap() }
    });
    wait_until("the client is queued", || pool.snapshot().queued == 1).await;
    let other = acquire_lease(&pool, None).await.unwrap();
    assert_eq!(other.address().tcp().unwrap(), b, "other clients do not wait for it");
    drop(held);
    assert!(waiter.await.unwrap().is_for_backend(&sticky));

    let timeout = Duration::from_millis(50);
    let pool = start_pool(PoolPlan { queue: QueuePlan { size: 9, timeout }, ..limited });
    let _held = acquire_lease(&pool, Some(&sticky)).await.unwrap();
    let fallback = acquire_lease(&pool, Some(&sticky)).await.unwrap();
    assert_eq!(fallback.address().tcp().unwrap(), b, "it waits no longer than the queue allows");
    let error = acquire_lease(&pool, Some(&sticky)).await.unwrap_err();
    assert!(matches!(error, WaitingDialError::Failed(DialError::QueueTimeout)), "{error:?}");
}

#[tokio::test]
async fn queued_sticky_client_moves_when_backend_becomes_unusable() {
    let [a, b] = [dead_backend(), dead_backend()].map(|dead| dead.1);
    let queue = QueuePlan { size: 9, timeout: Duration::from_secs(60) };
    let limit = NonZeroU32::new(1);
    let pool = start_pool(PoolPlan { connection_limit: limit, queue, ..plan(&[a, b]) });
    let sticky = sticky_backend_at(&pool, a).await;
    let _held = acquire_lease(&pool, Some(&sticky)).await.unwrap();
    let waiter = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { acquire_lease(&pool, Some(&sticky)).await.unwrap().address().tcp().unwrap() }
    });
    wait_until("the client is queued", || pool.snapshot().queued == 1).await;
    pool.dismiss_clients(endpoint_set(a));
    pool.drain(endpoint_set(a));
    assert_eq!(waiter.await.unwrap(), b);
}

#[tokio::test]
async fn queued_sticky_client_keeps_its_backend_across_reload() {
    let server = Server::start().await;
    let [a, b] = [dead_backend(), dead_backend()].map(|dead| dead.1);
    let queue = QueuePlan { size: 9, timeout: Duration::from_secs(60) };
    let plan_with_limit =
        |limit| PoolPlan { connection_limit: NonZeroU32::new(limit), queue, ..plan(&[a, b]) };
    let old = start_pool(plan_with_limit(1));
    let sticky = sticky_backend_at(&old, a).await;
    let _held = acquire_lease(&old, Some(&sticky)).await.unwrap();
    let current_pool = Arc::new(Mutex::new(Arc::clone(&old)));
    let waiter = tokio::spawn({
        let pools = Arc::clone(&current_pool);
        let stream = TcpStream::connect(server.address).await.unwrap();
        async move {
            let mut entry = None;
            loop {
                let pool = Arc::clone(&pools.lock());
                let client = Some(ClientWatch::new(&stream, ReceivedData::Request));
                let params = SelectionParams {
                    sticky: Some(&sticky),
                    ..SelectionParams::for_client(super::client())
                };
                let mut selection = pool.select(params, WaitContext { client, entry }).unwrap();
                match selection.next().await {
                    Err(WaitingDialError::PoolReplaced(queue_entry)) => entry = Some(queue_entry),
                    result => return result.unwrap().is_for_backend(&sticky),
                }
            }
        }
    });
    wait_until("the client is queued", || old.snapshot().queued == 1).await;
    *current_pool.lock() = Pool::start(plan_with_limit(2), deps(), Some(&old), 1);
    old.close();
    assert!(waiter.await.unwrap());
}

/// A backend's port, weight and drain state.
type BackendSpec = (u16, u32, bool);

fn backend_list() -> impl Strategy<Value = Vec<BackendSpec>> {
    let entry = (1..9_u16, 0..3_u32, any::<bool>());
    vec(entry, 1..8).prop_map(|mut list| {
        let mut seen = HashSet::new();
        list.retain(|(port, ..)| seen.insert(*port));
        list
    })
}

fn address_of(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// Starts one node's pool for `list`, replacing its `previous` pool.
fn start_node_pool(list: &[BackendSpec], previous: Option<&Pool>, seed: u64) -> Arc<Pool> {
    let addresses: Vec<_> = list.iter().map(|(port, ..)| address_of(*port)).collect();
    let mut plan = plan(&addresses);
    for (backend, (_, weight, _)) in plan.backends.iter_mut().zip(list) {
        backend.weight = *weight;
    }
    let pool = Pool::start(plan, deps(), previous, seed);
    let drained = list.iter().filter(|(.., drained)| *drained);
    pool.drain(drained.map(|(port, ..)| Endpoint::from(address_of(*port))).collect());
    pool
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// Three nodes list the backends in different orders, and clients visit any node.
    #[test]
    fn list_change_moves_only_clients_of_removed_backends(
        lists in vec(backend_list(), 2..5),
        visits in vec((0..6_usize, 0..3_usize), 30),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut clients: [Option<(StickyBackend, SocketAddr)>; 6] = [None; 6];
            let mut nodes: Vec<Arc<Pool>> = Vec::new();
            for list in &lists {
                nodes = (0..3).map(|number| {
                    let mut rotated = list.clone();
                    rotated.rotate_left(number % list.len());
                    start_node_pool(&rotated, nodes.get(number).map(|pool| &**pool), number as u64)
                }).collect();
                let usable = |(_, weight, drained): &BackendSpec| *weight > 0 && !drained;
                for (number, node_index) in &visits {
                    let client = &mut clients[*number];
                    let previous = client.map(|(_, address)| address);
                    let sticky = client.map(|(sticky, _)| sticky);
                    let Ok(lease) = acquire_lease(&nodes[*node_index], sticky.as_ref()).await else {
                        assert!(!list.iter().any(usable), "a backend was free");
                        assert!(previous.is_none_or(|b| list.iter().all(|(p, ..)| address_of(*p) != b)));
                        continue;
                    };
                    let selected = lease.address().tcp().unwrap();
                    match previous.filter(|previous| list.iter().any(|(port, ..)| address_of(*port) == *previous)) {
                        Some(previous) => assert_eq!(selected, previous, "the client was moved"),
                        None => assert!(list.iter().filter(|entry| usable(entry)).any(|(p, ..)| address_of(*p) == selected)),
                    }
                    *client = Some((lease.sticky_backend(), selected));
                }
            }
        });
    }
}
