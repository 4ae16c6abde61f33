//! Accuracy targets for cluster-wide limits, in virtual time with the real limiter and gossip. Each
//! test checks some targets on three and ten nodes.
//!
//! This command writes the full table, with more nodes, other intervals and lossy links, to
//! `docs/internals/limits.md`:
//!
//! `cargo test --profile sim --test simulations -- --ignored generate_accuracy_table`

use std::fmt::Write as _;
use std::num::NonZeroU32;
use std::time::Duration;

use tidegate_cluster::Profile;
use tidegate_cluster::limits::sync::REPORT_INTERVAL;
use tidegate_limits::{Algorithm, Consistency, LimitPlan, OnPartition, Sharing};

use crate::fabric::{LAN, LOSSY, Links};
use crate::limits::many_keys;
use crate::scenarios::{Pattern, Topology};
use crate::size::cases;
use crate::world::{BURST, RATE, World, even_demand, plan};

const SECOND: Duration = Duration::from_secs(1);
/// A monthly quota, and a demand per second that uses it up in 20 s. Both are large enough for
/// nodes to have large leases.
const QUOTA: f64 = 6000.0;
const BUSY_DEMAND: f64 = 300.0;

/// A 50 ms round trip with 2% loss.
const WAN: Links = Links {
    loss: 0.02,
    duplication: 0.001,
    latency: Duration::from_millis(24),
    jitter: Duration::from_millis(2),
};

/// A topology of `nodes` nodes on a lossless LAN, with optimistic limits.
fn lan(nodes: usize) -> Topology {
    Topology {
        nodes,
        links: LAN,
        interval: REPORT_INTERVAL,
        profile: Profile::Lan,
        consistency: Consistency::Optimistic,
        seed: 1,
    }
}

fn lossy_lan(nodes: usize) -> Topology {
    Topology { links: LOSSY, ..lan(nodes) }
}

/// Prints the fractions `actual` and `max` as percentages, and asserts that `actual <= max`.
#[track_caller]
fn assert_at_most(label: &str, actual: f64, max: f64) {
    println!("{label}: {:+.2} % (at most {:+.2} %)", actual * 100.0, max * 100.0);
    assert!(actual <= max, "{label}: {actual} is above {max}");
}

/// At three times the limit, the cluster admits the limit to within 1%, or 2% with packet loss.
#[test]
fn steady_overload_admits_the_limit() {
    for (topology, max) in
        cases([(lan(3), 0.01), (lan(10), 0.01), (lossy_lan(3), 0.02), (lossy_lan(10), 0.02)])
    {
        let (share, counts) = topology.steady_overload();
        assert_at_most(&format!("{} nodes steady", topology.nodes), (share - 1.0).abs(), max);
        assert!(counts.fairness_index() >= 0.95, "fairness {}", counts.fairness_index());
    }
}

#[test]
#[ignore = "slow without optimization"]
fn overshoot_is_bounded_for_every_demand_pattern() {
    for topology in [lan(3), lan(10)] {
        for pattern in Pattern::ALL {
            let ((worst_1s, worst_10s), counts) = topology.overload(pattern);
            let label = format!("{} nodes, {}", topology.nodes, pattern.name());
            let max = match pattern {
                Pattern::Skew => 0.15,
                // Each burst starts from idle, as in a flash crowd.
                Pattern::OnOff => 0.10,
                Pattern::Even | Pattern::Shift => 0.08,
            };
            assert_at_most(&format!("{label}, worst second"), worst_1s, max);
            assert_at_most(&format!("{label}, worst ten"), worst_10s, 0.02);
            if matches!(pattern, Pattern::Even | Pattern::Skew) {
                assert!(
                    counts.fairness_index() >= 0.95,
                    "{label}: fairness {}",
                    counts.fairness_index()
                );
            }
        }
    }
}

#[test]
fn flash_crowd_overshoot_is_bounded() {
    for topology in cases([lan(3), lan(10)]) {
        for (multiplier, max) in cases([(10.0, 0.10), (100.0, 0.20)]) {
            let (worst_1s, worst_10s) = topology.flash_crowd(multiplier);
            let label = format!("{} nodes, {multiplier} times at once", topology.nodes);
            assert_at_most(&format!("{label}, worst second"), worst_1s, max);
            assert_at_most(&format!("{label}, worst ten"), worst_10s, 0.02);
        }
    }
}

