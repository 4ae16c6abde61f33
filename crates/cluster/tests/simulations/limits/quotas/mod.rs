//! The two invariants of exact limits under failures: a client with quota left is not rejected, and
//! used quota is not handed out again. `QUOTA_SEEDS=100` runs more random schedules.

mod changes;
mod clocks;
mod costs;
mod cut_off;
mod delays;
mod full_load;
mod harness;
mod headers;
mod leases;
mod lost_owners;
mod many_limits;
mod mass_failure;
mod messages;
mod metered;
mod overrides;
mod partitions;
mod pauses;
mod plans;
mod recalls;
mod refunds;
mod resets;
mod resizes;
mod restarts;
mod rollouts;
mod zones;

use std::num::NonZeroU32;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tidegate_cluster::machine::Input;
use tidegate_limits::{Algorithm, LimitPlan, OnPartition};

use self::harness::{Client, Harness, STEP};
use crate::fabric::{LAN, LOSSY, Links};
use crate::size::{cases, scaled};
use crate::world::plan;

const SECOND: Duration = Duration::from_secs(1);
const DAY: f64 = 86_400.0;

#[derive(Clone, Copy, Debug)]
enum Event {
    Kill,
    Freeze,
    BrokenLink,
    OneWayLink,
    Restart,
    Reload,
    Replace,
}

const GRACEFUL: [Event; 3] = [Event::Restart, Event::Reload, Event::Replace];
const FAILURES: [Event; 4] = [Event::Kill, Event::Freeze, Event::BrokenLink, Event::OneWayLink];

/// A token bucket that holds `quota` tokens and refills completely in `seconds`.
fn bucket(quota: f64, seconds: f64) -> LimitPlan {
    plan(quota / seconds, quota)
}

/// A fixed window of `quota` requests per day.
fn daily_window(quota: u32) -> LimitPlan {
    let limit = NonZeroU32::new(quota).unwrap();
    LimitPlan {
        algorithm: Algorithm::FixedWindow { limit, window: SECOND * DAY as u32 },
        ..bucket(1.0, DAY)
    }
}

/// Clients that each send somewhat more than their quota, and are then replaced by new ones.
struct Workload {
    harness: Harness,
    /// Each client, and the requests that it has left to send.
    clients: Vec<(Client, u32)>,
    last_client: u32,
    /// The requests per client of each route.
    requests: [u32; 4],
}

impl Workload {
    fn new(seed: u64, links: Links, nodes: usize) -> Self {
        let routes = vec![
            vec![bucket(100.0, DAY), bucket(50.0, 10.0)],
            vec![daily_window(40)],
            vec![bucket(60.0, 60.0)],
            vec![daily_window(1)],
        ];
        Workload::with_routes(seed, links, nodes, routes)
    }

    fn with_routes(seed: u64, links: Links, nodes: usize, routes: Vec<Vec<LimitPlan>>) -> Self {
        let clients = (0..16).map(|n| ((n % routes.len(), 0), 0)).collect();
        Workload {
            harness: Harness::new(seed, links, nodes, routes),
            clients,
            last_client: 0,
            requests: [150, 55, 90, 1],
        }
    }

    /// Sends about 250 requests per second. Clients with an even number stay on one node.
    fn run(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / STEP.as_millis() {
            let (nodes, rng) = (self.harness.serving_nodes(), &mut self.harness.fabric.rng);
            if rng.random_bool(0.25) && !nodes.is_empty() {
                let index = rng.random_range(0..self.clients.len());
                let (client, remaining) = &mut self.clients[index];
                if *remaining == 0 {
                    self.last_client += 1;
                    (client.1, *remaining) = (self.last_client, self.requests[client.0]);
                }
                *remaining -= 1;
                let choice = if client.1 % 2 == 0 { client.1 / 2 } else { rng.random() };
                self.harness.request(nodes[choice as usize % nodes.len()], *client);
            }
            self.harness.step();
        }
    }

    fn run_until(&mut self, description: &str, mut done: impl FnMut(&mut Harness) -> bool) {
        let finished = (0..3000).any(|_| {
            self.run(10 * STEP);
            done(&mut self.harness)
        });
        assert!(finished, "timeout: {description}\n{}", self.harness.fabric.describe_views());
    }

