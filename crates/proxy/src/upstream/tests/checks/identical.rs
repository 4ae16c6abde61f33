//! Pools of one node with identical health checks.

use tokio::io::AsyncWriteExt as _;

use crate::upstream::tests::*;

/// Stands in for "never" as an interval or timeout.
const HOUR: Duration = Duration::from_secs(3600);

/// A node with one backend, whose checks wait until the test responds to them.
struct Fixture {
    checker: Checker,
    listener: TcpListener,
    address: SocketAddr,
}

impl Fixture {
    async fn new() -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Fixture { checker: Checker::default(), address: listener.local_addr().unwrap(), listener }
    }

    fn plan(&self, interval: Duration, fall: u32) -> PoolPlan {
        let kind = CheckKind::Exchange { send: Vec::new(), expect: b"up".to_vec() };
        let check = CheckPlan { interval, timeout: HOUR, fall, ..fast_check(kind) };
        PoolPlan { check, ..plan(&[self.address]) }
    }

    fn start(&self, plan: PoolPlan, previous: Option<&Pool>) -> Arc<Pool> {
        let (checker, names) = (self.checker.clone(), BackendNames::default());
        Pool::start_in_node(plan, Arc::default(), checker, names, deps(), previous, 1)
    }

    async fn next_check(&self) -> TcpStream {
        let accept = tokio::time::timeout(Duration::from_secs(30), self.listener.accept());
        accept.await.expect("no check arrived").unwrap().0
    }

    async fn pass_next_check(&self) {
        self.next_check().await.write_all(b"up").await.unwrap();
    }

    fn is_up(&self, pool: &Pool) -> bool {
        backend_state(pool, self.address) == BackendState::Up
    }
}

#[tokio::test]
async fn one_check_counts_once_in_every_pool_across_a_reload() {
    let node = Fixture::new().await;
    let mut pools = [1, 2, 3].map(|fall| node.start(node.plan(Duration::ZERO, fall), None));
    node.pass_next_check().await;
    for expected_up in [3, 2, 1, 0] {
        // The previous result has been delivered when the next check arrives. Dropping fails it.
        let _check = node.next_check().await;
        assert_eq!(pools.iter().filter(|pool| node.is_up(pool)).count(), expected_up);
        pools = pools.map(|old| node.start(old.plan().clone(), Some(&old)));
    }
    drop(pools);
    let metrics = tokio::runtime::Handle::current().metrics();
    wait_until("no task is left", || metrics.num_alive_tasks() == 0).await;
}

#[tokio::test]
async fn extra_check_counts_only_for_the_pool_that_needs_it() {
    let node = Fixture::new().await;
    let first = node.start(node.plan(HOUR, 1), None);
    node.pass_next_check().await;
    wait_until("the first pool has a result", || node.is_up(&first)).await;

    let added = node.start(node.plan(HOUR, 1), None);
    drop(node.next_check().await);
    let is_down = || backend_state(&added, node.address) == BackendState::Down;
    wait_until("the added pool has a result", is_down).await;
    assert!(node.is_up(&first));

    first.inner().state.lock().backends().for_each(|entry| entry.check_now());
    drop(node.next_check().await);
    wait_until("the requested check has failed", || !node.is_up(&first)).await;
}

#[tokio::test]
async fn different_checks_are_sent_separately() {
    let node = Fixture::new().await;
    let changes: [fn(&mut PoolPlan); 6] = [
        |_| {},
        |plan| plan.check.kind = Some(CheckKind::Tcp),
        |plan| plan.check.interval *= 2,
        |plan| plan.check.timeout *= 2,
        |plan| plan.send_proxy = Some(HeaderVersion::V2),
        |plan| {
            let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
            plan.check_tls = CheckTls::Enabled(Arc::new(tls));
        },
    ];
    let pools = changes.map(|change| {
        let mut plan = node.plan(HOUR, 1);
        change(&mut plan);
        node.start(plan, None)
    });
    for _ in &pools {
        node.next_check().await;
    }
}

#[tokio::test]
async fn idle_checks_share_one_task() {
    let dead = [(); 5].map(|()| dead_backend());
    let mut plan = checked_plan(&dead.each_ref().map(|dead| dead.1));
    (plan.check.interval, plan.failover.fast_interval) = (HOUR, Some(HOUR));
    let pool = start_pool(plan);
    pool.first_checks().await;
    let metrics = tokio::runtime::Handle::current().metrics();
    wait_until("only the scheduler is left", || metrics.num_alive_tasks() == 1).await;
}
