//! Pools that select their backends by the roles that a Redis check reports.

use tidegate_base::health::{Role, ServerRole};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::upstream::tests::*;

const PRIMARY: &str = "role:master\r\n";
const REPLICA: &str = "role:slave\r\nmaster_link_status:up\r\n";
const STALE_REPLICA: &str = "role:slave\r\nmaster_link_status:down\r\n";

struct Redis {
    address: SocketAddr,
    info: Arc<Mutex<&'static str>>,
}

impl Redis {
    async fn start(info: &'static str) -> Redis {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, info) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(info)));
        let current = Arc::clone(&info);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let info = *current.lock();
                let replies = format!("+PONG\r\n${}\r\n{info}\r\n", info.len());
                tokio::spawn(async move {
                    let _ = stream.write_all(replies.as_bytes()).await;
                    let _ = stream.read_to_end(&mut Vec::new()).await;
                });
            }
        });
        Redis { address, info }
    }

    /// Changes the reply to INFO, and waits until `pool` has received it.
    async fn report(&self, info: &'static str, pool: &Pool) {
        let last_check = || backend_status(pool, self.address).last_check;
        let previous = last_check();
        *self.info.lock() = info;
        wait_until("the check has a new result", || last_check() != previous).await;
    }
}

/// The pool never reaches `rise` or `fall`, so only a stated role can change it.
async fn start_role_pool(role: Role, addresses: &[SocketAddr]) -> Arc<Pool> {
    let kind = CheckKind::Redis { user: None, password: None };
    let check = CheckPlan { rise: 1_000_000, fall: 1_000_000, ..fast_check(kind) };
    let resets = ResetPolicy::WhenReplaced;
    let pool = start_pool(PoolPlan { role: Some(role), check, resets, ..plan(addresses) });
    pool.first_checks().await;
    pool
}

#[tokio::test]
async fn replica_pool_never_uses_a_primary_and_resets_a_promoted_replica() {
    let (primary, replica) = (Redis::start(PRIMARY).await, Redis::start(REPLICA).await);
    let pool = start_role_pool(Role::Replica, &[primary.address, replica.address]).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(replica.address, 4)]));
    assert_eq!(backend_status(&pool, primary.address).state_label(), "standby");

    let (started_at, live) = (time::now(), pool.dial(client(), None).await.unwrap());
    replica.report(PRIMARY, &pool).await;
    assert_eq!(live.lease.cut_reason(|| started_at), Some(CutReason::Down));
    assert!(pool.dial(client(), None).await.is_err());
    assert_eq!((pool.snapshot().usable, pool.snapshot().standbys), (0, 2));
}

#[tokio::test]
async fn prefer_replica_falls_back_to_the_primary_and_keeps_its_connections() {
    let (primary, replica) = (Redis::start(PRIMARY).await, Redis::start(STALE_REPLICA).await);
    let pool = start_role_pool(Role::PreferReplica, &[primary.address, replica.address]).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(primary.address, 4)]));

    let (started_at, live) = (time::now(), pool.dial(client(), None).await.unwrap());
    replica.report(REPLICA, &pool).await;
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(replica.address, 4)]));
    assert_eq!(live.lease.cut_reason(|| started_at), None);

    pool.drain([Endpoint::from(replica.address)].into());
    assert_eq!(dial_counts(&pool, 4).await, HashMap::from([(primary.address, 4)]));
}

#[tokio::test]
async fn stated_role_acts_immediately_and_errors_need_fall() {
    let server = Redis::start("").await;
    let pool = start_role_pool(Role::Replica, &[server.address]).await;
    assert_eq!(backend_status(&pool, server.address).state_label(), "down");
    for info in [REPLICA, ""] {
        server.report(info, &pool).await;
        let status = backend_status(&pool, server.address);
        assert_eq!((status.state_label(), status.role), ("up", Some(ServerRole::Replica)));
    }
}

/// Starts a pool of replicas that are down after three failed checks. `None` is the default.
async fn start_replica_pool(on_down: Option<ResetPolicy>, addresses: &[SocketAddr]) -> Arc<Pool> {
    let pool = start_pool(PoolPlan {
        role: Some(Role::Replica),
        check: fast_check(CheckKind::Redis { user: None, password: None }),
        resets: on_down.unwrap_or(ResetPolicy::WhenReplaced),
        ..plan(addresses)
    });
    wait_until("all are up", || pool.snapshot().usable == addresses.len()).await;
    pool
}

#[tokio::test]
async fn failed_checks_reset_sessions_by_default_only_once_another_replica_works() {
    let (first, second) = (Redis::start(REPLICA).await, Redis::start(REPLICA).await);
    let pool = start_replica_pool(None, &[first.address, second.address]).await;
    let started_at = time::now();
    let mut leases = Vec::new();
    for _ in 0..2 {
        leases.push(pool.dial(client(), None).await.unwrap().lease);
    }
    leases.sort_by_key(|lease| lease.address().tcp() != Some(first.address));
    let reasons = || Vec::from_iter(leases.iter().map(|lease| lease.cut_reason(|| started_at)));

    // A changed password affects all servers, and so does its correction.
    for (info, usable) in [("", 0), (REPLICA, 2), ("", 0)] {
        (*first.info.lock(), *second.info.lock()) = (info, info);
        wait_until("both servers have the new state", || pool.snapshot().usable == usable).await;
        assert_eq!(reasons(), [None, None]);
    }
    *second.info.lock() = REPLICA;
    wait_until("the replaced server is reset", || reasons() == [Some(CutReason::Down), None]).await;
}

#[tokio::test]
async fn explicit_on_down_ignores_the_other_replicas() {
    let (first, second) = (Redis::start(REPLICA).await, Redis::start(REPLICA).await);
    let resets = start_replica_pool(Some(ResetPolicy::WhenDown), &[first.address]).await;
    let keeps =
        start_replica_pool(Some(ResetPolicy::Never), &[first.address, second.address]).await;
    let only_first = |_: &Endpoint, address: &BackendSocket| address.tcp() == Some(first.address);
    let started_at = time::now();
    let reset = resets.dial(client(), None).await.unwrap().lease;
    let kept = keeps.dial(client(), Some(&only_first)).await.unwrap().lease;
    *first.info.lock() = "";
    for pool in [&resets, &keeps] {
        wait_until("it is down", || backend_state(pool, first.address) == BackendState::Down).await;
    }
    first.report(PRIMARY, &keeps).await;
    assert_eq!(reset.cut_reason(|| started_at), Some(CutReason::Down));
    assert_eq!(kept.cut_reason(|| started_at), None);
}
