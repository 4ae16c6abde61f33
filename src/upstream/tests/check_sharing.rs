//! Pools on many nodes with the same backends, and a lossless simulated exchange of votes.

use super::*;
use crate::base::RuleName;
use crate::health::LocalVerdicts;

/// The verdicts of all nodes, and which nodes are reachable.
#[derive(Default)]
struct Cluster {
    nodes: Mutex<Vec<Node>>,
}

struct Node {
    id: u64,
    verdicts: Arc<LocalVerdicts>,
    /// Its votes reach the other nodes.
    heard: bool,
}

/// One node's view of the others' votes.
struct PeerVotes(Arc<Cluster>, u64);

impl VoteSource for PeerVotes {
    fn votes(&self, backend: &BackendKey) -> Vec<Vote> {
        let nodes = self.0.nodes.lock();
        let vote = |node: &Node| {
            let fresh = node.verdicts.fresh(time::now());
            let (_, own) = fresh.into_iter().find(|(key, _)| key == backend)?;
            let observer = NodeName(format!("n{}", node.id).into());
            Some(Vote { observer, node: NodeId(node.id), report: own.report })
        };
        nodes.iter().filter(|node| node.heard && node.id != self.1).filter_map(vote).collect()
    }

    fn check_sharing(&self) -> CheckSharing {
        let nodes = self.0.nodes.lock();
        let others = nodes.iter().filter(|node| node.heard && node.id != self.1);
        let all = std::iter::once(self.1).chain(others.map(|node| node.id)).map(NodeId);
        CheckSharing { own: NodeId(self.1), nodes: all.collect(), all_below: 5 }
    }
}

impl Cluster {
    fn start(nodes: u64, plan: &PoolPlan) -> (Arc<Cluster>, Vec<Arc<Pool>>) {
        let cluster = Arc::new(Cluster::default());
        let each = (1..=nodes).map(|id| {
            let deps = deps();
            let verdicts = Arc::clone(&deps.verdicts);
            cluster.nodes.lock().push(Node { id, verdicts, heard: true });
            let peers = Arc::new(PeerVotes(Arc::clone(&cluster), id));
            Pool::start(plan.clone(), PoolDeps { peers, ..deps }, None, id)
        });
        let pools = each.collect();
        (cluster, pools)
    }

    fn set_heard(&self, id: u64, heard: bool) {
        self.nodes.lock().iter_mut().filter(|n| n.id == id).for_each(|n| n.heard = heard);
    }
}

fn checkers(pools: &[Arc<Pool>], address: SocketAddr) -> Vec<u64> {
    let checks = |(_, pool): &(u64, &Arc<Pool>)| of(pool, address).checked_here;
    (1..).zip(pools).filter(checks).map(|(id, _)| id).collect()
}

/// The checks per second that `server` receives, measured over 2 s.
async fn rate(server: &Server) -> f64 {
    let before = server.accepted.lock().len();
    let began = time::now();
    tokio::time::sleep(Duration::from_secs(2)).await;
    (server.accepted.lock().len() - before) as f64 / began.elapsed().as_secs_f64()
}

fn plan_of(addresses: &[SocketAddr]) -> PoolPlan {
    let mut plan = checked(addresses);
    plan.check.interval = Duration::from_millis(200);
    plan
}

#[tokio::test]
async fn a_backend_is_checked_by_three_of_many_and_all_know_when_it_dies_and_returns() {
    let (a, b) = (Server::start().await, Server::start().await);
    let (address, other) = (a.address, b.address);
    let (_cluster, pools) = Cluster::start(12, &plan_of(&[address, other]));
    until("three check each", || {
        [address, other].iter().all(|at| checkers(&pools, *at).len() == 3)
    })
    .await;
    // Three nodes each check every 180 to 200 ms. Twelve would send 60 checks per second.
    let rate = rate(&a).await;
    assert!((10.0..24.0).contains(&rate), "{rate} checks a second");
    a.stop().await;
    until("all know it is down", || {
        pools.iter().all(|pool| state(pool, address) == BackendState::Down)
    })
    .await;
    assert!(pools.iter().all(|pool| state(pool, other) == BackendState::Up));
    let here = checkers(&pools, address);
    assert!(here.len() <= 4, "a dead backend is not checked by all: {here:?}");
    let _again = Server::at(address).await;
    until("all know it is back", || {
        pools.iter().all(|pool| state(pool, address) == BackendState::Up)
    })
    .await;
}

#[tokio::test]
async fn when_checkers_fall_silent_others_follow_and_no_live_backend_is_dropped() {
    let a = Server::start().await;
    let (cluster, pools) = Cluster::start(12, &plan_of(&[a.address]));
    until("three check", || checkers(&pools, a.address).len() == 3).await;
    let first = checkers(&pools, a.address);
    // The worst case: all three at the same time.
    first.iter().for_each(|id| cluster.set_heard(*id, false));
    until("three others check", || {
        let now: Vec<u64> =
            checkers(&pools, a.address).into_iter().filter(|id| !first.contains(id)).collect();
        assert!(pools.iter().all(|pool| state(pool, a.address) == BackendState::Up));
        now.len() == 3
    })
    .await;
    let address = a.address;
    a.stop().await;
    until("its death is known all the same", || {
        pools.iter().all(|pool| state(pool, address) == BackendState::Down)
    })
    .await;
}

#[tokio::test]
async fn a_node_that_delegates_a_check_checks_at_once_when_a_connect_fails() {
    // A network partition: the peers see this backend as up.
    let (cut_off, b) = (dead(), Server::start().await);
    let mut plan = plan_of(&[cut_off.1, b.address]);
    // Within the test, only the first check and triggered checks run.
    plan.check.interval = Duration::from_secs(3600);
    plan.check.fall = 1;
    let cluster = Arc::new(Cluster::default());
    let key = |address| BackendKey { rule: RuleName::from("web"), address };
    let now = time::now();
    for id in 1..=12 {
        let verdicts = Arc::new(LocalVerdicts::default());
        for address in [cut_off.1, b.address] {
            let until = now + Duration::from_secs(60);
            verdicts.record(&key(address), now, result(Verdict::Up, until));
        }
        cluster.nodes.lock().push(Node { id, verdicts, heard: true });
    }
    // A node ID that ranks behind three voters for both backends.
    let own = (100..).find(|own| {
        let window = PeerVotes(Arc::clone(&cluster), *own);
        let sharing = window.check_sharing();
        [cut_off.1, b.address].iter().all(|address| {
            let key = key(*address);
            sharing.duty(key.id(), &window.votes(&key)) == CheckDuty::Off
        })
    });
    let deps =
        PoolDeps { peers: Arc::new(PeerVotes(Arc::clone(&cluster), own.unwrap())), ..deps() };
    let pool = Pool::start(plan, deps, None, 1);
    until("it has their votes", || of(&pool, b.address).votes.len() == 12).await;
    until("its own first check of the cut-off one has failed", || {
        state(&pool, cut_off.1) == BackendState::Down
    })
    .await;
    // Its verdict differs from the peers', so it keeps checking that backend.
    assert!(of(&pool, cut_off.1).checked_here);
    until("it leaves the other to the others", || !of(&pool, b.address).checked_here).await;
    let address = b.address;
    b.stop().await;
    assert_eq!(state(&pool, address), BackendState::Up, "no node has checked yet");
    let _ = pool.dial(client(), None).await;
    until("a failed connect made it check", || state(&pool, address) == BackendState::Down).await;
}

fn result(verdict: Verdict, until: std::time::Instant) -> crate::health::CheckResult {
    crate::health::CheckResult { verdict, streak: 1, latency: None, settled: until, until }
}
