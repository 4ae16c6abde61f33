//! Pools against real sockets on loopback.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::balance::Policy;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{
    BackendKey, BackendSocket, ClientAddr, Endpoint, NodeId, NodeName, Ratio, time,
};
use tidegate_base::health::{
    CheckDuty, CheckKind, CheckPlan, CheckSharing, Condition, HealthReport, NoVotes, OutlierPlan,
    Verdict, Vote, VoteSource,
};
use tidegate_limits::Rates;
use tidegate_net::tls::{OriginatePlan, Trust};
use tidegate_net::{HeaderVersion, Resolver};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::*;

mod active_names;
mod caps;
mod checks;
mod circuit_breaker;
mod dialing;
mod dns;
mod draining;
mod ejection;
mod failover;
mod flows;
mod grpc;
mod idle;
mod last_resort;
mod permits;
mod queue;
mod reload;
mod scale;
mod selection;
mod services;
mod shared_names;
mod sources;
mod srv;
mod sticky;
mod subsets;
mod votes;
mod zones;

/// A backend that accepts and holds connections until it is stopped.
struct Server {
    address: SocketAddr,
    task: JoinHandle<()>,
    accepted: Arc<Mutex<Vec<TcpStream>>>,
}

impl Server {
    async fn start() -> Server {
        Server::start_at("127.0.0.1:0".parse().unwrap()).await
    }

    async fn start_at(address: SocketAddr) -> Server {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let connections = Arc::clone(&accepted);
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.lock().push(stream);
            }
        });
        Server { address, task, accepted }
    }

    /// Closes the listener and all connections.
    async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
        self.accepted.lock().clear();
    }
}

/// An address that refuses connections. The socket is bound but never listens, so that no other
/// test gets the port.
struct DeadBackend(tokio::net::TcpSocket, SocketAddr);

/// Reserves a loopback address that refuses connections. Field `.1` of the result is the
/// address.
fn dead_backend() -> DeadBackend {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    DeadBackend(socket, address)
}

fn client() -> ClientAddr {
    ClientAddr("127.0.0.1:1".parse().unwrap())
}

fn backend(address: impl Into<Endpoint>) -> BackendPlan {
    BackendPlan::new(address)
}

/// A round-robin plan without health checks or outlier ejection.
pub(super) fn plan(addresses: &[SocketAddr]) -> PoolPlan {
    PoolPlan {
        backends: addresses.iter().map(|&address| backend(address)).collect(),
        check: CheckPlan { kind: None, ..CheckPlan::default() },
        outlier: OutlierPlan { failures: 0, ..OutlierPlan::default() },
        ..PoolPlan::new("web")
    }
}

/// A round-robin plan with fast TCP checks.
fn checked_plan(addresses: &[SocketAddr]) -> PoolPlan {
    PoolPlan { check: fast_check(CheckKind::Tcp), ..plan(addresses) }
}

fn fast_check(kind: CheckKind) -> CheckPlan {
    CheckPlan {
        kind: Some(kind),
        interval: Duration::from_millis(50),
        timeout: Duration::from_secs(1),
        rise: 2,
        fall: 3,
        port: None,
    }
}

fn deps() -> PoolDeps {
    PoolDeps {
        resolver: Resolver::with_nameserver("127.0.0.1:1".parse().unwrap()),
        discovery: None,
        verdicts: Arc::default(),
        peers: Arc::new(NoVotes),
        permits: Arc::default(),
        shared_pacers: Arc::default(),
        loads: Arc::default(),
        circuits: Arc::default(),
        events: EventSink::default(),
    }
}

pub(super) fn start_pool(plan: PoolPlan) -> Arc<Pool> {
    Pool::start(plan, deps(), None, 1)
}

/// Dials `count` times, closing each connection immediately, and counts the dials per backend.
async fn dial_counts(pool: &Arc<Pool>, count: usize) -> HashMap<SocketAddr, usize> {
    let mut counts = HashMap::new();
    for _ in 0..count {
        let dialed = pool.dial(client(), None).await.unwrap();
        *counts.entry(dialed.lease.address().tcp().unwrap()).or_default() += 1;
    }
    counts
}

fn backend_status(pool: &Pool, address: SocketAddr) -> BackendStatus {
    let has_address =
        |backend: &BackendStatus| backend.address == Some(BackendSocket::Tcp(address));
    pool.snapshot().backends.into_iter().find(has_address).expect("a backend of this pool")
}

fn backend_state(pool: &Pool, address: SocketAddr) -> BackendState {
    backend_status(pool, address).state
}

/// Polls until `condition` is true, and panics after 10 s.
async fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    tidegate_test_support::wait::wait_within(Duration::from_secs(10), description, condition).await;
}
