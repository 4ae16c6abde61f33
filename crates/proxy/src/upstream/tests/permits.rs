//! Selection under a cluster-wide limit, on a node that holds no permits at first.

use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use tidegate_base::common::LimitId;
use tidegate_limits::{
    CapKey, OwnerClient, OwnerFuture, OwnerReply, OwnerRequest, PermitControl as _, PermitStore,
};

use super::*;

/// Grants one permit per request after a round trip, except for the backends that are full.
struct Owner {
    store: Weak<PermitStore>,
    full: Vec<CapKey>,
    requests: AtomicUsize,
}

impl OwnerClient for Owner {
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_> {
        let OwnerRequest::Permits { limit, key, cap } = request else { panic!("{request:?}") };
        let key = CapKey { limit, key };
        self.requests.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if self.full.contains(&key) {
                return OwnerReply::Refused { level: 0.0 };
            }
            self.store.upgrade().unwrap().add(key, cap, 1);
            OwnerReply::Granted { level: 0.0 }
        })
    }
}

/// Starts a pool without a queue. Other nodes have filled the first `full` of its `backends`.
fn start(policy: Policy, backends: u16, full: usize) -> (Arc<Pool>, Arc<Owner>) {
    let addresses: Vec<SocketAddr> =
        (1..=backends).map(|port| ([127, 0, 0, 1], port).into()).collect();
    let pool = start_pool(PoolPlan {
        policy,
        connection_limit: NonZeroU32::new(100),
        shared_caps: Some(LimitId(1)),
        ..plan(&addresses)
    });
    let set = pool.view().load();
    let keys =
        set.inputs().backends.iter().map(|backend| backend.shared_cap.as_ref().unwrap().key());
    let owner = Arc::new(Owner {
        store: Arc::downgrade(pool.permits()),
        full: keys.take(full).collect(),
        requests: AtomicUsize::new(0),
    });
    pool.permits().set_owner_client(owner.clone());
    drop(set);
    (pool, owner)
}

async fn select(pool: &Pool) -> Result<Lease, DialError> {
    Ok(pool.select(SelectionParams::for_client(client()), WaitContext::default())?.next().await?)
}

#[tokio::test(start_paused = true)]
async fn connections_that_wait_for_a_permit_count_as_load() {
    let (pool, _) = start(Policy::LeastConnections, 3, 0);
    let first = select(&pool).await.unwrap();
    let burst = join_all((0..29).map(|_| select(&pool))).await;
    let active: Vec<_> = pool.snapshot().backends.iter().map(|backend| backend.active).collect();
    assert_eq!(active, [10; 3]);
    drop((first, burst));
}

#[tokio::test(start_paused = true)]
async fn only_free_backend_of_a_large_pool_is_found() {
    let (pool, _) = start(Policy::WeightedRoundRobin, 200, 199);
    assert_eq!(select(&pool).await.unwrap().address().tcp().unwrap().port(), 200);
}

#[tokio::test(start_paused = true)]
async fn rejected_connections_share_the_requests_for_a_full_pool() {
    let (pool, owner) = start(Policy::WeightedRoundRobin, 50, 50);
    let results = join_all((0..100).map(|_| select(&pool))).await;
    assert!(results.iter().all(|result| matches!(result, Err(DialError::Full))));
    assert!(owner.requests.load(Ordering::Relaxed) <= 100 * 4 + 2 * 50);
    let set = pool.view().load();
    assert!(set.order().backends().all(|backend| !backend.has_permit_waiters()));
}
