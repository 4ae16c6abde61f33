//! The task that checks one backend, on the control runtime.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::PoolInner;
use crate::base::{BackendSocket, time};
use crate::net::tls::Originator;
use crate::upstream::backend::PoolBackend;
use crate::upstream::check::{CheckTarget, MysqlTransport, run_check};
use crate::upstream::plan::BackendProtocol;

/// Minimum time between two checks of a backend, whatever the configuration.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// How the checks of one backend connect.
pub(super) struct Transport {
    /// A separate check port, which gets no PROXY header.
    pub(super) port: Option<u16>,
    pub(super) tls: Option<Arc<Originator>>,
    pub(super) protocol: BackendProtocol,
}

/// Checks a backend immediately, then at every interval unless other nodes check it, and whenever
/// `check_now` is notified.
pub(super) async fn run(
    inner: Arc<PoolInner>,
    backend: Arc<PoolBackend>,
    Transport { port, tls, protocol }: Transport,
    check_now: Arc<Notify>,
) {
    let plan = &inner.plan;
    let address = &backend.counters.address;
    let name = match (backend.name.implied_host(), address.tcp()) {
        (Some(host), None) => host.to_owned(),
        (Some(host), Some(address)) => format!("{host}:{}", address.port()),
        (None, _) => backend.name.to_string(),
    };
    let separate = address
        .tcp()
        .zip(port)
        .map(|(address, port)| BackendSocket::Tcp(SocketAddr::new(address.ip(), port)));
    let target = CheckTarget {
        address: separate.as_ref().unwrap_or(address),
        name: &name,
        tcp: &plan.tcp,
        send_proxy: plan.send_proxy.filter(|_| port.is_none()),
        tls: tls.as_deref(),
        protocol,
    };
    let mut rng = SmallRng::seed_from_u64(inner.seed ^ backend.id);
    let mut transport = MysqlTransport::default();
    loop {
        let check = inner
            .check_slots
            .run(|| async { (time::now(), run_check(&plan.check, target, &mut transport).await) });
        let (started_at, outcome) = check.await;
        let now = time::now();
        inner.apply_check(address, outcome, now.saturating_duration_since(started_at), now);
        // Jitter of up to 10%, always early: nodes that started together drift apart, and a dead
        // backend is still detected within the documented time.
        let delay = plan.check.interval.mul_f64(rng.random_range(0.9..=1.0));
        tokio::select! {
            () = wait_for_next_check(&inner, address, started_at + delay.max(MIN_INTERVAL)) => {}
            () = check_now.notified() => {}
        }
    }
}

/// Waits until `at`, or indefinitely if the check is then delegated to other nodes. The caller is
/// notified when it has to take over.
async fn wait_for_next_check(inner: &PoolInner, address: &BackendSocket, at: Instant) {
    sleep_until(at.into()).await;
    if inner.is_delegated(address) {
        std::future::pending().await
    }
}
