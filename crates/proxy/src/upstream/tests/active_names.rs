//! The active backend keeps its identity when its address changes.

use tidegate_base::health::active::{Choice, NameId, Observation, WriterMark, WriterMarks};
use tidegate_base::health::{Role, ServerRole};
use tidegate_net::resolver::SrvRecord;

use super::*;
use crate::upstream::health_checks::check::CheckOutcome;
use crate::upstream::health_checks::checker::CheckedPool as _;
use crate::upstream::sources::discovery::{Instance, ServiceState};

fn name() -> Endpoint {
    "db.test:5432".parse().unwrap()
}

fn address(octet: u8) -> SocketAddr {
    ([127, 0, 3, octet], 5432).into()
}

/// A pool with a standby at `address(9)`. Lookups of `listed` fail, so the test supplies them.
fn start(listed: Endpoint, role: Option<Role>) -> Arc<Pool> {
    let backends = vec![backend(address(9)), backend(listed)];
    start_pool(PoolPlan { backends, role, active_standby: true, ..plan(&[]) })
}

fn resolve(pool: &Pool, octets: &[u8]) {
    let addresses = octets.iter().map(|octet| backend(address(*octet)));
    pool.update(Source::Lookup(name()), addresses.collect());
}

/// Chooses the second backend, which must have this `name`.
fn choose(pool: &Pool, name: &str) {
    let id = pool.active_view().candidates[1].id;
    pool.follow_choice(Choice { name: Some(NameId::new(name)), ..Choice::first(id) });
}

fn selected(pool: &Pool) -> Option<SocketAddr> {
    pool.try_lease(client(), None)?.address().tcp()
}

#[tokio::test]
async fn new_address_keeps_the_choice_and_ends_the_old_connections() {
    let pool = start(name(), None);
    resolve(&pool, &[1]);
    choose(&pool, "db.test:5432");
    let (started_at, lease) = (time::now(), pool.try_lease(client(), None).unwrap());
    let is_cut = || lease.cut_reason(|| started_at).is_some();
    for (octets, expected) in [(&[2, 1][..], Some(1)), (&[], None), (&[1], Some(1))] {
        resolve(&pool, octets);
        assert_eq!((selected(&pool), is_cut()), (expected.map(address), false), "{octets:?}");
    }
    resolve(&pool, &[2]);
    assert_eq!((selected(&pool), is_cut()), (Some(address(2)), true));
    assert_eq!(pool.active_address(), Some(BackendSocket::Tcp(address(2))));
}

#[tokio::test]
async fn new_address_serves_only_after_it_has_reported_its_role() {
    let pool = start(name(), Some(Role::Primary));
    let report_primary = |octet| {
        let mut state = pool.inner().state.lock();
        let entry = state.find(&BackendSocket::Tcp(address(octet))).unwrap();
        entry.health.role = Some(ServerRole::Primary);
        pool.inner().publish_if_changed(&mut state, time::now(), false);
    };
    resolve(&pool, &[1]);
    report_primary(1);
    choose(&pool, "db.test:5432");
    assert_eq!(selected(&pool), Some(address(1)));

    resolve(&pool, &[2]);
    let view = pool.active_view();
    let observation = view.candidate(view.active().unwrap()).unwrap().observation;
    assert_eq!((selected(&pool), observation), (None, Observation::Pending));
    report_primary(2);
    assert_eq!(selected(&pool), Some(address(2)));
}

#[tokio::test]
async fn new_address_is_down_only_after_fall_checks() {
    let backends = vec![backend(address(9)), backend(name())];
    let plan = PoolPlan { backends, active_standby: true, ..checked_plan(&[]) };
    let fall = plan.check.fall;
    let pool = start_pool(plan);
    resolve(&pool, &[1]);
    choose(&pool, "db.test:5432");
    resolve(&pool, &[2]);
    for count in 1..=u64::from(fall) {
        let (outcome, now) =
            (CheckOutcome::Refused(String::new()), time::now() + Duration::from_secs(count));
        pool.inner().apply_check(&BackendSocket::Tcp(address(2)), outcome, Duration::ZERO, now);
        let view = pool.active_view();
        let observation = view.candidate(view.active().unwrap()).unwrap().observation;
        assert_eq!(observation == Observation::Down, count == u64::from(fall), "check {count}");
    }
}

#[tokio::test]
async fn addresses_of_one_name_are_separate_backends() {
    let pool = start(name(), None);
    resolve(&pool, &[1, 2]);
    assert!(pool.active_view().names.is_empty());
}

#[tokio::test]
async fn srv_target_keeps_the_choice() {
    let listed = Endpoint::srv("_db._tcp.test").unwrap();
    let pool = start(listed.clone(), None);
    let list = |octets: [u8; 2]| {
        let record = |(target, octet): (&str, u8)| SrvRecord {
            priority: 0,
            target: target.into(),
            port: 5432,
            weight: 1,
            addresses: vec![address(octet).ip()],
        };
        pool.inner().update_srv(
            &listed,
            ["A.test.", "b.test."].into_iter().zip(octets).map(record).collect(),
        );
    };
    list([1, 2]);
    choose(&pool, "a.test:5432");
    list([3, 1]);
    assert_eq!(selected(&pool), Some(address(3)));
}

