//! Sticky sessions.

use std::collections::HashSet;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::net::{ClientWatch, Received};

/// Takes a slot for a client with the sticky backend `kept`, without connecting.
async fn place(pool: &Pool, kept: Option<&KeptBackend>) -> Result<Lease, WaitingDialError> {
    let choice = Choice { kept, ..Choice::of(client()) };
    pool.select(choice, Waiting::default())?.next().await
}

async fn stays(pool: &Pool, kept: &KeptBackend) -> bool {
    // More requests than backends, so that round robin cannot pass by chance.
    for _ in 0..4 {
        if !place(pool, Some(kept)).await.unwrap().is_at(kept) {
            return false;
        }
    }
    true
}

async fn kept_at(pool: &Pool, address: SocketAddr) -> KeptBackend {
    let only = |_: &Endpoint, one| one == address;
    let lease = pool.try_lease(client(), Some(&only)).unwrap();
    lease.kept()
}

fn only(address: SocketAddr) -> HashSet<Endpoint> {
    HashSet::from([Endpoint::from(address)])
}

#[tokio::test]
async fn a_backend_that_drains_or_has_no_weight_keeps_its_clients_unless_they_are_cut() {
    let [a, b] = [dead(), dead()].map(|dead| dead.1);
    let pool = start(plan(&[a, b]));
    let kept = kept_at(&pool, a).await;
    assert!(stays(&pool, &kept).await);
    assert!(place(&pool, Some(&kept)).await.unwrap().takes_new_clients());

    pool.drain(only(a));
    assert!(stays(&pool, &kept).await);
    assert!(!place(&pool, Some(&kept)).await.unwrap().takes_new_clients());
    assert_eq!(place(&pool, None).await.unwrap().address().0, b);
    pool.dismiss_clients(only(a));
    assert!(!stays(&pool, &kept).await);
    pool.drain(HashSet::new());
    assert!(stays(&pool, &kept).await, "what was dismissed is not drained any more");

    let mut light = plan(&[a, b]);
    light.backends[0].weight = 0;
    let pool = Pool::start(light, deps(), Some(&pool), 1);
    assert!(stays(&pool, &kept).await);
    assert_eq!(place(&pool, None).await.unwrap().address().0, b);
}