#[test]
fn demand_below_limit_is_never_rejected() {
    for topology in cases([lan(3), lan(10)]) {
        for pattern in cases(Pattern::ALL) {
            let counts = topology.below_limit(pattern);
            assert!(counts.arrived > 4000);
            assert_eq!(counts.rejected, 0, "{} nodes, {}", topology.nodes, pattern.name());
        }
        let counts = topology.bursts();
        assert_eq!(
            (counts.arrived, counts.rejected),
            (2000, 0),
            "bursts over {} nodes",
            topology.nodes
        );
    }
}

/// The accuracy targets also apply if nodes report their usage every 100, 500 or 1000 ms.
#[test]
#[ignore = "slow without optimization"]
fn targets_are_met_for_every_report_interval() {
    for interval in [100, 500, 1000].map(Duration::from_millis) {
        let topology = Topology { interval, ..lan(10) };
        let (share, _) = topology.steady_overload();
        assert_at_most(&format!("{interval:?} steady"), (share - 1.0).abs(), 0.01);
        let ((worst_1s, worst_10s), _) = topology.overload(Pattern::Even);
        assert_at_most(&format!("{interval:?} worst second"), worst_1s, 0.08);
        assert_at_most(&format!("{interval:?} worst ten"), worst_10s, 0.02);
        let (worst_1s, _) = topology.flash_crowd(10.0);
        assert_at_most(&format!("{interval:?} flash"), worst_1s, 0.10);
        assert_eq!(topology.below_limit(Pattern::Skew).rejected, 0, "{interval:?}");
    }
}

#[test]
#[ignore = "slow without optimization"]
fn healed_partition_converges_without_false_rejections() {
    for topology in [lan(3), lan(10)] {
        let (partitioned, healed, _) = topology.partition(0.8, Sharing::default());
        assert_at_most("refused while apart", partitioned.false_rejection_rate(), 0.0);
        assert_at_most("refused after it healed", healed.false_rejection_rate(), 0.001);
        let elapsed = topology.convergence_time();
        println!("{} nodes converged {elapsed:?} after the heal", topology.nodes);
        assert!(elapsed <= Duration::from_millis(2500), "{elapsed:?}");
    }
}

