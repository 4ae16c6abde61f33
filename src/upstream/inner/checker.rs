//! The task that checks one backend, on the control runtime.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::PoolInner;
use crate::base::time;
use crate::upstream::backend::PoolBackend;
use crate::upstream::check::{MysqlTransport, Target, check};

/// Least pause between two checks of a backend, whatever the plan says.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Checks one backend: at once, then every interval unless other nodes do, and whenever it is
/// poked.
pub(super) async fn run(inner: Arc<PoolInner>, backend: Arc<PoolBackend>, poke: Arc<Notify>) {
    let plan = &inner.plan;
    let address = backend.counters.address;
    let name = backend.name.to_string();
    let target = Target {
        address,
        name: &name,
        tcp: &plan.tcp,
        send_proxy: plan.send_proxy,
        tls: backend.tls.as_deref(),
        protocol: plan.protocol,
    };
    let mut rng = StdRng::seed_from_u64(inner.seed ^ backend.id);
    let mut transport = MysqlTransport::default();
    loop {
        let began = time::now();
        let found = check(&plan.check, target, &mut transport).await;
        let now = time::now();
        inner.apply_check(address, found, now.saturating_duration_since(began), now);
        // Up to a tenth early, never late: nodes that started together drift apart, and a dead
        // backend is found within the promised time.
        let pause = plan.check.interval.mul_f64(rng.random_range(0.9..=1.0));
        tokio::select! {
            () = next_check(&inner, address, began + pause.max(MIN_INTERVAL)) => {}
            () = poke.notified() => {}
        }
    }
}

/// Waits until the next check is due; for ever when other nodes check by then: this node is poked
/// when it is to check again.
async fn next_check(inner: &PoolInner, address: SocketAddr, at: Instant) {
    sleep_until(at.into()).await;
    if inner.delegated(address) {
        std::future::pending().await
    }
}
