//! Overloaded backends, and the bounds on waiting for a restart.

use tidegate_base::health::failover::{Anomaly, Cause, FailoverPlan, MAX_WAITERS, RequestResult};
use tidegate_limits::{AdaptiveCap, Ending, Tells};

use super::*;
use crate::upstream::backend::FailureObserver as _;

fn node_plan(addresses: &[SocketAddr]) -> PoolPlan {
    PoolPlan { failover: FailoverPlan::NODE, outlier: OutlierPlan::default(), ..plan(addresses) }
}

async fn first_round(pool: &Arc<Pool>) -> WaitingDialError {
    let dial = pool.dial_waiting(client(), None, Preamble::default(), WaitContext::default());
    dial.await.unwrap_err()
}

/// A listener whose queue is full after one connection.
fn single_slot_listener() -> (socket2::Socket, SocketAddr) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    socket.listen(0).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

#[tokio::test]
async fn timeouts_are_retried_only_at_busy_backends_and_within_the_budget() {
    let hour = Duration::from_secs(3600);
    for (is_auto, is_accepting, has_budget, is_retried) in [
        (true, true, true, true),
        (true, true, false, false),
        (true, false, true, false),
        (false, true, true, false),
    ] {
        let listeners = [single_slot_listener(), single_slot_listener()];
        let addresses = listeners.each_ref().map(|(_, address)| *address);
        let _fillers = addresses.map(|address| std::net::TcpStream::connect(address).unwrap());
        let mut plan = node_plan(&addresses);
        plan.connect_timeout = Duration::from_millis(20);
        // The queue timeout extends the dial's deadline, so that a stall cannot end the round.
        plan.queue.timeout = hour;
        plan.failover.refusals_are_free = is_auto;
        let pool = start_pool(plan);
        if is_accepting {
            let lease = pool.try_lease(client(), None).unwrap();
            lease.counters().activity.record_accept(hour);
        }
        let WaitingDialError::Unreachable(_, round) = first_round(&pool).await else { panic!() };
        let has_next_round = pool.start_waiting(round).unwrap().round_failed(round, || has_budget);
        assert_eq!(has_next_round, is_retried, "{is_auto} {is_accepting} {has_budget}");
    }
}

#[tokio::test]
async fn successful_dial_shows_that_the_backend_accepts_connections() {
    let server = Server::start().await;
    let dialed = start_pool(node_plan(&[server.address])).dial(client(), None).await.unwrap();
    let (counters, period) = (dialed.lease.counters(), Duration::from_secs(3600));
    let age = counters.age(time::now());
    assert!(counters.activity.has_accepted_within(period, age));
    assert!(!counters.activity.has_accepted_within(period, age + period));
}

#[tokio::test]
async fn backend_that_still_responds_is_not_ejected_for_connect_timeouts() {
    let ((_socket, busy), other) = (single_slot_listener(), Server::start().await);
    let _backlog_filler = std::net::TcpStream::connect(busy).unwrap();
    let connect_timeout = Duration::from_millis(20);
    let pool = start_pool(PoolPlan { connect_timeout, ..node_plan(&[busy, other.address]) });
    let only_busy = |_: &Endpoint, address: &BackendSocket| address.tcp() == Some(busy);
    let lease = pool.try_lease(client(), Some(&only_busy)).unwrap();
    for is_responding in [true, false] {
        for _ in 0..5 {
            let respond = async {
                if is_responding {
                    let later = time::now() + connect_timeout / 2;
                    lease.report_to_comparison(None, RequestResult::Served, (later, later));
                }
            };
            let (dialed, ()) = tokio::join!(biased; pool.dial(client(), Some(&only_busy)), respond);
            assert!(matches!(dialed, Err(DialError::Timeout { .. })));
        }
        assert_eq!(backend_state(&pool, busy) == BackendState::Up, is_responding);
    }
}

