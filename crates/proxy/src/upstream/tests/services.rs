//! Backends from service discovery.

use tidegate_base::common::Service;
use tokio::sync::watch;

use super::*;

/// A registry in which all services have the same instances.
struct Registry(watch::Sender<ServiceState>);

impl Discovery for Registry {
    fn subscribe(&self, _: &Service) -> watch::Receiver<ServiceState> {
        self.0.subscribe()
    }
}

impl Registry {
    fn pending() -> Arc<Self> {
        Arc::new(Registry(watch::Sender::new(ServiceState::default())))
    }

    fn list(&self, instances: impl IntoIterator<Item = Instance>) {
        let instances = Some(instances.into_iter().collect());
        self.0.send_replace(ServiceState { instances, ..ServiceState::default() });
    }

    fn deps(self: &Arc<Self>) -> PoolDeps {
        PoolDeps { discovery: Some(Arc::<Registry>::clone(self)), ..deps() }
    }
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn instance(port: u16) -> Instance {
    Instance { address: address(port), name: None, weight: 1, zone: None, draining: false }
}

fn service_plan() -> PoolPlan {
    let service = Service::consul("web", None).unwrap();
    PoolPlan { backends: vec![backend(service.endpoint())], ..plan(&[]) }
}

/// The sorted ports of the next `count` selections.
fn selected_ports(pool: &Pool, count: usize) -> Vec<u16> {
    let leases = (0..count).filter_map(|_| pool.try_lease(client(), None));
    let mut ports: Vec<_> = leases.map(|lease| lease.address().tcp().unwrap().port()).collect();
    ports.sort_unstable();
    ports
}

#[tokio::test]
async fn instances_supply_weights_and_zones() {
    let (registry, mut plan) = (Registry::pending(), service_plan());
    plan.backends[0].zone = Some("default".into());
    registry.list([instance(1), Instance { weight: 2, zone: Some("a".into()), ..instance(2) }]);
    let pool = Pool::start(plan, registry.deps(), None, 1);
    assert_eq!(selected_ports(&pool, 3), [1, 2, 2]);
    let zone = |port| backend_status(&pool, address(port)).zone.unwrap().to_string();
    assert_eq!([zone(1), zone(2)], ["default", "a"]);
    registry.list([instance(1), Instance { weight: 2, zone: Some("b".into()), ..instance(2) }]);
    wait_until("the new zone", || zone(2) == "b").await;
}

#[tokio::test]
async fn draining_instance_keeps_its_connections_and_sticky_clients() {
    let registry = Registry::pending();
    registry.list([instance(1)]);
    let pool = Pool::start(service_plan(), registry.deps(), None, 1);
    let lease = pool.try_lease(client(), None).unwrap();
    registry.list([Instance { draining: true, ..instance(1) }, instance(2)]);
    wait_until("the drain", || backend_state(&pool, address(1)) == BackendState::Draining).await;
    assert_eq!(selected_ports(&pool, 2), [2, 2]);
    assert_eq!(backend_status(&pool, address(1)).active, 1);
    let sticky = lease.sticky_backend();
    let params = SelectionParams { sticky: Some(&sticky), ..SelectionParams::for_client(client()) };
    let selected = pool.select(params, WaitContext::default()).unwrap().try_next().unwrap();
    assert_eq!(selected.address(), lease.address());

    pool.drain([address(2).into()].into());
    registry.list([instance(1), instance(2)]);
    wait_until("only the operator's drain", || selected_ports(&pool, 2) == [1, 1]).await;
}

#[tokio::test]
async fn instances_are_health_checked() {
    let (registry, live, dead) = (Registry::pending(), Server::start().await, dead_backend());
    let plan = PoolPlan { check: fast_check(CheckKind::Tcp), ..service_plan() };
    let pool = Pool::start(plan, registry.deps(), None, 1);
    let port = live.address.port();
    registry.list([instance(port), instance(dead.1.port())]);
    wait_until("only the live instance", || selected_ports(&pool, 2) == [port, port]).await;
}

#[tokio::test]
async fn reload_and_upgrade_keep_the_instances_while_the_registry_fails() {
    let (registry, failing) = (Registry::pending(), Registry::pending());
    registry.list([instance(1), Instance { draining: true, ..instance(2) }]);
    failing.0.send_modify(|state| state.error = Some("forbidden".to_owned()));
    let old = Pool::start(service_plan(), registry.deps(), None, 1);
    let reloaded = Pool::start(service_plan(), failing.deps(), Some(&old), 1);
    assert_eq!(selected_ports(&reloaded, 2), [1, 1]);

    let carryover = SharedCarryover::default();
    old.export_lookups(&mut carryover.lock().lookups);
    let upgraded = Pool::start_in_node(
        service_plan(),
        carryover,
        Checker::default(),
        BackendNames::default(),
        failing.deps(),
        None::<&Pool>,
        1,
    );
    assert_eq!(selected_ports(&upgraded, 2), [1, 1]);

    let restarted = Pool::start(service_plan(), failing.deps(), None, 1);
    assert_eq!(restarted.snapshot().backends[0].last_check, "forbidden");
    old.close();
    wait_until("the end of the watch", || registry.0.is_closed()).await;
}

#[tokio::test]
async fn large_service_applies_its_last_change_and_keeps_other_backends() {
    let registry = Registry::pending();
    registry.list((1..=1000).map(instance));
    let pool = Pool::start(service_plan(), registry.deps(), None, 1);
    let kept = Arc::clone(&pool.view().load().inputs().backends[500]);
    for first in 2..=21 {
        registry.list((first..first + 1000).map(instance));
        tokio::task::yield_now().await;
    }
    let expected: Vec<u16> = (21..1021).collect();
    wait_until("the last list", || selected_ports(&pool, 1000) == expected).await;
    assert!(Arc::ptr_eq(&kept, &pool.view().load().inputs().backends[480]));
}

#[tokio::test]
async fn sticky_lookup_uses_the_name_only_if_one_instance_is_left() {
    let registry = Registry::pending();
    registry.list((1..=100).map(instance));
    let pool = Pool::start(service_plan(), registry.deps(), None, 1);
    let find = |sticky: &StickyBackend| pool.view().load().find(sticky);
    let leases: Vec<_> = (0..100).map(|_| pool.try_lease(client(), None).unwrap()).collect();
    for lease in &leases {
        let index = usize::from(lease.address().tcp().unwrap().port()) - 1;
        assert_eq!(find(&lease.sticky_backend()), Some(index));
    }
    let sticky = leases[0].sticky_backend();
    registry.list([instance(101), instance(102)]);
    wait_until("the name is ambiguous", || find(&sticky).is_none()).await;
    assert!(!leases[0].accepts_new_clients());
    registry.list([instance(102)]);
    wait_until("the name is unique", || find(&sticky) == Some(0)).await;
}

#[tokio::test]
async fn new_instance_of_a_drained_service_does_not_serve_as_a_backup() {
    let (registry, mut plan) = (Registry::pending(), service_plan());
    let primary = Service::consul("web", Some("primary")).unwrap().endpoint();
    plan.backends[0].backup = true;
    plan.backends.insert(0, backend(primary.clone()));
    registry.list([instance(1)]);
    let pool = Pool::start(plan, registry.deps(), None, 1);
    pool.drain([primary.clone()].into());
    // Both entries list the new instance before the next merge.
    for name in [service_plan().backends[0].address.clone(), primary] {
        let state =
            ServiceState { instances: Some([instance(2)].into()), ..ServiceState::default() };
        let mut pool_state = pool.inner().state.lock();
        pool_state.sources.set_service(&name, state);
    }
    pool.update(Source::Admin, vec![backend(address(3))]);
    assert_eq!(backend_state(&pool, address(2)), BackendState::Draining);
}