/// Otherwise, clients that each send as many requests as there are backends, such as a page and its
/// images, would all get the same backend.
#[tokio::test]
async fn round_robin_is_exact_among_new_clients_whatever_the_others_ask() {
    let all = [dead(), dead(), dead()].map(|dead| dead.1);
    let pool = start(plan(&all));
    let anywhere = |_: &Endpoint, address| all.contains(&address);
    let some = |_: &Endpoint, address| address != all[2];
    let filters: [(Option<BackendFilter<'_>>, usize); 3] =
        [(None, 3), (Some(&anywhere), 3), (Some(&some), 2)];
    for (only, count) in filters {
        let mut given = HashMap::new();
        for _ in 0..4 * count {
            let choice = Choice { only, ..Choice::of(client()) };
            let mut selection = pool.select(choice, Waiting::default()).unwrap();
            let lease = selection.next().await.unwrap();
            *given.entry(lease.address().0).or_insert(0) += 1;
            let kept = lease.kept();
            for _ in 1..count {
                let choice = Choice { kept: Some(&kept), ..choice };
                let mut selection = pool.select(choice, Waiting::default()).unwrap();
                assert!(selection.next().await.unwrap().is_at(&kept));
            }
        }
        assert!(given.len() == count && given.values().all(|times| *times == 4), "{given:?}");
    }
}

#[tokio::test]
async fn a_client_leaves_a_backend_that_is_down_or_was_tried_or_is_not_allowed() {
    let (a, b) = (Server::start().await, Server::start().await);
    let pool = start(checked(&[a.address, b.address]));
    pool.first_checks().await;
    let kept = kept_at(&pool, a.address).await;
    let own = Choice { kept: Some(&kept), ..Choice::of(client()) };
    // The fast path, which looks for an idle connection.
    assert!(pool.select(own, Waiting::default()).unwrap().try_next().unwrap().is_at(&kept));
    let tried = Choice { tried: &[a.address], ..own };
    let other = |_: &Endpoint, address| address != a.address;
    let not_allowed = Choice { only: Some(&other), tried: &[], ..tried };
    for choice in [tried, not_allowed] {
        let mut selection = pool.select(choice, Waiting::default()).unwrap();
        assert_eq!(selection.next().await.unwrap().address().0, b.address);
    }
    // After a failed connect, the selection moves to the next backend.
    let mut selection = pool.select(Choice { tried: &[], ..tried }, Waiting::default()).unwrap();
    let first = selection.next().await.unwrap();
    assert!(first.is_at(&kept));
    selection.failed(first);
    assert!(!selection.next().await.unwrap().is_at(&kept));

    let address = a.address;
    a.stop().await;
    until("it is down", || state(&pool, address) == BackendState::Down).await;
    assert!(!stays(&pool, &kept).await);
    let _a = Server::at(address).await;
    until("it is up again", || state(&pool, address) == BackendState::Up).await;
    assert!(stays(&pool, &kept).await, "who asked nothing meanwhile comes back");
}

#[tokio::test]
async fn clients_of_a_backup_leave_it_when_the_others_are_back() {
    let (a, spare) = (Server::start().await, Server::start().await);
    let mut plan = checked(&[a.address]);
    plan.backends.push(BackendPlan { backup: true, ..backend(spare.address) });
    let pool = start(plan);
    pool.first_checks().await;
    let address = a.address;
    a.stop().await;
    until("it is down", || state(&pool, address) == BackendState::Down).await;
    let kept = place(&pool, None).await.unwrap().kept();
    assert!(stays(&pool, &kept).await);
    let _a = Server::at(address).await;
    until("it is up again", || state(&pool, address) == BackendState::Up).await;
    assert_eq!(place(&pool, Some(&kept)).await.unwrap().address().0, address);
}

#[tokio::test]
async fn a_client_waits_for_its_full_backend_where_there_is_a_queue() {
    let [a, b] = [dead(), dead()].map(|dead| dead.1);
    let full = PoolPlan { connection_limit: NonZeroU32::new(1), ..plan(&[a, b]) };
    let pool = start(full.clone());
    let kept = kept_at(&pool, a).await;
    let held = place(&pool, Some(&kept)).await.unwrap();
    assert_eq!(place(&pool, Some(&kept)).await.unwrap().address().0, b, "there is no queue");
    drop(held);

    let timeout = Duration::from_secs(60);
    let pool = start(PoolPlan { queue: QueuePlan { size: 9, timeout }, ..full.clone() });
    let held = place(&pool, Some(&kept)).await.unwrap();
    let waits = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { place(&pool, Some(&kept)).await.unwrap() }
    });
    until("it waits", || pool.snapshot().queued == 1).await;
    let other = place(&pool, None).await.unwrap();
    assert_eq!(other.address().0, b, "nobody else waits for it");
    drop(held);
    assert!(waits.await.unwrap().is_at(&kept));

    let timeout = Duration::from_millis(50);
    let pool = start(PoolPlan { queue: QueuePlan { size: 9, timeout }, ..full });
    let _held = place(&pool, Some(&kept)).await.unwrap();
    let late = place(&pool, Some(&kept)).await.unwrap();
    assert_eq!(late.address().0, b, "it waits no longer than the queue allows");
    let none = place(&pool, Some(&kept)).await.unwrap_err();
    assert!(matches!(none, WaitingDialError::Failed(DialError::QueueTimeout)), "{none:?}");
}

#[tokio::test]
async fn who_waits_for_its_backend_goes_elsewhere_when_that_goes() {
    let [a, b] = [dead(), dead()].map(|dead| dead.1);
    let queue = QueuePlan { size: 9, timeout: Duration::from_secs(60) };
    let one = NonZeroU32::new(1);
    let pool = start(PoolPlan { connection_limit: one, queue, ..plan(&[a, b]) });
    let kept = kept_at(&pool, a).await;
    let _held = place(&pool, Some(&kept)).await.unwrap();
    let waits = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { place(&pool, Some(&kept)).await.unwrap().address().0 }
    });
    until("it waits", || pool.snapshot().queued == 1).await;
    pool.dismiss_clients(only(a));
    pool.drain(only(a));
    assert_eq!(waits.await.unwrap(), b);
}