#[tokio::test]
async fn shared_refusals_eject_nothing() {
    let dead = [dead_backend(), dead_backend()];
    let pool = start_pool(node_plan(&[dead[0].1, dead[1].1]));
    for _ in 0..10 {
        first_round(&pool).await;
    }
    assert_eq!(pool.snapshot().usable, 2);
}

#[tokio::test]
async fn waiting_clients_are_bounded() {
    let dead = dead_backend();
    let pool = start_pool(node_plan(&[dead.1]));
    let WaitingDialError::Unreachable(_, round) = first_round(&pool).await else { panic!() };
    let mut waiters: Vec<_> = (0..=MAX_WAITERS).map_while(|_| pool.start_waiting(round)).collect();
    assert_eq!(waiters.len(), MAX_WAITERS as usize);
    waiters.pop();
    assert!(pool.start_waiting(round).is_some());
}

#[tokio::test]
async fn waiting_clients_share_their_rounds_until_something_changes() {
    let dead = dead_backend();
    let failover = FailoverPlan { retry_for: Duration::from_secs(3600), ..FailoverPlan::NODE };
    let pool = start_pool(PoolPlan { failover, ..node_plan(&[dead.1]) });
    let WaitingDialError::Unreachable(_, round) = first_round(&pool).await else { panic!() };
    let mut rounds = tokio::task::JoinSet::new();
    for _ in 0..MAX_WAITERS {
        let mut waiter = pool.start_waiting(round).unwrap();
        assert!(waiter.round_failed(round, || false));
        rounds.spawn(async move { waiter.pause().await });
    }
    for _ in 0..5 {
        rounds.join_next().await.unwrap().unwrap();
    }
    while rounds.try_join_next().is_some() {}
    assert!(rounds.len() > MAX_WAITERS as usize / 2, "{} are left", rounds.len());
    let _listener = dead.0.listen(16).unwrap();
    pool.dial(client(), None).await.unwrap();
    let all_due = tokio::time::timeout(Duration::from_secs(30), rounds.join_all());
    all_due.await.unwrap();
}

#[tokio::test]
async fn slow_backend_with_most_of_the_weight_leaves_only_if_it_is_frozen() {
    let servers = [Server::start().await, Server::start().await];
    let [large, small] = servers.each_ref().map(|server| server.address);
    let mut plan = node_plan(&[large, small]);
    plan.backends[0].weight = 4;
    let pool = start_pool(plan);
    let lease = pool.try_lease(client(), Some(&|_, address| address.tcp() == Some(large))).unwrap();
    let responded_at = time::now() + Duration::from_secs(5);
    lease.report_to_comparison(None, RequestResult::Served, (responded_at, responded_at));
    let backend = lease.backend().id;
    let anomaly = Anomaly { backend, cause: Cause::Delays, samples: 3, is_outlier: true };
    for (silence, state) in [(0, BackendState::Up), (2, BackendState::Ejected)] {
        pool.inner().anomalies_found(&[anomaly], responded_at + Duration::from_secs(silence));
        assert_eq!(backend_state(&pool, large), state);
    }
}

/// Reports 10 s at half the capacity of a backend with one worker, and 3 s at twice its capacity.
fn report_surge(limit: &AdaptiveCap) {
    let start = time::now();
    let mut backlog = std::collections::VecDeque::new();
    for tick in 0..260_u32 {
        let now = start + Duration::from_millis(50) * tick;
        if tick.is_multiple_of(2)
            && let Some(sent_at) = backlog.pop_front()
        {
            let ending = Ending { took: now.duration_since(sent_at), tells: Tells::Latency };
            limit.end(now, ending, backlog.len() as u32 + 1, 0);
        }
        if tick >= 200 || tick.is_multiple_of(4) {
            limit.begin_at(now);
            backlog.push_back(now);
        }
    }
}

