//! A cluster-wide backend limit with a queue, shared by nodes of the previous release and of this build.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_test_support::origin::ScriptedOrigin;
use tidegate_test_support::wait::block_until;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::is_admitted;
use super::mixed::{Member, check_membership, start_members};
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit};

/// Each backend's limit has its own owner, so both versions almost always own some of the limits.
const BACKENDS: usize = 8;
const LIMIT: usize = 2;
/// More than all backends can take, so that every node has a queue.
const CLIENTS_PER_NODE: usize = BACKENDS * LIMIT + 1;
const REQUESTS_PER_CLIENT: usize = 15;
const SERVICE_TIME: Duration = Duration::from_millis(30);

#[derive(Default)]
struct Concurrency {
    current: usize,
    peak: usize,
}

#[test]
#[ignore = "release: needs the previous release"]
fn mixed_cluster_stays_within_backend_limit_and_serves_every_queue() {
    let requirements = [Requirement::EarlierReleases, Requirement::IdleHost];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    check_backend_limit("http", "fifo");
    check_backend_limit("http", "fair");
    check_backend_limit("tcp", "fifo");
}

fn check_backend_limit(protocol: &str, order: &str) {
    let (runtime, dir, gate) = (Runtime::new().unwrap(), temp_dir(), watch::Sender::new(false));
    let (mut addresses, mut loads) = (Vec::new(), Vec::new());
    for _ in 0..BACKENDS {
        let (origin, load) = (runtime.block_on(ScriptedOrigin::start()), Arc::default());
        addresses.push(origin.address().to_string());
        runtime.spawn(serve(origin, Arc::clone(&load), gate.subscribe()));
        loads.push(load);
    }
    let open = format!("protocol: {protocol}, backends: {addresses:?}");
    let limited = format!(
        "{open}, backend_connection_limit: {{ limit: {LIMIT}, scope: cluster }}, \
         backend_queue: {{ size: 100, timeout: 60s, order: {order} }}"
    );
    let members = start_members(dir.path(), &open, &limited);
    check_membership(&members);

    thread::scope(|scope| {
        for member in &members {
            for _ in 0..CLIENTS_PER_NODE {
                scope.spawn(move || send_requests(member, protocol));
            }
        }
        block_until("all backends are full, and all nodes have a queue", || {
            loads.iter().all(|load| load.lock().current >= LIMIT) && members.iter().all(has_queue)
        });
        gate.send_replace(true);
    });
    let peaks = Vec::from_iter(loads.iter().map(|load| load.lock().peak));
    assert_eq!(peaks, [LIMIT; BACKENDS], "{protocol}: concurrent requests at each backend");
}

fn send_requests(Member { node, limited_port, .. }: &Member, protocol: &str) {
    for _ in 0..REQUESTS_PER_CLIENT {
        let is_served = is_admitted(node, Ipv4Addr::LOCALHOST, *limited_port);
        assert!(is_served, "{protocol}: {} rejected a request", node.name);
    }
}

fn has_queue(member: &Member) -> bool {
    member.node.metric("tidegate_queued_connections", &[]).is_some_and(|queued| queued > 0.0)
}

/// Counts concurrent requests, and responds to them once `gate` is open.
async fn serve(origin: ScriptedOrigin, load: Arc<Mutex<Concurrency>>, gate: watch::Receiver<bool>) {
    loop {
        let request = origin.next().await;
        let (load, mut gate) = (Arc::clone(&load), gate.clone());
        {
            let mut load = load.lock();
            load.current += 1;
            load.peak = load.peak.max(load.current);
        }
        tokio::spawn(async move {
            let _ = gate.wait_for(|is_open| *is_open).await;
            tokio::time::sleep(SERVICE_TIME).await;
            // The next request can arrive as soon as the response is sent.
            load.lock().current -= 1;
            request.respond(200, "", "ok").await;
        });
    }
}
