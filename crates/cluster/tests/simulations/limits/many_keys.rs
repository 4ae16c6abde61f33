//! Many concurrent keys in a cluster, in virtual time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::Input;
use tidegate_limits::{
    ClockOrigin, Consistency, Decision, LimitPlan, Limiter, OwnerReply, OwnerRequest, Sharing,
};

use crate::fabric::{EPOCH_MS, Fabric, LAN};
use crate::world::plan;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

/// The address of client number `n`, counting up from 10.0.0.0.
fn client(n: u32) -> IpAddr {
    IpAddr::V4((0x0a00_0000 + n).into())
}

/// Starts `nodes` nodes that share the limit `plan`, with gossip capped at `traffic_cap` bytes/s.
fn cluster(nodes: usize, plan: LimitPlan, traffic_cap: u64) -> Fabric {
    let mut fabric = Fabric::new(61, LAN);
    (fabric.limit, fabric.traffic_cap) = (Some(plan), traffic_cap);
    let mut fabric = fabric.with_nodes(nodes);
    fabric.run(2 * SECOND);
    fabric
}

fn bytes_sent(fabric: &Fabric) -> u64 {
    fabric.running_hosts().iter().map(|node| fabric.machine(*node).traffic().bytes_sent()).sum()
}

/// Random clients that connect to random nodes.
#[derive(Default)]
struct Load {
    keys: u32,
    connections_per_ms: u32,
    /// The connections that are waiting for an owner's reply.
    pending: BTreeMap<RequestId, OwnerRequest>,
    next_id: u64,
    admitted: u64,
}

impl Load {
    fn new(keys: u32, connections_per_ms: u32) -> Load {
        Load { keys, connections_per_ms, ..Load::default() }
    }

    /// Runs for `seconds`, and then until all connections are decided. Returns the number admitted.
    fn run(&mut self, fabric: &mut Fabric, seconds: u32) -> u64 {
        self.run_observed(fabric, seconds, |_, _| {})
    }

    /// Like [`Load::run`], and passes each arrival to `observe`.
    fn run_observed(
        &mut self,
        fabric: &mut Fabric,
        seconds: u32,
        mut observe: impl FnMut(IpAddr, Instant),
    ) -> u64 {
        for _ in 0..seconds * 1000 {
            for _ in 0..self.connections_per_ms {
                let node = fabric.rng.random_range(0..fabric.hosts.len());
                let client = client(fabric.rng.random_range(0..self.keys));
                observe(client, fabric.now);
                let limiter = fabric.hosts[node].limiter.as_ref().expect("a limit");
                let decision = limiter.admit(client, fabric.now);
                self.apply_decision(fabric, node, decision);
            }
            self.step(fabric);
        }
        let deadline = fabric.now + 3 * SECOND;
        while !self.pending.is_empty() {
            assert!(fabric.now < deadline, "{} connections got no reply", self.pending.len());
            self.step(fabric);
        }
        std::mem::take(&mut self.admitted)
    }

    fn step(&mut self, fabric: &mut Fabric) {
        for node in 0..fabric.hosts.len() {
            fabric.wake_if_urgent(node);
        }
        fabric.run(STEP);
        for (node, id, reply) in std::mem::take(&mut fabric.owner_replies) {
            let request = self.pending.remove(&id).expect("one reply per query");
            let limiter = fabric.hosts[node].limiter.as_ref().expect("a limit");
            let decision = limiter.answered(request, reply, fabric.now);
            self.apply_decision(fabric, node, decision);
        }
    }