    /// Shuts `nodes` down gracefully, while the workload continues.
    fn stop(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.harness.fabric.input(*node, Input::Leaving));
        self.run(50 * STEP);
        self.run_until("the nodes exit", |harness| {
            nodes.iter().filter(|node| !harness.try_exit(**node)).count() == 0
        });
    }

    /// Applies `event` to random nodes while the workload continues, and waits for the cluster to
    /// recover.
    fn apply(&mut self, event: Event) {
        let (running, rng) = (self.harness.fabric.running_hosts(), &mut self.harness.fabric.rng);
        let pair: Vec<usize> = running.sample(rng, 2).copied().collect();
        let (node, other, duration) = (pair[0], pair[1], STEP * rng.random_range(100..5000));
        let coin_flip = rng.random_bool(0.5);
        println!(
            "{:?}: {event:?} {node} {other} {duration:?}",
            self.harness.fabric.now - self.harness.fabric.started_at
        );
        match event {
            Event::Kill => {
                self.harness.kill(node);
                self.run(duration);
                self.harness.start(node);
            }
            Event::Freeze => {
                self.harness.freeze(node, duration);
                self.run(duration);
            }
            Event::BrokenLink | Event::OneWayLink => {
                self.harness.fabric.cut(node, other);
                if matches!(event, Event::BrokenLink) {
                    self.harness.fabric.cut(other, node);
                }
                self.run(duration);
                self.harness.fabric.heal();
            }
            Event::Restart => {
                self.stop(&[node]);
                self.run(duration / 4);
                if coin_flip {
                    self.harness.discard_usage_file(node);
                }
                self.harness.start(node);
            }
            Event::Reload => {
                for node in running {
                    self.harness.reload(node, coin_flip);
                    self.run(duration / 10);
                }
            }
            Event::Replace => {
                running.iter().for_each(|_| _ = self.harness.add_node());
                self.run_until("the new nodes join", |harness| harness.is_fully_serving());
                self.stop(&running);
            }
        }
        self.run_until("all nodes are serving", |harness| harness.is_fully_serving());
        self.run(SECOND);
    }
}

/// Runs random schedules of `events` on 3 to 5 nodes, and returns each run's totals.
fn run_schedules(links: Links, events: &[Event]) -> Vec<harness::Totals> {
    run_workloads(events, |seed, nodes| Workload::new(seed, links, nodes))
}

/// Like [`run_schedules`], with the workload that `create` builds from a seed and a node count.
fn run_workloads(
    events: &[Event],
    create: impl Fn(u64, usize) -> Workload,
) -> Vec<harness::Totals> {
    let seeds = std::env::var("QUOTA_SEEDS").map_or(scaled(1, 3), |seeds| seeds.parse().unwrap());
    let run = |seed: u64| {
        let mut workload = create(seed, 3 + seed as usize % 3);
        workload.run(2 * SECOND);
        for _ in 0..8 {
            let event = *events.choose(&mut workload.harness.fabric.rng).unwrap();
            workload.apply(event);
        }
        workload.harness.finish_requests();
        let totals = workload.harness.totals;
        println!("{totals:?}");
        assert!(totals.admitted > 1000 && totals.rejected > 100, "the quotas were not reached");
        assert_eq!(totals.violations, [""; 0], "seed {seed}");
        totals
    };
    (1..=seeds).map(run).collect()
}

/// While nodes die, freeze or lose links, clients with quota left are not rejected, and used quota
/// is not granted again. `run_schedules` asserts both.
#[test]
#[ignore = "slow without optimization"]
fn failures_keep_both_invariants() {
    run_schedules(LAN, &FAILURES);
}

/// With packet loss, failures and restarts, clients with quota left are not rejected, and used
/// quota is not granted again. `run_schedules` asserts both.
#[test]
#[ignore = "slow without optimization"]
fn failures_and_graceful_changes_with_packet_loss_keep_both_invariants() {
    run_schedules(LOSSY, &[&FAILURES[..], &GRACEFUL].concat());
}

/// Restarts, reloads and node replacements cause no excess admission and no false rejection.
#[test]
#[ignore = "slow without optimization"]
fn graceful_changes_are_exact() {
    for totals in run_schedules(LAN, &GRACEFUL) {
        assert_eq!((totals.over_admitted, totals.falsely_rejected), (0, 0));
    }
}

/// Sends one request for each of `clients` clients of the first route, and returns the admissions.
fn request_all(harness: &mut Harness, clients: u32) -> u64 {
    let (before, nodes) = (harness.totals.admitted, harness.serving_nodes());
    for client in 0..clients {
        harness.request(nodes[client as usize % nodes.len()], (0, client));
        if client % 8 == 0 {
            harness.step();
        }
    }
    harness.finish_requests();
    harness.totals.admitted - before
}

/// Shuts `nodes` down gracefully, and waits until they have handed over their usage and exited.
fn stop(harness: &mut Harness, nodes: &[usize]) {
    nodes.iter().for_each(|node| harness.fabric.input(*node, Input::Leaving));
    harness.run_until("the nodes exit", |harness| {
        nodes.iter().filter(|node| !harness.try_exit(**node)).count() == 0
    });
}