#[tokio::test]
async fn discovered_instance_keeps_the_choice() {
    let listed = Endpoint::parse_backend("consul:db").unwrap();
    let pool = start(listed.clone(), None);
    let list = |instances: [(&str, u8); 2]| {
        let instances = instances.map(|(name, octet)| Instance {
            address: address(octet),
            name: Some(NameId::new(name)),
            weight: 1,
            zone: None,
            draining: false,
        });
        let state = ServiceState { instances: Some(instances.into()), ..ServiceState::default() };
        pool.inner().update_service(&listed, state);
    };
    list([("a", 1), ("b", 2)]);
    choose(&pool, "a");
    list([("b", 1), ("a", 3)]);
    assert_eq!(selected(&pool), Some(address(3)));
}

/// Reports that the host name `listed` resolves to `address`.
fn resolve_name(pool: &Pool, listed: &str, address: SocketAddr) {
    pool.update(Source::Lookup(listed.parse().unwrap()), vec![backend(address)]);
}

#[tokio::test]
async fn edited_name_keeps_the_choice_on_a_node_with_its_own_address() {
    let (old, new) = ("db.test:5432", "db.example.test:5432");
    // The stored address is the one that the other nodes use.
    let choice = |version, name| Choice { version, backend: 7, name: Some(NameId::new(name)) };
    let before = start(name(), None);
    resolve(&before, &[1]);
    before.follow_choice(choice(1, old));

    let backends = vec![backend(address(9)), backend(new.parse::<Endpoint>().unwrap())];
    let edited = PoolPlan { backends, active_standby: true, ..plan(&[]) };
    let after = Pool::start(edited, deps(), Some(&before), 2);
    resolve_name(&after, new, address(1));
    after.follow_choice(choice(1, old));
    assert_eq!(selected(&after), Some(address(1)));
    assert!(after.active_view().candidates.iter().all(|candidate| !candidate.is_withdrawn));

    // The other nodes can also be edited first.
    before.follow_choice(choice(2, new));
    assert_eq!(selected(&before), Some(address(1)));
}

#[tokio::test]
async fn address_with_the_role_stays_active_when_dns_swaps_the_names() {
    let (primary, replica) = ("primary.test:5432", "replica.test:5432");
    // The pool has no health check and dials nothing.
    let [former, promoted] = [1, 2].map(|octet| SocketAddr::from(([192, 0, 2, octet], 5432)));
    let backends = [primary, replica].map(|name| backend(name.parse::<Endpoint>().unwrap())).into();
    let role = Some(Role::Primary);
    let pool = start_pool(PoolPlan { backends, role, active_standby: true, ..plan(&[]) });
    resolve_name(&pool, primary, former);
    resolve_name(&pool, replica, promoted);
    let socket = BackendSocket::Tcp(promoted);
    pool.inner().state.lock().find(&socket).unwrap().health.role = Some(ServerRole::Primary);
    choose(&pool, replica);

    for (listed, address) in [(primary, promoted), (replica, former)] {
        resolve_name(&pool, listed, address);
        assert_eq!(selected(&pool), Some(promoted), "after {listed} has changed");
    }
    assert_eq!(pool.active_address(), Some(socket));
}

#[tokio::test]
async fn new_stored_address_triggers_one_lookup() {
    let pool = start(name(), None);
    resolve(&pool, &[1]);
    choose(&pool, "db.test:5432");
    let refresh = Arc::new(tokio::sync::Notify::new());
    pool.inner().state.lock().lookup_tasks.get_mut(&name()).unwrap().refresh = Arc::clone(&refresh);
    let moved = Choice { version: 2, backend: 7, ..pool.active_view().choice.unwrap() };
    for expected in [true, false] {
        pool.follow_choice(moved);
        assert_eq!(std::pin::pin!(refresh.notified()).enable(), expected);
    }
}

#[tokio::test]
async fn marked_server_does_not_replace_a_writer_that_has_left_dns() {
    let (backends, role) = (vec![backend(address(9)), backend(name())], Some(Role::Primary));
    let base = PoolPlan { active_standby: true, expects_one_primary: true, ..plan(&[]) };
    let pool = start_pool(PoolPlan { backends, role, ..base });
    resolve(&pool, &[1, 2]);
    let marked = BackendSocket::Tcp(address(9));
    pool.inner().state.lock().find(&marked).unwrap().health.role = Some(ServerRole::Primary);
    let ids: Vec<_> = pool.active_view().candidates.iter().map(|candidate| candidate.id).collect();
    pool.follow_choice(Choice::first(ids[1]));
    let marks = WriterMarks::from([(ids[0], WriterMark::Returned)]);
    for octets in [&[2][..], &[]] {
        resolve(&pool, octets);
        assert_eq!(pool.marked_view(&marks).candidates[0].observation, Observation::Down);
    }
    pool.update(Source::Config, vec![backend(address(9))]);
    assert_eq!(pool.excluded_successors(&marks), []);
}