    fn apply_decision(&mut self, fabric: &mut Fabric, node: usize, decision: Decision) {
        match decision {
            Decision::Admit => self.admitted += 1,
            Decision::Refuse { .. } => {}
            Decision::Ask(request) => {
                self.next_id += 1;
                let id = RequestId(self.next_id);
                self.pending.insert(id, request);
                fabric.input(node, Input::Request { id, request });
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct LoadResult {
    /// Gossip traffic sent per node.
    pub(crate) bytes_per_second: f64,
    pub(crate) admitted: f64,
    /// The number of connections that one central bucket per key would have admitted.
    pub(crate) limit: f64,
}

/// Runs `keys` clients, each at five times a limit of 20/s that nodes enforce without waiting for
/// the key's owner. Measures gossip traffic and admissions for 5 s after a warm-up.
pub(crate) fn run_saturated_keys(keys: u32, nodes: usize, traffic_cap: u64) -> LoadResult {
    let (rate, burst) = (20.0, 40.0);
    let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
    let mut fabric = cluster(nodes, LimitPlan { sharing, ..plan(rate, burst) }, traffic_cap);
    let mut load = Load::new(keys, (f64::from(keys) * rate * 5.0 / 1000.0) as u32);
    load.run(&mut fabric, 2);
    let before = bytes_sent(&fabric);
    let seconds = 5;
    let admitted = load.run(&mut fabric, seconds) as f64;
    LoadResult {
        bytes_per_second: (bytes_sent(&fabric) - before) as f64 / f64::from(seconds) / nodes as f64,
        admitted,
        limit: f64::from(keys) * rate * f64::from(seconds),
    }
}

/// Like [`run_saturated_keys`] with the default `consistency`, so `burst` selects the mode. There is
/// no warm-up, because leases are largest while the buckets are still full.
pub(crate) fn run_saturated_keys_with_defaults(
    keys: u32,
    nodes: usize,
    burst: f64,
    traffic_cap: u64,
) -> LoadResult {
    let rate = 20.0;
    let seconds = 5;
    let mut fabric = cluster(nodes, plan(rate, burst), traffic_cap);
    let origin = ClockOrigin { at: fabric.started_at, unix_ms: EPOCH_MS };
    let central = Limiter::new(plan(rate, burst), 7, 7, origin);
    let mut central_admitted = 0;
    let before = bytes_sent(&fabric);
    let mut load = Load::new(keys, (f64::from(keys) * rate * 5.0 / 1000.0) as u32);
    let admitted = load.run_observed(&mut fabric, seconds, |client, now| {
        central_admitted += u32::from(central.admit(client, now) == Decision::Admit);
    });
    LoadResult {
        bytes_per_second: (bytes_sent(&fabric) - before) as f64 / f64::from(seconds) / nodes as f64,
        admitted: admitted as f64,
        limit: f64::from(central_admitted),
    }
}

/// Loads `keys` keys once per second each, which is 1% of their limit. Returns the bytes sent per
/// node and second.
pub(crate) fn run_quiet_keys(keys: u32, nodes: usize) -> f64 {
    let plan = LimitPlan { max_keys: keys + keys / 4, ..plan(100.0, 100.0) };
    let mut fabric = cluster(nodes, plan, 3 << 20);
    let mut load = Load::new(keys, keys / 1000);
    load.run(&mut fabric, 1);
    let before = bytes_sent(&fabric);
    let seconds = 3;
    load.run(&mut fabric, seconds);
    (bytes_sent(&fabric) - before) as f64 / f64::from(seconds) / nodes as f64
}

/// Floods a strict limit with `per_second` one-time clients across all nodes. Returns the bytes per
/// second sent by the busiest node.
pub(crate) fn run_strict_flood(per_second: u32, nodes: usize, traffic_cap: u64) -> f64 {
    let mut fabric = cluster(nodes, plan(5.0, 5.0), traffic_cap);
    let bytes_by_node = |fabric: &Fabric| -> Vec<u64> {
        fabric.running_hosts().iter().map(|n| fabric.machine(*n).traffic().bytes_sent()).collect()
    };
    let before = bytes_by_node(&fabric);
    let seconds = 3;
    let (mut client_number, mut pending) = (0, BTreeMap::new());
    for _ in 0..seconds * 1000 {
        for _ in 0..per_second / 1000 {
            client_number += 1;
            let node = fabric.rng.random_range(0..nodes);
            let limiter = fabric.hosts[node].limiter.clone().expect("a limit");
            if let Decision::Ask(request) = limiter.admit(client(client_number), fabric.now) {
                let id = RequestId(client_number.into());
                pending.insert(id, (limiter, request));
                fabric.input(node, Input::Request { id, request });
            }
        }
        fabric.run(STEP);
        for (node, id, reply) in std::mem::take(&mut fabric.owner_replies) {
            assert!(!matches!(reply, OwnerReply::Refused { .. }), "node {node} refused a newcomer");
            let (limiter, request) = pending.remove(&id).expect("one reply for each request");
            limiter.answered(request, reply, fabric.now);
            fabric.wake_if_urgent(node);
        }
    }
    assert!(
        fabric.has_converged() && fabric.false_failures.is_empty(),
        "{}",
        fabric.describe_views()
    );
    let after = bytes_by_node(&fabric);
    let max_bytes = before.iter().zip(after).map(|(before, after)| after - before).max();
    max_bytes.expect("nodes") as f64 / f64::from(seconds)
}
