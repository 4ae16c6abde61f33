//! Queues on several nodes that wait for the permits of a pool of backends.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::{KeyHash, LimitId};
use tidegate_cluster::machine::Input;
use tidegate_limits::{CapKey, PermitControl, PermitQueue, Rank, SharedCap, Waiters};

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;

const MS: Duration = Duration::from_millis(1);

/// One node's FIFO queue, whose requests accept any backend.
#[derive(Debug)]
struct NodeQueue {
    this: Weak<NodeQueue>,
    backends: Vec<Arc<SharedCap>>,
    arrivals: Mutex<VecDeque<Instant>>,
    /// The arrival time and the backend of each request that has just received a permit.
    started: Mutex<Vec<(Instant, usize)>>,
}

impl PermitQueue for NodeQueue {
    fn permits_added(&self) {
        let mut arrivals = self.arrivals.lock().unwrap();
        for (index, backend) in self.backends.iter().enumerate() {
            while !arrivals.is_empty() && backend.acquire() {
                self.started.lock().unwrap().push((arrivals.pop_front().unwrap(), index));
            }
        }
        let count = arrivals.len() as u32;
        let waiters = arrivals.front().map(|since| Waiters { count, best: Rank::fifo(*since) });
        for backend in &self.backends {
            backend.set_waiters(self.this.clone(), waiters);
        }
    }
}

struct RunningRequest {
    ends_at: Instant,
    host: usize,
    backend: usize,
}

/// Clients that send their next request as soon as the previous one has ended.
struct Simulation {
    fabric: Fabric,
    slots_per_backend: u32,
    queues: Vec<Arc<NodeQueue>>,
    running: Vec<RunningRequest>,
}

impl Simulation {
    /// Node 0 has three clients per slot, and every other node has one client.
    fn new(links: Links, nodes: usize, backends: u32, slots_per_backend: u32) -> Self {
        let mut fabric = Fabric::cluster(74, links, nodes);
        fabric.run(4000 * MS);
        let mut queues = Vec::new();
        for host in 0..nodes {
            let keys = (0..backends).map(|n| CapKey { limit: LimitId(5), key: KeyHash(n.into()) });
            let permits = &fabric.hosts[host].permits;
            let clients = if host == 0 { 3 * backends * slots_per_backend } else { 1 };
            let queue = Arc::new_cyclic(|this| NodeQueue {
                this: this.clone(),
                backends: keys.map(|key| permits.shared_cap(key, slots_per_backend)).collect(),
                arrivals: Mutex::new(vec![fabric.now; clients as usize].into()),
                started: Mutex::default(),
            });
            queue.permits_added();
            queues.push(queue);
        }
        Simulation { fabric, slots_per_backend, queues, running: Vec::new() }
    }

    /// Runs requests that take `mean_ms` on average. Returns the wait of each request, by node.
    fn run(&mut self, duration_ms: u32, mean_ms: u32) -> Vec<Vec<Duration>> {
        let mut waits = vec![Vec::new(); self.queues.len()];
        for _ in 0..duration_ms {
            self.fabric.run(MS);
            let now = self.fabric.now;
            for request in self.running.extract_if(.., |request| request.ends_at <= now) {
                let queue = &self.queues[request.host];
                queue.backends[request.backend].release();
                queue.arrivals.lock().unwrap().push_back(now);
                queue.permits_added();
                self.fabric.input(request.host, Input::Urgent);
            }
            for (host, queue) in self.queues.iter().enumerate() {
                for (since, backend) in queue.started.lock().unwrap().drain(..) {
                    waits[host].push(now - since);
                    let ends_at =
                        now + MS * self.fabric.rng.random_range(mean_ms / 2..=mean_ms * 3 / 2);
                    self.running.push(RunningRequest { ends_at, host, backend });
                }
            }
            for backend in &self.queues[0].backends {
                // The connections of a dead process are closed.
                let running = self.fabric.hosts.iter().filter(|host| host.machine.is_some());
                let usage = running.filter_map(|host| host.permits.usage(backend.key()));
                assert!(usage.map(|usage| usage.held).sum::<u32>() <= self.slots_per_backend);
            }
        }
        waits
    }
}

fn mean_seconds(waits: &[Duration]) -> f64 {
    waits.iter().sum::<Duration>().as_secs_f64() / waits.len() as f64
}

#[test]
fn clients_of_a_busy_node_and_of_quiet_nodes_wait_equally_long() {
    for (links, nodes, backends, slots) in cases([
        (LAN, 3, 2, 2),
        (LAN, 6, 8, 1),
        (LAN, 10, 1, 20),
        (LAN, 3, 100, 1),
        (LOSSY, 6, 4, 3),
    ]) {
        let mut sim = Simulation::new(links, nodes, backends, slots);
        sim.run(2000, 200);
        let waits = sim.run(10_000, 200);
        let means: Vec<f64> = waits.iter().map(|waits| mean_seconds(waits)).collect();
        let utilization = waits.concat().len() as f64 / f64::from(50 * backends * slots);
        println!(
            "{nodes} nodes, {backends} x {slots} slots: {utilization:.2} used, waits {means:.3?}"
        );
        assert!(means.iter().all(|mean| (0.85..1.15).contains(&(mean / means[0]))), "{means:?}");
        assert!(utilization > 0.93, "{utilization}");
    }
}

#[test]
fn short_requests_keep_the_slots_busy_and_starve_no_node() {
    let mut sim = Simulation::new(LAN, 3, 4, 4);
    sim.run(1000, 6);
    let waits = sim.run(3000, 6);
    let utilization = waits.concat().len() as f64 / (500.0 * 16.0);
    let means: Vec<f64> = waits.iter().map(|waits| mean_seconds(waits)).collect();
    println!("{utilization:.2} used, waits {means:.3?}");
    assert!(utilization > 0.93, "{utilization}");
    assert!(means.iter().all(|mean| *mean < means[0] + 0.025), "{means:?}");
}

#[test]
fn dead_node_with_the_oldest_waiters_receives_no_permits() {
    for dead in cases([1, 2]) {
        let mut sim = Simulation::new(LAN, 3, 8, 1);
        sim.run(1000, 100);
        sim.queues[dead].arrivals.lock().unwrap().extend([sim.fabric.now; 50]);
        sim.queues[dead].permits_added();
        sim.run(100, 100);
        sim.fabric.kill(dead);
        sim.running.retain(|request| request.host != dead);
        sim.run(1000, 100);
        // The dead node had at most one of the eight slots.
        let served = sim.run(2000, 100).concat().len();
        assert!(served > 6 * 20, "{served}");
    }
}