#[tokio::test]
async fn new_backend_starts_with_a_limit_only_in_an_overloaded_pool() {
    let dead = [dead_backend(), dead_backend()];
    let plan_for = |index: usize| PoolPlan { adaptive: true, ..plan(&[dead[index].1]) };
    for is_overloaded in [false, true] {
        let old = start_pool(plan_for(0));
        if is_overloaded {
            report_surge(
                old.try_lease(client(), None).unwrap().backend().adaptive.as_ref().unwrap(),
            );
        }
        let new = Pool::start(plan_for(1), deps(), Some(&old), 1);
        assert_eq!(new.try_lease(client(), None).unwrap().backend().is_overloaded(), is_overloaded);
    }
}

#[tokio::test]
async fn slow_backend_beside_an_overloaded_peer_leaves_only_if_it_is_frozen() {
    let servers = [Server::start().await, Server::start().await];
    let addresses = servers.each_ref().map(|server| server.address);
    let pool = start_pool(PoolPlan { adaptive: true, ..node_plan(&addresses) });
    let [slow, peer] = addresses.map(|wanted| {
        pool.try_lease(client(), Some(&|_, address| address.tcp() == Some(wanted))).unwrap()
    });
    report_surge(peer.backend().adaptive.as_ref().unwrap());
    let responded_at = time::now() + Duration::from_secs(15);
    slow.report_to_comparison(None, RequestResult::Served, (responded_at, responded_at));
    let backend = slow.backend().id;
    let anomaly = Anomaly { backend, cause: Cause::Delays, samples: 3, is_outlier: true };
    for (silence, state) in [(2, BackendState::Up), (6, BackendState::Ejected)] {
        pool.inner().anomalies_found(&[anomaly], responded_at + Duration::from_secs(silence));
        assert_eq!(backend_state(&pool, addresses[0]), state);
    }
}

#[tokio::test]
async fn backend_with_slow_checks_stays_a_last_resort_across_an_upgrade() {
    let silent = Server::start().await;
    let (path, expect_status) = ("/".to_owned(), vec![(200, 200)]);
    let kind = CheckKind::Http { path, host: None, expect_status, expect_body: None };
    let mut plan = node_plan(&[silent.address]);
    plan.check = CheckPlan { timeout: Duration::from_millis(20), ..fast_check(kind) };
    plan.failover.serves_only_http = true;
    let is_down = |pool: &Pool| backend_state(pool, silent.address) == BackendState::Down;
    let old = start_pool(plan.clone());
    wait_until("the check has timed out", || is_down(&old)).await;
    old.inner().state.lock().backends_mut().for_each(|entry| entry.health.checks.adopt_positive());
    let carryover = SharedCarryover::default();
    old.export_health(&mut carryover.lock().health);
    let (checker, names) = (Checker::default(), BackendNames::default());
    let new = Pool::start_in_node(plan, carryover, checker, names, deps(), None, 1);
    wait_until("the check has timed out again", || is_down(&new)).await;
    assert!(new.is_last_resort());
}

#[tokio::test]
async fn lasting_failures_move_no_session_if_all_backends_share_them() {
    let servers = [Server::start().await, Server::start().await];
    let addresses = servers.each_ref().map(|server| server.address);
    let pool = start_pool(PoolPlan { policy: Policy::ConsistentHash, ..node_plan(&addresses) });
    let [first, second] = addresses.map(|wanted| {
        pool.try_lease(client(), Some(&|_, address| address.tcp() == Some(wanted))).unwrap()
    });
    let start = time::now();
    let ejected_at = (0..60).find(|seconds| {
        let now = start + Duration::from_secs(*seconds);
        let result = if *seconds <= 20 { RequestResult::Failed } else { RequestResult::Served };
        second.report_to_comparison(None, result, (now, now));
        first.report_to_comparison(None, RequestResult::Failed, (now, now));
        pool.snapshot().backends.iter().any(|backend| backend.ejections > 0)
    });
    assert_eq!(ejected_at, Some(30), "ten seconds after the second backend has recovered");
    assert!(!backend_status(&pool, addresses[0]).ejection.unwrap().keeps_clients);
}