/// As many clients as the limit can track use their only request of the day. No kind of restart
/// may grant any of them a second request.
#[test]
#[ignore = "release: large-scale variant"]
fn max_keys_quotas_survive_rolling_restarts_replacement_and_a_full_restart() {
    let limit = daily_window(1);
    let keys = limit.max_keys;
    let mut harness = Harness::new(7, LOSSY, 3, vec![vec![limit]]);
    assert_eq!(request_all(&mut harness, keys), u64::from(keys));
    for node in 0..3 {
        stop(&mut harness, &[node]);
        harness.discard_usage_file(node);
        harness.start(node);
        harness.run_until("the node is back", |harness| harness.is_fully_serving());
    }
    assert_eq!(request_all(&mut harness, keys), 0, "after a rolling restart");

    let new_nodes = [(); 3].map(|()| harness.add_node());
    harness.run_until("the new nodes join", |harness| harness.is_fully_serving());
    stop(&mut harness, &[0, 1, 2]);
    assert_eq!(request_all(&mut harness, keys), 0, "after all old nodes stopped");

    stop(&mut harness, &new_nodes);
    new_nodes.iter().for_each(|node| harness.start(*node));
    harness.run_until("the cluster is back", |harness| harness.is_fully_serving());
    assert_eq!(request_all(&mut harness, keys), 0, "after a full restart");
}

/// Six clients have a quota of 99 each. The isolated node of three admits a third of it (33), the
/// other side admits all 40 requests, and 26 remain after the partition heals.
#[test]
fn proportional_limit_is_divided_in_partition_and_summed_after() {
    for mut limit in cases([bucket(99.0, DAY), daily_window(99)]) {
        limit.sharing.on_partition = OnPartition::Proportional;
        let mut harness = Harness::new(8, LAN, 3, vec![vec![limit]]);
        let send = |harness: &mut Harness, node, count| {
            (0..count).map(|_| request_on(harness, node)).sum::<u64>()
        };
        harness.fabric.partition(&[0], &[1, 2]);
        harness.run_until("the partition is detected", |harness| {
            [0, 1, 2].map(|node| harness.fabric.machine(node).alive_count()) == [1, 2, 2]
        });
        assert_eq!((send(&mut harness, 0, 50), send(&mut harness, 1, 40)), (33 * 6, 40 * 6));
        harness.fabric.heal();
        harness.run_until("the partition heals", |harness| harness.is_fully_serving());
        assert_eq!(send(&mut harness, 2, 50), 26 * 6);
    }
}

/// Sends one request for each of six clients to `node`, and returns the admissions.
fn request_on(harness: &mut Harness, node: usize) -> u64 {
    let before = harness.totals.admitted;
    (0..6).for_each(|client| harness.request(node, (0, client)));
    harness.finish_requests();
    harness.totals.admitted - before
}

/// Bursts of 200 requests are mostly rejected by a limit of 5/s. The daily quota of 100 must still
/// be fully available to the admitted requests.
#[test]
#[ignore = "slow without optimization"]
fn burst_rejected_by_one_limit_consumes_nothing_from_another() {
    let mut harness = Harness::new(9, LAN, 3, vec![vec![daily_window(100), bucket(5.0, 1.0)]]);
    for _ in 0..25 {
        (0..200).for_each(|n| harness.request(n % 3, (0, 1)));
        (0..1100).for_each(|_| harness.step());
    }
    assert_eq!((harness.totals.admitted, harness.totals.falsely_rejected), (100, 0));
}

/// A request starts while quota is available, but reaches the key's owner only after three other
/// requests have used it all.
#[test]
fn queued_request_is_rejected_if_quota_runs_out() {
    let mut harness = Harness::new(10, LAN, 3, vec![vec![daily_window(3)]]);
    let delayed = harness.delayed_request(0, (0, 1));
    (0..3).for_each(|_| harness.request(0, (0, 1)));
    (0..500).for_each(|_| harness.step());
    delayed(&mut harness);
    harness.finish_requests();
    assert_eq!((harness.totals.admitted, harness.totals.rejected), (3, 1));
}

/// The new keys take turns, so each is the least used key when the next one needs room.
#[test]
fn keys_that_arrive_after_a_flood_are_limited() {
    let limit = LimitPlan { max_keys: 16, ..daily_window(20) };
    let mut harness = Harness::new(11, LAN, 3, vec![vec![limit]]);
    for client in 100..200 {
        (0..5).for_each(|_| harness.request(client as usize % 3, (0, client)));
        harness.finish_requests();
    }
    assert_eq!((0..40).map(|n| request_on(&mut harness, n % 3)).sum::<u64>(), 6 * 20);
}