#[tokio::test]
async fn who_waits_for_its_backend_gets_it_from_the_pool_that_a_reload_brings() {
    let server = Server::start().await;
    let [a, b] = [dead(), dead()].map(|dead| dead.1);
    let queue = QueuePlan { size: 9, timeout: Duration::from_secs(60) };
    let limit =
        |limit| PoolPlan { connection_limit: NonZeroU32::new(limit), queue, ..plan(&[a, b]) };
    let old = start(limit(1));
    let kept = kept_at(&old, a).await;
    let _held = place(&old, Some(&kept)).await.unwrap();
    let next = Arc::new(Mutex::new(Arc::clone(&old)));
    let waits = tokio::spawn({
        let pools = Arc::clone(&next);
        let stream = TcpStream::connect(server.address).await.unwrap();
        async move {
            let mut entry = None;
            loop {
                let pool = Arc::clone(&pools.lock());
                let client = Some(ClientWatch::new(&stream, Received::Request));
                let choice = Choice { kept: Some(&kept), ..Choice::of(super::client()) };
                let mut selection = pool.select(choice, Waiting { client, entry }).unwrap();
                match selection.next().await {
                    Err(WaitingDialError::PoolReplaced(waited)) => entry = Some(waited),
                    done => return done.unwrap().is_at(&kept),
                }
            }
        }
    });
    until("it waits", || old.snapshot().queued == 1).await;
    *next.lock() = Pool::start(limit(2), deps(), Some(&old), 1);
    old.close();
    assert!(waits.await.unwrap());
}

/// A backend's port, weight and drain state.
type Listed = (u16, u32, bool);

fn list() -> impl Strategy<Value = Vec<Listed>> {
    let one = (1..9_u16, 0..3_u32, any::<bool>());
    vec(one, 1..8).prop_map(|mut list| {
        let mut seen = HashSet::new();
        list.retain(|(port, ..)| seen.insert(*port));
        list
    })
}

fn at(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], port))
}

/// One node's pool for `list`, replacing its previous pool `before`.
fn node(list: &[Listed], before: Option<&Pool>, seed: u64) -> Arc<Pool> {
    let addresses: Vec<_> = list.iter().map(|(port, ..)| at(*port)).collect();
    let mut plan = plan(&addresses);
    for (backend, (_, weight, _)) in plan.backends.iter_mut().zip(list) {
        backend.weight = *weight;
    }
    let pool = Pool::start(plan, deps(), before, seed);
    let drained = list.iter().filter(|(.., drained)| *drained);
    pool.drain(drained.map(|(port, ..)| Endpoint::from(at(*port))).collect());
    pool
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    /// Three nodes list the backends in different orders, and clients visit any node.
    #[test]
    fn a_change_of_the_list_moves_exactly_the_clients_of_what_left_it(
        lists in vec(list(), 2..5),
        visits in vec((0..6_usize, 0..3_usize), 30),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut clients: [Option<(KeptBackend, SocketAddr)>; 6] = [None; 6];
            let mut nodes: Vec<Arc<Pool>> = Vec::new();
            for list in &lists {
                nodes = (0..3).map(|number| {
                    let mut own = list.clone();
                    own.rotate_left(number % list.len());
                    node(&own, nodes.get(number).map(|pool| &**pool), number as u64)
                }).collect();
                let usable = |(_, weight, drained): &Listed| *weight > 0 && !drained;
                for (number, asked) in &visits {
                    let client = &mut clients[*number];
                    let before = client.map(|(_, address)| address);
                    let kept = client.map(|(kept, _)| kept);
                    let Ok(lease) = place(&nodes[*asked], kept.as_ref()).await else {
                        assert!(!list.iter().any(usable), "a backend was free");
                        assert!(before.is_none_or(|b| list.iter().all(|(p, ..)| at(*p) != b)));
                        continue;
                    };
                    let now = lease.address().0;
                    match before.filter(|before| list.iter().any(|(port, ..)| at(*port) == *before)) {
                        Some(before) => assert_eq!(now, before, "it was moved"),
                        None => assert!(list.iter().filter(|one| usable(one)).any(|(p, ..)| at(*p) == now)),
                    }
                    *client = Some((lease.kept(), now));
                }
            }
        });
    }
}
