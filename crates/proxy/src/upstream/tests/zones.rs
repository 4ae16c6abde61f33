//! Zone-aware selection. The tests never yield, so the rates keep their initial values.

use super::*;

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// A node in zone `a`, with port 1 in its zone and port 2 in zone `b`.
fn zoned_plan() -> PoolPlan {
    let zoned =
        |port, zone: &str| BackendPlan { zone: Some(zone.into()), ..backend(address(port)) };
    let backends = vec![zoned(1, "a"), zoned(2, "b")];
    PoolPlan { backends, prefer_zone: true, local_zone: Some("a".into()), ..plan(&[]) }
}

/// Starts a pool that has a peer with equal traffic in zone `b`.
fn start_with_peer(plan: PoolPlan) -> Arc<Pool> {
    let peer = start_pool(PoolPlan { local_zone: Some("b".into()), ..plan.clone() });
    let pool = start_pool(plan);
    let rows = |pool: &Pool| pool.inner().deps.loads.entries();
    for sent in rows(&peer) {
        for row in rows(&pool).iter().filter(|row| row.key == sent.key) {
            row.loads[0].update_elsewhere(sent.own.into(), 0.5);
        }
    }
    pool
}

/// How many of 1,000 clients get the backend in zone `a`.
fn local_count(pool: &Pool) -> usize {
    let clients = (0..1000_u32).map(|ip| ClientAddr((ip.to_be_bytes(), 1).into()));
    let leases = clients.map(|client| pool.try_lease(client, None).unwrap());
    leases.filter(|lease| lease.address().tcp() == Some(address(1))).count()
}

#[tokio::test]
async fn even_traffic_stays_in_its_zone_across_a_reload() {
    for policy in [Policy::WeightedRoundRobin, Policy::LeastConnections, Policy::PeakEwma] {
        let pool = start_with_peer(PoolPlan { policy, ..zoned_plan() });
        assert_eq!(local_count(&pool), 1000);
        let reloaded = Pool::start(zoned_plan(), pool.inner().deps.clone(), Some(&pool), 2);
        assert_eq!(local_count(&reloaded), 1000);
    }
}

#[tokio::test]
async fn node_with_all_the_traffic_spills_the_excess() {
    let count = local_count(&start_pool(zoned_plan()));
    assert!((545..645).contains(&count), "{count}");
}

#[tokio::test]
async fn full_or_drained_zone_falls_back_to_other_zones() {
    let pool = start_with_peer(PoolPlan { connection_limit: NonZeroU32::new(1), ..zoned_plan() });
    let lease = pool.try_lease(client(), None).unwrap();
    assert_eq!(local_count(&pool), 0);
    drop(lease);
    pool.drain([address(1).into()].into());
    assert_eq!(local_count(&pool), 0);
}

#[tokio::test]
async fn udp_flow_leaves_its_zone_only_after_a_failure() {
    let pool = start_with_peer(zoned_plan());
    let select = |tried: &[BackendSocket]| {
        pool.select_for_flow(client(), tried, true, tidegate_base::common::time::now())
            .unwrap()
            .0
            .address()
    };
    assert!((0..20).all(|_| select(&[]) == address(1)));
    assert_eq!(select(&[BackendSocket::Tcp(address(1))]), address(2));
}

#[tokio::test]
async fn consistent_hashing_ignores_zones() {
    let plan = PoolPlan { policy: Policy::ConsistentHash, ..zoned_plan() };
    let without_zones = start_pool(PoolPlan { prefer_zone: false, ..plan.clone() });
    assert_eq!(local_count(&start_with_peer(plan)), local_count(&without_zones));
}

#[tokio::test]
async fn inherited_rate_is_published_and_continues_the_average() {
    let pool = start_pool(zoned_plan());
    pool.inherit_zone_rate(2560);
    assert_eq!(pool.zone_rate(), Some(2560));
    let later = tidegate_base::common::time::now() + Duration::from_secs(1);
    pool.inner().zone_demand.as_ref().unwrap().sample(later);
    assert!((1000..2560).contains(&pool.zone_rate().unwrap()));
}
