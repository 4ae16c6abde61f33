//! The effects of a server outage on the choice of a pool, and on its clients.
//!
//! The tests supply the check results. No real check runs, because a test whose pool has checks never
//! yields to the runtime.

use std::time::Instant;

use tidegate_base::health::active::{Choice, Electorate, Observation, Reach};
use tidegate_base::health::failover::FailoverPlan;
use tidegate_base::health::{Role, RoleReport, ServerRole};

use crate::upstream::health_checks::check::CheckOutcome;
use crate::upstream::health_checks::checker::CheckedPool as _;
use crate::upstream::tests::*;

/// A pool of two servers, with a clock that each check advances by 1 s.
struct Pair {
    pool: Arc<Pool>,
    servers: [DeadBackend; 2],
    now: Instant,
}

impl Pair {
    /// Both servers report `role`. In a pool of primaries, the first server is active.
    fn start(role: ServerRole, configure: impl FnOnce(&mut PoolPlan)) -> Pair {
        let servers = [dead_backend(), dead_backend()];
        let is_replica = role == ServerRole::Replica;
        let mut plan = PoolPlan {
            role: Some(if is_replica { Role::Replica } else { Role::Primary }),
            active_standby: !is_replica,
            resets: ResetPolicy::WhenReplaced,
            ..checked_plan(&[servers[0].1, servers[1].1])
        };
        configure(&mut plan);
        let now = time::now() + Duration::from_secs(3600);
        let mut pair = Pair { pool: start_pool(plan), servers, now };
        pair.pass(0, role);
        pair.pass(1, role);
        if !is_replica {
            pair.activate(0);
        }
        pair
    }

    fn activate(&self, index: usize) {
        let id = {
            let mut state = self.pool.inner().state.lock();
            state.find(&self.address(index)).unwrap().backend.id
        };
        self.pool.follow_choice(Choice::first(id));
    }

    fn address(&self, index: usize) -> BackendSocket {
        BackendSocket::Tcp(self.servers[index].1)
    }

    fn check(&mut self, index: usize, outcome: CheckOutcome) {
        let elapsed = Duration::from_secs(1);
        self.now += elapsed;
        self.pool.inner().apply_check(&self.address(index), outcome, elapsed, self.now);
    }

    fn pass(&mut self, index: usize, role: ServerRole) {
        self.check(index, CheckOutcome::Stated(RoleReport::Serving(role), String::new()));
    }

    fn time_out(&mut self, index: usize, count: usize) {
        for _ in 0..count {
            self.check(index, CheckOutcome::TimedOut(String::new()));
        }
    }

    /// Opens a session to the first server. The result returns why its connection and its HTTP
    /// request were cut.
    fn open_session(&self) -> impl Fn() -> [Option<CutReason>; 2] + use<> {
        let first = self.address(0);
        let is_first = |_: &Endpoint, address: &BackendSocket| *address == first;
        let (started_at, lease) =
            (time::now(), self.pool.try_lease(client(), Some(&is_first)).unwrap());
        move || [lease.cut_reason(|| started_at), lease.request_cut_reason(|| started_at)]
    }

    fn remove_first(&self) {
        self.pool.update(Source::Config, vec![backend(self.servers[1].1)]);
    }

    fn first_observation(&self) -> Observation {
        self.pool.active_view().candidates[0].observation
    }
}

#[tokio::test]
async fn frozen_galera_writer_is_down_only_after_five_seconds() {
    let mut pair = Pair::start(ServerRole::Synced, |_| ());
    for _ in 0..2 {
        pair.pass(0, ServerRole::Synced);
        pair.time_out(0, 4);
        assert_eq!(pair.first_observation(), Observation::Pending);
    }
    pair.time_out(0, 1);
    assert_eq!(pair.first_observation(), Observation::Down);
}

#[tokio::test]
async fn frozen_galera_writer_needs_only_fall_with_on_down_reset() {
    for (resets, expected) in
        [(ResetPolicy::WhenDown, Observation::Down), (ResetPolicy::Never, Observation::Pending)]
    {
        let mut pair = Pair::start(ServerRole::Synced, |plan| plan.resets = resets);
        pair.time_out(0, 3);
        assert_eq!(pair.first_observation(), expected);
    }
}

