//! Many concurrent keys in a cluster, in virtual time.

use std::net::IpAddr;
use std::time::Duration;

use rand::RngExt;
use tidegate::cluster::limits::requests::RequestId;
use tidegate::cluster::machine::Input;
use tidegate::traffic::{Consistency, Decision, LimitPlan, OwnerReply, Sharing};

use crate::fabric::{Fabric, LAN};
use crate::world::plan;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

fn client(n: u32) -> IpAddr {
    IpAddr::V4((0x0a00_0000 + n).into())
}

fn cluster(nodes: usize, plan: LimitPlan, cap: u64) -> Fabric {
    let mut fabric = Fabric::new(61, LAN);
    (fabric.limit, fabric.cap) = (Some(plan), cap);
    let mut fabric = fabric.grown(nodes);
    fabric.run(2 * SECOND);
    fabric
}

fn bytes(fabric: &Fabric) -> u64 {
    fabric.living().iter().map(|node| fabric.machine(*node).traffic().bytes_sent()).sum()
}

/// Every millisecond for `seconds`, connects `connections` random clients out of `keys` to random
/// nodes.
fn run(fabric: &mut Fabric, keys: u32, connections: u32, seconds: u32) -> u64 {
    let mut admitted = 0;
    for _ in 0..seconds * 1000 {
        for _ in 0..connections {
            let node = fabric.rng.random_range(0..fabric.hosts.len());
            let client = client(fabric.rng.random_range(0..keys));
            let limiter = fabric.hosts[node].limiter.as_ref().expect("a limit");
            admitted += u64::from(limiter.admit(client, fabric.now) == Decision::Admit);
        }
        for node in 0..fabric.hosts.len() {
            fabric.ring(node);
        }
        fabric.run(STEP);
    }
    admitted
}

#[derive(Debug)]
pub(crate) struct Crowd {
    /// Gossip traffic sent per node.
    pub(crate) bytes_per_second: f64,
    pub(crate) admitted: f64,
    /// What one bucket per key would have admitted.
    pub(crate) limit: f64,
}

/// Loads `keys` keys at five times an optimistic limit of 20/s.
pub(crate) fn saturated(keys: u32, nodes: usize, cap: u64) -> Crowd {
    let (rate, burst) = (20.0, 40.0);
    let sharing = Sharing { consistency: Consistency::Optimistic, ..Sharing::default() };
    let mut fabric = cluster(nodes, LimitPlan { sharing, ..plan(rate, burst) }, cap);
    let connections = (f64::from(keys) * rate * 5.0 / 1000.0) as u32;
    run(&mut fabric, keys, connections, 2);
    let before = bytes(&fabric);
    let seconds = 5;
    let admitted = run(&mut fabric, keys, connections, seconds) as f64;
    Crowd {
        bytes_per_second: (bytes(&fabric) - before) as f64 / f64::from(seconds) / nodes as f64,
        admitted,
        limit: f64::from(keys) * rate * f64::from(seconds),
    }
}

/// Loads `keys` keys once per second each, which is 1% of their limit. Returns the bytes sent per
/// node and second.
pub(crate) fn quiet(keys: u32, nodes: usize) -> f64 {
    let plan = LimitPlan { max_keys: keys + keys / 4, ..plan(100.0, 100.0) };
    let mut fabric = cluster(nodes, plan, 3 << 20);
    run(&mut fabric, keys, keys / 1000, 1);
    let before = bytes(&fabric);
    let seconds = 3;
    run(&mut fabric, keys, keys / 1000, seconds);
    (bytes(&fabric) - before) as f64 / f64::from(seconds) / nodes as f64
}

/// Floods a strict limit with `per_second` one-time clients across all nodes. Returns the bytes per
/// second sent by the busiest node.
pub(crate) fn strict_flood(per_second: u32, nodes: usize, cap: u64) -> f64 {
    let mut fabric = cluster(nodes, plan(5.0, 5.0), cap);
    let sent = |fabric: &Fabric| -> Vec<u64> {
        fabric.living().iter().map(|n| fabric.machine(*n).traffic().bytes_sent()).collect()
    };
    let before = sent(&fabric);
    let seconds = 3;
    let mut client_number = 0;
    for _ in 0..seconds * 1000 {
        for _ in 0..per_second / 1000 {
            client_number += 1;
            let node = fabric.rng.random_range(0..nodes);
            let limiter = fabric.hosts[node].limiter.clone().expect("a limit");
            if let Decision::Ask(ask) = limiter.admit(client(client_number), fabric.now) {
                let ticket = RequestId(client_number.into());
                fabric.input(node, Input::Request { id: ticket, request: ask });
            }
        }
        fabric.run(STEP);
        for (node, _, answer) in std::mem::take(&mut fabric.answers) {
            assert!(
                !matches!(answer, OwnerReply::Refused { .. }),
                "node {node} refused a newcomer"
            );
        }
    }
    assert!(fabric.one_view() && fabric.false_downs.is_empty(), "{}", fabric.describe_views());
    let after = sent(&fabric);
    let most = before.iter().zip(after).map(|(before, after)| after - before).max();
    most.expect("nodes") as f64 / f64::from(seconds)
}
