//! An open-loop load generator: connections start on schedule, regardless of earlier outcomes.
//!
//! One thread with its own runtime runs a task per connection. The task connects, waits for the
//! backend's first bytes (admitted) or EOF (rejected), and closes with a reset to avoid TIME_WAIT.
//! The client records the start and end times, so a busy host widens the interval but the interval
//! always contains the decision.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio::time::{sleep_until, timeout};

use super::arrivals::Arrival;
use crate::harness::host::Host;

/// The timeout of each client operation.
const PATIENCE: Duration = Duration::from_secs(3);
/// Maximum connections in flight, to bound file descriptors. Further arrivals are dropped locally.
const MOST_UNDER_WAY: usize = 8000;

/// The outcome of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The backend sent data.
    Admitted,
    /// Closed cleanly without data.
    Refused,
    /// Any other outcome: connection refused, reset or timeout.
    Lost,
}

/// One connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Try {
    /// The index of the target node.
    pub(crate) node: usize,
    /// How far behind schedule the connection started.
    pub(crate) late: Duration,
    /// The earliest possible time of the decision.
    pub(crate) start: Duration,
    /// The latest possible time of the decision.
    pub(crate) end: Duration,
    pub(crate) fate: Fate,
}

/// The node addresses, and which nodes receive clients. This models a load balancer in front that
/// removes dead nodes.
#[derive(Debug)]
pub(crate) struct Targets {
    addresses: Vec<SocketAddr>,
    used: Vec<AtomicBool>,
}

impl Targets {
    pub(crate) fn new(addresses: Vec<SocketAddr>) -> Targets {
        let used = addresses.iter().map(|_| AtomicBool::new(true)).collect();
        Targets { addresses, used }
    }

    /// Sets whether this node receives clients. If not, they go to the next node.
    pub(crate) fn set_used(&self, node: usize, used: bool) {
        self.used[node].store(used, Ordering::Relaxed);
    }

    fn pick(&self, wanted: usize) -> (usize, SocketAddr) {
        let all = self.addresses.len();
        let mut order = (0..all).map(|step| (wanted + step) % all);
        let node = order.find(|node| self.used[*node].load(Ordering::Relaxed)).unwrap_or(wanted);
        (node, self.addresses[node])
    }
}

/// Sends all arrivals from the host, timed from `began`. Returns when all have an outcome.
pub(crate) fn offer(
    host: &Host,
    targets: &Arc<Targets>,
    arrivals: &[Arrival],
    began: Instant,
) -> Vec<Try> {
    host.inside(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        LocalSet::new().block_on(&runtime, offer_all(targets, arrivals, began))
    })
}

async fn offer_all(targets: &Arc<Targets>, arrivals: &[Arrival], began: Instant) -> Vec<Try> {
    let under_way = Arc::new(AtomicUsize::new(0));
    let mut tasks = Vec::with_capacity(arrivals.len());
    for arrival in arrivals {
        let due = began + arrival.at;
        if due > Instant::now() {
            sleep_until(due.into()).await;
        } else if tasks.len() % 64 == 0 {
            // Let connections in flight make progress even when behind schedule.
            tokio::task::yield_now().await;
        }
        if under_way.load(Ordering::Relaxed) >= MOST_UNDER_WAY {
            continue;
        }
        under_way.fetch_add(1, Ordering::Relaxed);
        let (node, address) = targets.pick(arrival.node);
        let under_way = Arc::clone(&under_way);
        tasks.push(tokio::task::spawn_local(async move {
            let start = Instant::now();
            let fate = timeout(PATIENCE, one(address)).await.unwrap_or(Fate::Lost);
            let end = began.elapsed();
            under_way.fetch_sub(1, Ordering::Relaxed);
            let late = start.saturating_duration_since(due);
            Try { node, late, start: start.saturating_duration_since(began), end, fate }
        }));
    }
    let mut tries = Vec::with_capacity(tasks.len());
    for task in tasks {
        tries.push(task.await.expect("a client does not panic"));
    }
    tries
}

async fn one(address: SocketAddr) -> Fate {
    let Ok(mut stream) = TcpStream::connect(address).await else { return Fate::Lost };
    let fate = match stream.read(&mut [0; 64]).await {
        Ok(0) => Fate::Refused,
        Ok(_) => Fate::Admitted,
        Err(_) => Fate::Lost,
    };
    // Close with a reset. Otherwise thousands of ports would stay in TIME_WAIT for a minute.
    let _ = socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO));
    fate
}