#[tokio::test]
async fn refusals_and_other_databases_need_only_fall() {
    let mut galera = Pair::start(ServerRole::Synced, |_| ());
    galera.time_out(0, 2);
    galera.check(0, CheckOutcome::Refused(String::new()));
    assert_eq!(galera.first_observation(), Observation::Down);

    let mut other = Pair::start(ServerRole::Primary, |_| ());
    other.time_out(0, 3);
    assert_eq!(other.first_observation(), Observation::Down);
}

#[tokio::test]
async fn clients_wait_for_a_database_that_reports_a_restart() {
    let api = dead_backend();
    let mut pair = Pair::start(ServerRole::LockHolder, |plan| {
        (plan.failover, plan.check.port) = (FailoverPlan::NODE, Some(api.1.port()));
    });
    pair.check(0, CheckOutcome::Stated(RoleReport::Stopped, String::new()));
    let (preamble, context) = (Preamble::default(), WaitContext::default());
    let result = pair.pool.dial_waiting(client(), None, preamble, context).await;
    assert!(matches!(result, Err(WaitingDialError::Unreachable(..))), "{result:?}");

    // The next restart must not count as a continuation of this one.
    pair.pass(0, ServerRole::LockHolder);
    let lease = pair.pool.try_lease(client(), None).unwrap();
    assert!(!lease.counters().activity.is_unreachable());
}

#[tokio::test]
async fn writer_is_checked_again_after_a_shared_outage() {
    let mut pair = Pair::start(ServerRole::Primary, |_| ());
    pair.time_out(1, 3);
    pair.time_out(0, 3);
    pair.pass(1, ServerRole::Primary);
    assert_eq!(pair.first_observation(), Observation::Pending);

    // This check started before the standby recovered.
    pair.now -= Duration::from_millis(500);
    pair.time_out(0, 1);
    assert_eq!(pair.first_observation(), Observation::Pending);
    pair.time_out(0, 1);
    assert_eq!(pair.first_observation(), Observation::Down);
}

#[tokio::test]
async fn drain_spares_requests_only_if_the_writer_worked_until_then() {
    for (failures_before, expected) in [(0, None), (3, Some(CutReason::Drained))] {
        let mut pair = Pair::start(ServerRole::Primary, |_| ());
        let reasons = pair.open_session();
        pair.time_out(0, failures_before);
        pair.pool.drain([pair.servers[0].1.into()].into());
        pair.time_out(0, 1);
        pair.activate(1);
        assert_eq!(reasons(), [Some(CutReason::Drained), expected]);
        pair.time_out(0, 3);
        assert_eq!(reasons()[1].is_some(), expected.is_some());
    }
}

#[tokio::test]
async fn removal_spares_requests_only_if_the_writer_worked_until_then() {
    for (failures, expected) in
        [(0, [Some(CutReason::Drained), None]), (3, [Some(CutReason::Down); 2])]
    {
        let mut pair = Pair::start(ServerRole::Primary, |_| ());
        let reasons = pair.open_session();
        pair.time_out(0, failures);
        pair.remove_first();
        assert_eq!(reasons(), [None; 2]);
        pair.activate(1);
        assert_eq!(reasons(), expected);
    }
}

#[tokio::test]
async fn failure_that_discovery_reports_is_not_a_planned_switch() {
    let mut pair = Pair::start(ServerRole::Primary, |_| ());
    let (name, first) = (Endpoint::parse_backend("consul:db").unwrap(), pair.servers[0].1);
    let instance = serde_json::json!({ "address": first, "weight": 1, "draining": false });
    let instances = Some([serde_json::from_value::<Instance>(instance).unwrap()].into());
    pair.pool.update(Source::Admin, vec![backend(name.clone())]);
    pair.pool.inner().update_service(&name, ServiceState { instances, ..ServiceState::default() });
    pair.remove_first();
    pair.pass(0, ServerRole::Primary);
    let reasons = pair.open_session();

    let (instances, failed) = (Some([].into()), Arc::new([first].into()));
    let latest = ServiceState { instances, failed, ..ServiceState::default() };
    pair.pool.inner().update_service(&name, latest);
    assert_eq!(reasons(), [None; 2]);
    pair.activate(1);
    assert_eq!(reasons(), [Some(CutReason::Down); 2]);
}