#[tokio::test]
async fn lasting_failures_move_sessions_only_if_the_request_used_to_work() {
    let servers = [Server::start().await, Server::start().await];
    let addresses = servers.each_ref().map(|server| server.address);
    let (working, broken) = (1, 2);
    for (failing, expected) in [(working, Some(11)), (broken, None)] {
        let pool = start_pool(PoolPlan { policy: Policy::ConsistentHash, ..node_plan(&addresses) });
        let (lease, start) = (pool.try_lease(client(), None).unwrap(), time::now());
        let report = |request: u32, result, now| {
            lease.sample(now, || (request, None)).unwrap().finish(result, now);
        };
        report(working, RequestResult::Served, start);
        let ejected_at = (1..60).find(|seconds| {
            report(failing, RequestResult::Failed, start + Duration::from_secs(*seconds));
            pool.snapshot().backends.iter().any(|backend| backend.ejections > 0)
        });
        assert_eq!(ejected_at, expected);
    }
}

/// A pool that hashes by client, and a lease of the backend at which client 1 has failed for 11 s.
async fn pool_with_failing_client() -> (Arc<Pool>, Lease, [Server; 2]) {
    let servers = [Server::start().await, Server::start().await];
    let addresses = servers.each_ref().map(|server| server.address);
    let pool = start_pool(PoolPlan { policy: Policy::ConsistentHash, ..node_plan(&addresses) });
    let lease = pool.try_lease(client(), None).unwrap();
    (0..12).for_each(|second| fail_at(&lease, 1, second));
    (pool, lease, servers)
}

/// Reports a failure of `client`, with another URL in each `second`.
fn fail_at(lease: &Lease, client: u32, second: u32) {
    let now = time::now() + Duration::from_secs(second.into());
    lease.sample(now, || (second, Some(client))).unwrap().finish(RequestResult::Failed, now);
}

#[tokio::test]
async fn lasting_failures_of_few_clients_move_only_those_clients() {
    let (pool, lease, _servers) = pool_with_failing_client().await;
    let ejection = || backend_status(&pool, lease.address().tcp().unwrap()).ejection;
    assert_eq!(pool.backend_avoided_by(1, time::now()), Some(lease.address()));
    assert_eq!(pool.backend_avoided_by(2, time::now()), None);
    assert!(ejection().is_none());
    assert_eq!(pool.backend_avoided_by(1, time::now() + Duration::from_secs(30)), None);
    assert!(!pool.has_moved_clients());

    (2..=4).for_each(|client| fail_at(&lease, client, 10 + client));
    assert!(!ejection().unwrap().keeps_clients);
}

#[tokio::test]
async fn connection_attempt_takes_the_trial_of_a_failing_backend() {
    let (pool, lease, _servers) = pool_with_failing_client().await;
    (2..=4).for_each(|client| fail_at(&lease, client, 10 + client));
    let trial_at = time::now() + Duration::from_secs(25);
    let is_trial_due = || {
        let mut state = pool.inner().state.lock();
        state.find(&lease.address()).unwrap().health.suspension.withheld_for(trial_at).is_none()
    };
    assert!(is_trial_due());
    pool.inner().connecting_while_suspended(lease.counters(), trial_at);
    assert!(!is_trial_due());
}

#[tokio::test]
async fn failover_persists_across_an_upgrade() {
    let (old, lease, _servers) = pool_with_failing_client().await;
    (2..=4).for_each(|client| fail_at(&lease, client, 10 + client));
    let carryover = SharedCarryover::default();
    old.export_health(&mut carryover.lock().health);
    let plan = PoolPlan::clone(old.plan());
    let (checker, names) = (Checker::default(), BackendNames::default());
    let new = Pool::start_in_node(plan, carryover, checker, names, deps(), None, 1);
    assert_ne!(new.try_lease(client(), None).unwrap().address(), lease.address());
}
