use super::*;

/// Peers with the votes that a test gives them.
#[derive(Default)]
struct FakeVotes(Mutex<HashMap<SocketAddr, Vec<Verdict>>>);

impl FakeVotes {
    fn set(&self, address: SocketAddr, verdicts: &[Verdict]) {
        self.0.lock().insert(address, verdicts.to_vec());
    }
}

impl VoteSource for FakeVotes {
    fn votes(&self, backend: &BackendKey) -> Vec<Vote> {
        let verdicts = self.0.lock().get(&backend.address).cloned().unwrap_or_default();
        let to_vote = |(number, verdict): (u64, Verdict)| Vote {
            observer: NodeName(format!("n{number}").into()),
            node: NodeId(number),
            report: HealthReport::first(verdict, time::now()),
        };
        (1..).zip(verdicts).map(to_vote).collect()
    }
}

fn start_with_peers(plan: PoolPlan, peers: &Arc<FakeVotes>) -> Arc<Pool> {
    let peers = Arc::clone(peers) as Arc<dyn VoteSource>;
    Pool::start(plan, PoolDeps { peers, ..deps() }, None, 1)
}

#[tokio::test]
async fn peer_down_majority_halves_weight_and_triggers_check() {
    let (a, b) = (Server::start().await, Server::start().await);
    let peers = Arc::new(FakeVotes::default());
    let mut plan = checked_plan(&[a.address, b.address]);
    plan.check.interval = Duration::from_secs(3600);
    let pool = start_with_peers(plan, &peers);
    pool.first_checks().await;
    let check_count = || a.accepted.lock().len();
    wait_until("the first check arrives", || check_count() == 1).await;
    peers.set(a.address, &[Verdict::Down, Verdict::Down]);
    wait_until("the backend is checked immediately", || check_count() == 2).await;
    let counts = dial_counts(&pool, 30).await;
    assert_eq!((counts[&a.address], counts[&b.address]), (10, 20));
    assert_eq!(backend_state(&pool, a.address), BackendState::Up);
    assert_eq!(backend_status(&pool, a.address).votes.len(), 2);
}

#[tokio::test]
async fn local_down_verdict_overrides_peer_votes() {
    let (dead, live) = (dead_backend(), Server::start().await);
    let peers = Arc::new(FakeVotes::default());
    peers.set(dead.1, &[Verdict::Up, Verdict::Up]);
    let pool = start_with_peers(checked_plan(&[dead.1, live.address]), &peers);
    pool.first_checks().await;
    wait_until("the votes are applied", || backend_status(&pool, dead.1).votes.len() == 2).await;
    assert_eq!(backend_state(&pool, dead.1), BackendState::Down);
}

#[tokio::test]
async fn peer_majority_decides_before_first_local_check() {
    // The backends accept but never respond, so the checks have no result.
    let (a, b) = (Server::start().await, Server::start().await);
    let kind = CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    let peers = Arc::new(FakeVotes::default());
    let mut plan = PoolPlan { check: fast_check(kind), ..plan(&[a.address, b.address]) };
    plan.check.timeout = Duration::from_secs(3600);
    peers.set(a.address, &[Verdict::Down]);
    peers.set(b.address, &[Verdict::Up]);
    let pool = start_with_peers(plan, &peers);
    wait_until("the votes are applied", || backend_state(&pool, a.address) == BackendState::Down)
        .await;
    assert_eq!(backend_state(&pool, b.address), BackendState::Up);
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(b.address, 4)]));
}

#[tokio::test]
async fn pools_follow_votes_without_a_task_each() {
    let (server, peers) = (Server::start().await, Arc::new(FakeVotes::default()));
    let metrics = tokio::runtime::Handle::current().metrics();
    let checker = crate::upstream::health_checks::checker::Checker::default();
    let mut plan = checked_plan(&[server.address]);
    plan.check.interval = Duration::from_secs(3600);
    let deps = PoolDeps { peers: Arc::clone(&peers) as Arc<dyn VoteSource>, ..deps() };
    let start = |seed| {
        Pool::start_in_node(
            plan.clone(),
            Arc::default(),
            checker.clone(),
            BackendNames::default(),
            deps.clone(),
            None::<&Pool>,
            seed,
        )
    };
    let mut pools: Vec<_> = (0..50).map(start).collect();
    for pool in &pools {
        pool.first_checks().await;
    }
    wait_until("the pools' tasks have ended", || metrics.num_alive_tasks() < 10).await;

    pools.drain(10..20);
    peers.set(server.address, &[Verdict::Up]);
    let has_vote = |pool: &Arc<Pool>| backend_status(pool, server.address).votes.len() == 1;
    wait_until("all pools have the vote", || pools.iter().all(has_vote)).await;
}