#[tokio::test]
async fn removed_replica_is_reset_once_another_works_if_it_had_failed() {
    for (failures, expected) in [(0, None), (3, Some(CutReason::Down))] {
        let mut pair = Pair::start(ServerRole::Replica, |_| ());
        let reasons = pair.open_session();
        pair.time_out(1, 3);
        pair.time_out(0, failures);
        pair.remove_first();
        assert_eq!(reasons(), [None; 2]);
        pair.pass(1, ServerRole::Replica);
        assert_eq!(reasons(), [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn planned_switch_ends_the_remaining_requests_after_a_grace_period() {
    for is_removed in [false, true] {
        let pair = Pair::start(ServerRole::Primary, |plan| {
            (plan.check.kind, plan.role) = (None, None);
        });
        let (reasons, wake) = (pair.open_session(), Arc::new(tokio::sync::Notify::new()));
        pair.pool.wake_on_cut(Arc::clone(&wake));
        if is_removed {
            pair.remove_first();
        }
        pair.activate(1);
        wake.notified().await;
        tokio::time::sleep(Duration::from_secs(29)).await;
        assert_eq!(reasons()[1], None);
        tokio::time::timeout(Duration::from_secs(2), wake.notified()).await.unwrap();
        assert!(reasons()[1].is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn switch_timeout_changes_or_removes_the_grace_period() {
    for (timeout, elapsed, is_cut) in [(2, 3, true), (90, 60, false), (0, 3600, false)] {
        let pair = Pair::start(ServerRole::Primary, |plan| {
            (plan.check.kind, plan.role) = (None, None);
            plan.switch_timeout = Duration::from_secs(timeout);
        });
        let reasons = pair.open_session();
        pair.activate(1);
        tokio::time::sleep(Duration::from_secs(elapsed)).await;
        assert_eq!(reasons().map(|reason| reason.is_some()), [true, is_cut], "{timeout} s");
    }
}

#[tokio::test]
async fn clients_wait_for_a_planned_switch_only_if_a_standby_can_serve() {
    let pair = Pair::start(ServerRole::Primary, |plan| plan.failover = FailoverPlan::NODE);
    for (count, expects_wait) in [(1, true), (2, false)] {
        pair.pool.drain(pair.servers[..count].iter().map(|server| server.1.into()).collect());
        let (preamble, context) = (Preamble::default(), WaitContext::default());
        let result = pair.pool.dial_waiting(client(), None, preamble, context).await;
        let waits = matches!(result, Err(WaitingDialError::Unreachable(..)));
        assert_eq!(waits, expects_wait, "{result:?}");
    }
}

#[tokio::test]
async fn lone_node_is_fenced_only_if_the_host_of_the_standby_is_silent() {
    let alone = Reach { electorate: Electorate { voters: 3, connected: 1 }, responding: 1 };
    let (timeout, unreachable, refusal) = (
        CheckOutcome::TimedOut(String::new()),
        CheckOutcome::Unreachable(String::new()),
        CheckOutcome::Refused(String::new()),
    );
    for (case, role, failure, count, expected) in [
        ("partition", ServerRole::Primary, &timeout, 3, true),
        ("no route", ServerRole::Primary, &unreachable, 3, true),
        ("one lost check", ServerRole::Primary, &timeout, 1, false),
        ("stopped standby", ServerRole::Primary, &refusal, 3, false),
        ("Galera", ServerRole::Synced, &timeout, 3, false),
        ("Patroni", ServerRole::LockHolder, &timeout, 3, false),
    ] {
        let mut pair = Pair::start(role, |_| ());
        let cut_reasons = pair.open_session();
        (0..count).for_each(|_| pair.check(1, failure.clone()));
        pair.pool.update_fence(alone, time::now());
        assert_eq!(pair.pool.try_lease(client(), None).is_none(), expected, "{case}");
        assert_eq!(cut_reasons().map(|reason| reason.is_some()), [expected; 2], "{case}");
    }
}

#[tokio::test]
async fn pool_of_one_backend_is_never_fenced() {
    let mut pair = Pair::start(ServerRole::Primary, |_| ());
    pair.time_out(1, 3);
    assert!(pair.pool.may_need_fence());
    pair.pool.update(Source::Config, vec![backend(pair.servers[0].1)]);
    assert!(!pair.pool.may_need_fence());
}