/// By default, each side of a partition admits the full limit. With `on_partition: proportional`,
/// both sides together exceed the limit by at most 35%.
#[test]
#[ignore = "slow without optimization"]
fn each_partition_enforces_full_or_proportional_limit() {
    for topology in [lan(4), lan(10)] {
        let (partitioned, healed, _) = topology.partition(3.0, Sharing::default());
        // Covers both sides for ten seconds. The tolerance allows for a burst at either end.
        assert_at_most("each side", partitioned.admitted as f64 / (20.0 * RATE) - 1.0, 0.002);
        assert!(
            healed.fairness_index() >= 0.95,
            "fairness after the heal {}",
            healed.fairness_index()
        );
        assert_at_most("both sides in proportion", topology.proportional_partition(), 0.35);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn limit_stays_accurate_when_owner_is_killed() {
    for topology in [lan(3), lan(10)] {
        let ((worst_1s, worst_10s), _) = topology.owner_killed(2.0);
        assert_at_most(
            &format!("{} nodes, owner killed, worst second", topology.nodes),
            worst_1s,
            0.10,
        );
        assert_at_most(
            &format!("{} nodes, owner killed, worst ten", topology.nodes),
            worst_10s,
            0.03,
        );
        let (_, counts) = topology.owner_killed(0.8);
        assert_at_most("refused below the limit", counts.false_rejection_rate(), 0.01);
    }
    // Each node has so little usage that it rarely reports. Late reports of tokens that have
    // already refilled must not cause rejections.
    assert_eq!(lan(50).owner_killed(0.8).1.rejected, 0);
}

#[test]
#[ignore = "slow without optimization"]
pub(crate) fn limit_stays_accurate_when_owner_leaves() {
    for topology in [lan(3), lan(10)] {
        let ((worst_1s, worst_10s), _) = topology.owner_left(2.0);
        assert_at_most(
            &format!("{} nodes, owner left, worst second", topology.nodes),
            worst_1s,
            0.08,
        );
        assert_at_most(
            &format!("{} nodes, owner left, worst ten", topology.nodes),
            worst_10s,
            0.02,
        );
        let (_, counts) = topology.owner_left(0.8);
        assert_eq!(counts.false_rejection_rate(), 0.0, "{} nodes", topology.nodes);
    }
}

#[test]
fn limit_stays_accurate_when_node_joins() {
    for topology in cases([lan(3), lan(10)]) {
        assert_at_most(
            &format!("{} nodes and one more", topology.nodes),
            topology.late_join(),
            0.10,
        );
    }
}

#[test]
#[ignore = "slow without optimization"]
pub(crate) fn fixed_window_is_shared_by_all_nodes() {
    let limit = NonZeroU32::new(1000).expect("not zero");
    let algorithm = Algorithm::FixedWindow { limit, window: Duration::from_secs(1) };
    for topology in [lan(3), lan(10)] {
        let (overshoot, below_limit) = topology.fixed_window(algorithm, 1000.0);
        assert_at_most(&format!("{} nodes, fullest window", topology.nodes), overshoot, 0.08);
        assert_eq!(below_limit.rejected, 0);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn leased_limit_stays_accurate_through_failures() {
    for topology in [lan(3), lan(10)].map(Topology::with_defaults) {
        for scenario in [Topology::owner_killed, Topology::owner_left] {
            let ((worst_1s, worst_10s), _) = scenario(&topology, 2.0);
            assert_at_most("worst second", worst_1s, 0.10);
            assert_at_most("worst ten seconds", worst_10s, 0.02);
        }
    }
    let topology = lan(3).with_defaults();
    assert_at_most("owner killed", topology.owner_killed(0.8).1.false_rejection_rate(), 0.001);
    let (partitioned, healed, _) = topology.partition(0.8, Sharing::default());
    assert_at_most("partitioned", partitioned.false_rejection_rate(), 0.0);
    assert_at_most("healed", healed.false_rejection_rate(), 0.001);
    assert_at_most("join", topology.late_join(), 0.10);
    let (share, _) = lossy_lan(3).with_defaults().steady_overload();
    assert_at_most("packet loss", (share - 1.0).abs(), 0.02);
}

#[test]
#[ignore = "slow without optimization"]
fn each_partition_enforces_full_or_proportional_leased_limit() {
    for topology in [lan(4), lan(10)].map(Topology::with_defaults) {
        let (partitioned, ..) = topology.partition(3.0, Sharing::default());
        let error = partitioned.admitted as f64 / (20.0 * RATE) - 1.0;
        assert_at_most("each side", error.abs(), 0.02);
        assert_at_most("both sides in proportion", topology.proportional_partition(), 0.02);
    }
}

/// Starts a cluster with the default `consistency`, in which one key has been busy for 2 s.
fn busy_quota(nodes: usize, sharing: Sharing) -> World {
    let plan = LimitPlan { sharing, ..plan(QUOTA / (30.0 * 86_400.0), QUOTA) };
    let mut world = lan(nodes).with_defaults().world(&plan);
    world.run(2 * SECOND, &even_demand(nodes, BUSY_DEMAND));
    world
}

fn partition_into_halves(world: &mut World) {
    let nodes = world.fabric.running_hosts();
    let (side_a, side_b) = nodes.split_at(nodes.len() / 2);
    world.fabric.partition(side_a, side_b);
}

/// Asserts that the key has lost at most 5% of its quota, and has exceeded it by at most 3%.
#[track_caller]
fn assert_within_failure_bounds(label: &str, world: &mut World) {
    let error = world.take_counts().admitted as f64 / QUOTA - 1.0;
    assert_at_most(&format!("{label}, lost quota"), -error, 0.05);
    assert_at_most(&format!("{label}, extra admissions"), error, 0.03);
}

#[test]
#[ignore = "slow without optimization"]
fn busy_quota_stays_within_failure_bounds_when_a_node_is_killed() {
    // On three nodes, the victims are the owner, the backup and a node with neither role.
    for (nodes, offset) in [(3, 0), (3, 1), (3, 2), (10, 0), (10, 1)] {
        let mut world = busy_quota(nodes, Sharing::default());
        let victim = (world.owner() + offset) % nodes;
        world.fabric.kill(victim);
        world.run(15 * SECOND, &even_demand(nodes, 3.0 * BUSY_DEMAND));
        assert_within_failure_bounds(&format!("node {victim} of {nodes} killed"), &mut world);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn busy_quota_sums_both_sides_of_a_healed_partition() {
    for nodes in [3, 10] {
        let mut world = busy_quota(nodes, Sharing::default());
        let demand = even_demand(nodes, BUSY_DEMAND);
        partition_into_halves(&mut world);
        world.run(10 * SECOND, &demand);
        world.fabric.heal();
        world.run(13 * SECOND, &demand);
        assert_within_failure_bounds(&format!("{nodes} nodes"), &mut world);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn busy_quota_is_full_or_proportional_on_each_side_of_a_partition() {
    let proportional = Sharing { on_partition: OnPartition::Proportional, ..Sharing::default() };
    for nodes in [4, 10] {
        for (sharing, side_quota) in [(Sharing::default(), QUOTA), (proportional, QUOTA / 2.0)] {
            let mut world = busy_quota(nodes, sharing);
            let used = world.take_counts().admitted as f64;
            partition_into_halves(&mut world);
            // The demand rises only after the halves have detected the partition.
            world.run(8 * SECOND, &even_demand(nodes, BUSY_DEMAND));
            world.run(8 * SECOND, &even_demand(nodes, 5.0 * BUSY_DEMAND));
            for side in world.take_counts().by_node.chunks(nodes / 2) {
                let admitted: u64 = side.iter().map(|(admitted, _)| admitted).sum();
                let error = (used + admitted as f64 - side_quota) / QUOTA;
                let label = format!("{nodes} nodes, {side_quota} per side");
                assert_at_most(&format!("{label}, extra admissions"), error, 0.03);
                assert_at_most(&format!("{label}, lost quota"), -error, 0.05);
            }
        }
    }
}

/// Small limits are strict: each admission waits for the node that owns the key. The decisions
/// must nearly match a single central bucket, and the mean wait must be about one round trip.
#[test]
#[ignore = "slow without optimization"]
fn strict_limit_is_never_exceeded_and_costs_one_round_trip() {
    for topology in [lan(3), lan(10), lan(30)] {
        for (rate, burst) in [(5.0, 5.0), (1.0, 1.0), (100.0, 10.0)] {
            let ((worst_1s, worst_10s), counts, mean_wait) = topology.small_limit(rate, burst, 5.0);
            let label = format!("{} nodes, {rate}/s, burst {burst}", topology.nodes);
            println!("{label}: {worst_1s:+}, {worst_10s:+} tokens, held {mean_wait:?}, {counts:?}");
            assert!(worst_1s <= 0.0 && worst_10s <= 0.0, "{label}");
            let difference = counts.rejected.abs_diff(counts.central_rejected);
            assert!(
                difference <= 2 + counts.arrived / 200,
                "{label}: {difference} decisions differ from one bucket's"
            );
            assert!(mean_wait <= Duration::from_micros(1400 + 1000), "{label}: held {mean_wait:?}");
        }
        let (_, counts, _) = topology.small_limit(20.0, 10.0, 0.7);
        assert_eq!(counts.rejected, counts.central_rejected, "below the limit");
    }
}

/// Three times the burst size arrives at the same instant, spread over all nodes.
#[test]
fn small_limit_is_enforced_under_simultaneous_burst() {
    for nodes in cases([2, 3, 10]) {
        for burst in cases([1.0, 8.0, 20.0, 40.0]) {
            for rate in [burst / 86_400.0, 20.0, 100.0] {
                let excess = lan(nodes).simultaneous_burst(rate, burst);
                let label =
                    format!("{nodes} nodes, {rate:.4}/s, burst {burst}, {excess:+.1} tokens");
                println!("{label}");
                assert!(excess <= 0.08 * (rate + burst), "{label}");
            }
        }
    }
}

/// One client at three times its limit causes at most 150 gossip rows per node and second.
#[test]
#[ignore = "slow without optimization"]
fn saturated_key_sends_few_rows() {
    let rows = lan(10).row_rate();
    println!("{rows:.0} rows per node and second");
    assert!(rows <= 150.0, "{rows}");
}

#[test]
#[ignore = "slow without optimization"]
fn thousand_saturated_keys_stay_under_traffic_cap() {
    let result = many_keys::run_saturated_keys(1000, 10, 3 << 20);
    println!("{result:?}");
    assert!(result.bytes_per_second < (3 << 20) as f64 * 1.05, "{result:?}");
    assert_at_most("admitted over all keys", result.admitted / result.limit - 1.0, 0.05);
}

#[test]
#[ignore = "slow without optimization"]
fn thousand_saturated_keys_of_a_leased_limit_stay_accurate_under_traffic_cap() {
    let result = saturate_thousand_keys(100.0);
    assert_at_most("error over all keys", (result.admitted / result.limit - 1.0).abs(), 0.02);
}

#[test]
#[ignore = "slow without optimization"]
fn thousand_saturated_keys_of_a_slow_limit_stay_exact_under_traffic_cap() {
    let result = saturate_thousand_keys(200.0);
    // A token of each key can refill while the last requests wait for their owners.
    assert!((result.admitted - result.limit).abs() <= 1000.0, "{result:?}");
}

/// Overloads a limit of 20 per second with the default `consistency`, and checks the gossip traffic.
fn saturate_thousand_keys(burst: f64) -> many_keys::LoadResult {
    let traffic_cap = 3 << 20;
    let result = many_keys::run_saturated_keys_with_defaults(1000, 10, burst, traffic_cap);
    println!("{result:?}");
    assert!(result.bytes_per_second < traffic_cap as f64 * 1.05, "{result:?}");
    result
}

/// 30,000 new clients per second each need a decision from their key's owner. Gossip must stay
/// within 25% of its 1 MiB/s cap. `run_strict_flood` checks membership and rejections.
#[test]
#[ignore = "slow without optimization"]
fn strict_limit_flood_disrupts_neither_membership_nor_new_clients() {
    let bytes = many_keys::run_strict_flood(30_000, 3, 1 << 20);
    println!("{:.2} MB/s", bytes / 1e6);
    assert!(bytes <= (1 << 20) as f64 * 1.25, "{bytes:.0} B/s");
}

#[test]
#[ignore = "slow without optimization"]
fn keys_far_below_limit_cause_little_gossip() {
    let bytes = many_keys::run_quiet_keys(100_000, 10);
    println!("{bytes:.0} B/s per node");
    assert!(bytes <= 25_000.0, "{bytes:.0} B/s per node, of 100 000 keys asked once a second");
}

#[test]
#[ignore = "generator: writes docs/internals/limits.md in a few minutes"]
fn generate_accuracy_table() {
    let (table, missed) = build_table();
    println!("{table}");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/limits.md");
    let page = std::fs::read_to_string(path).expect("the page");
    let (begin, end) = ("<!-- simulated: begin -->\n", "<!-- simulated: end -->");
    let (before, rest) = page.split_once(begin).expect("where the table begins");
    let (_, after) = rest.split_once(end).expect("where the table ends");
    std::fs::write(path, format!("{before}{begin}\n{table}\n{end}{after}")).expect("written");
    assert!(missed.is_empty(), "missed targets: {missed:#?}");
}

/// A cell's text, and whether its target is met.
type Cell = (String, bool);

/// Runs every scenario on every topology. Returns the results as a Markdown table, and a
/// description of each accuracy target that was missed.
fn build_table() -> (String, Vec<String>) {
    let wan = Topology { links: WAN, profile: Profile::Wan, ..lan(10) };
    let topologies = [lan(3), lan(10), lan(50), lan(100), lossy_lan(10), wan];
    let (mut table, mut missed) = (String::new(), Vec::new());
    let _ = writeln!(
        table,
        "| what | bar | 3 nodes | 10 | 50 | 100 | 10, 5 % loss | 10, `wan`: 50 ms and 2 % loss |"
    );
    let _ = writeln!(table, "| --- | --- | --- | --- | --- | --- | --- | --- |");
    let mut row = |label: &str, target: &str, measure: &dyn Fn(&Topology) -> Cell| {
        let cells: Vec<Cell> = topologies.iter().map(measure).collect();
        println!("{label}: {cells:?}");
        // The WAN column has no targets.
        let lan_cells = cells.iter().zip(&topologies).take(5);
        missed.extend(lan_cells.filter(|((_, is_met), _)| !is_met).map(|((cell, _), topology)| {
            format!("{label}: {cell}, {} nodes, {} lost", topology.nodes, topology.links.loss)
        }));
        let cells: Vec<String> = cells.into_iter().map(|(cell, _)| cell).collect();
        let _ = writeln!(table, "| {label} | {target} | {} |", cells.join(" | "));
    };
    let percent_cell = |share: f64, max: f64| (format!("{:+.1} %", share * 100.0), share <= max);
    let overshoot_cell = |(worst_1s, worst_10s): (f64, f64), max: (f64, f64)| {
        let cell = format!("{:+.1}, {:+.1} %", worst_1s * 100.0, worst_10s * 100.0);
        (cell, worst_1s <= max.0 && worst_10s <= max.1)
    };
    let is_lossy = |topology: &Topology| topology.links.loss > 0.0;

    row("3x demand for 10 s, against 10 R", "±1 %, ±2 % with loss", &|topology| {
        let share = topology.steady_overload().0 - 1.0;
        let max = if is_lossy(topology) { 0.02 } else { 0.01 };
        (percent_cell(share, max).0, share.abs() <= max)
    });
    for pattern in Pattern::ALL {
        let (target, max_1s) = match pattern {
            Pattern::Skew => ("≤ 15, ≤ 2 %", 0.15),
            Pattern::OnOff => ("≤ 10, ≤ 2 %", 0.10),
            Pattern::Even | Pattern::Shift => ("≤ 8, ≤ 2 %", 0.08),
        };
        let label = format!("3x, {}: worst 1 s, worst 10 s", pattern.name());
        row(&label, target, &|topology| {
            overshoot_cell(topology.overload(pattern).0, (max_1s, 0.02))
        });
    }
    row("10x from idle: worst 1 s, worst 10 s", "≤ 10, ≤ 2 %", &|topology| {
        overshoot_cell(topology.flash_crowd(10.0), (0.10, 0.02))
    });
    let target = "≤ 20, ≤ 2 % (from 50 nodes on, or with loss, ≤ 30, ≤ 5 %)";
    row("100x from idle: worst 1 s, worst 10 s", target, &|topology| {
        let is_relaxed = topology.nodes >= 50 || is_lossy(topology);
        overshoot_cell(
            topology.flash_crowd(100.0),
            if is_relaxed { (0.30, 0.05) } else { (0.20, 0.02) },
        )
    });
    for pattern in Pattern::ALL {
        let label = format!("0.9x, {}: falsely refused", pattern.name());
        row(&label, "0", &|topology| {
            rejection_cell(topology.below_limit(pattern).false_rejection_rate(), 0.0)
        });
    }
    row("B at once over one node: falsely refused", "0", &|topology| {
        rejection_cell(topology.bursts().false_rejection_rate(), 0.0)
    });
    row("partition at 0.8x: falsely refused after it healed", "≤ 0.1 %", &|topology| {
        rejection_cell(topology.partition(0.8, Sharing::default()).1.false_rejection_rate(), 0.001)
    });
    row("partition at 3x: one limit again after", "≤ 2.5 s", &|topology| {
        let elapsed = topology.convergence_time().as_secs_f64();
        (format!("{elapsed:.1} s"), elapsed <= 2.5)
    });
    row("each side of a partition (`full`), against R", "≤ R", &|topology| {
        let (partitioned, ..) = topology.partition(3.0, Sharing::default());
        percent_cell(partitioned.admitted as f64 / (20.0 * RATE) - 1.0, 0.002)
    });
    row("both sides (`proportional`), 10 s against 10 R + B", "≤ +35 %", &|topology| {
        percent_cell(topology.proportional_partition(), 0.35)
    });
    row("owner killed at 2x: worst 1 s, worst 10 s", "≤ 10, ≤ 3 %", &|topology| {
        overshoot_cell(topology.owner_killed(2.0).0, (0.10, 0.03))
    });
    row("owner killed at 0.8x: falsely refused", "≤ 1 %", &|topology| {
        rejection_cell(topology.owner_killed(0.8).1.false_rejection_rate(), 0.01)
    });
    row("owner leaves at 2x: worst 1 s, worst 10 s", "≤ 8, ≤ 2 %", &|topology| {
        overshoot_cell(topology.owner_left(2.0).0, (0.08, 0.02))
    });
    row("a node joins at 3x: its first second", "≤ 10 %", &|topology| {
        percent_cell(topology.late_join(), 0.10)
    });
    row("fairness between nodes, even, 90/10 skew (Jain)", "≥ 0.95", &|topology| {
        let [even, skew] = [Pattern::Even, Pattern::Skew]
            .map(|pattern| topology.overload(pattern).1.fairness_index());
        (format!("{even:.3}, {skew:.3}"), even >= 0.95 && skew >= 0.95)
    });
    for interval in [100, 500, 1000] {
        let label = format!("T = {interval} ms: even 3x, 10x from idle, worst 1 s");
        row(&label, "≤ 8, ≤ 10 %", &|topology| {
            let topology = Topology { interval: Duration::from_millis(interval), ..*topology };
            overshoot_cell(
                (topology.overload(Pattern::Even).0.0, topology.flash_crowd(10.0).0),
                (0.08, 0.10),
            )
        });
    }
    row("fixed window of 1000/s at 3x: fullest window", "≤ 8 %", &|topology| {
        let limit = NonZeroU32::new(1000).expect("not zero");
        let window = Algorithm::FixedWindow { limit, window: Duration::from_secs(1) };
        percent_cell(topology.fixed_window(window, 1000.0).0, 0.08)
    });
    for (rate, burst) in [(5.0, 5.0), (1.0, 1.0), (20.0, 10.0)] {
        let label = format!("{rate}/s, burst {burst}, at 5x: worst 1 s, 10 s above, in tokens");
        row(&label, "≤ 0 when strict", &|topology| {
            let ((worst_1s, worst_10s), ..) = topology.small_limit(rate, burst, 5.0);
            (format!("{worst_1s:+.0}, {worst_10s:+.0}"), worst_1s <= 0.0 && worst_10s <= 0.0)
        });
    }
    for (limit, rate, burst) in
        [("10 a day", 10.0 / 86_400.0, 10.0), ("20/s, burst 20", 20.0, 20.0)]
    {
        let label = format!("{limit}, 3 B at once: worst 1 s above, in tokens");
        row(&label, "≤ 8 %", &|topology| {
            let excess = topology.simultaneous_burst(rate, burst);
            (format!("{excess:+.0}"), excess <= 0.08 * (rate + burst))
        });
    }
    row("rows per node and second of a saturated key", "≤ 150", &|topology| {
        let rows = topology.row_rate();
        (format!("{rows:.0}"), rows <= 150.0)
    });
    let _ = writeln!(table, "\nR = {RATE}/s, B = {BURST}, T = 200 ms unless stated.");
    let result = many_keys::run_saturated_keys(1000, 10, 3 << 20);
    let admitted = result.admitted / result.limit - 1.0;
    let sent = result.bytes_per_second / 1e6;
    let _ = writeln!(
        table,
        "1000 keys at five times their limit over 10 nodes: {sent:.2} MB/s per node (cap 3.15), \
         {:+.1} % admitted.",
        admitted * 100.0,
    );
    if sent > 3.15 * 1.05 || admitted.abs() > 0.05 {
        missed.push(format!("1000 keys: {result:?}"));
    }
    let quiet_traffic = many_keys::run_quiet_keys(1_000_000, 10) / 1e6;
    let _ = writeln!(
        table,
        "A million keys asked once a second each, limit 100/s, over 10 nodes: {quiet_traffic:.3} MB/s per \
         node (bar 0.25).",
    );
    if quiet_traffic > 0.25 {
        missed.push(format!("a million quiet keys: {quiet_traffic} MB/s"));
    }
    (table, missed)
}

/// Formats the fraction of falsely rejected connections, with whether it is at most `max`.
fn rejection_cell(share: f64, max: f64) -> Cell {
    let cell = if share == 0.0 { "0".to_owned() } else { format!("{:.3} %", share * 100.0) };
    (cell, share <= max)
}
