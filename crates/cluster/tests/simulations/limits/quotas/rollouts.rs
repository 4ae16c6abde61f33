//! Every way of rolling out an edit of plans, overrides and scope must keep the same usage.

use std::sync::Arc;

use tidegate_limits::LimitScope;
use tidegate_limits::request_limits::charge::{ChargePlan, CostSource};

use super::changes::{reload_in_turn, start};
use super::plans::configure_plans;
use super::*;
use crate::size::cases;

const NODES: [usize; 3] = [0, 1, 2];
/// The limit's own quota if a plan or an override applies. Each node admits more than this.
const FALLBACK: u32 = 4;
/// The scope before and after an edit.
const SCOPES: [(LimitScope, LimitScope); 3] = [
    (LimitScope::Cluster, LimitScope::Cluster),
    (LimitScope::Node, LimitScope::Node),
    (LimitScope::Node, LimitScope::Cluster),
];
const QUOTAS: [(&str, Quota); 2] =
    [("window", daily_window), ("bucket", |size| bucket(size.into(), 30.0 * DAY))];
const ROLLOUTS: [Rollout; 4] =
    [Rollout::Reload, Rollout::RollingRestart, Rollout::FullRestart, Rollout::Upgrade];

/// The setting that gives the clients their quota.
#[derive(Clone, Copy, Debug)]
enum Setting {
    Limit(u32),
    Plan(u32),
    Override(u32),
}

#[derive(Clone, Copy, Debug)]
enum Rollout {
    Reload,
    RollingRestart,
    FullRestart,
    Upgrade,
}

type Quota = fn(u32) -> LimitPlan;

impl Setting {
    fn configure(self, harness: &mut Harness, quota: Quota, scope: LimitScope) {
        let (limit, plans, overrides) = match self {
            Setting::Limit(size) => (size, Vec::new(), (0, size)),
            Setting::Plan(size) => (FALLBACK, vec![("pro", quota(size))], (0, size)),
            Setting::Override(size) => (FALLBACK, Vec::new(), (6, size)),
        };
        harness.routes[0][0] = LimitPlan { scope, ..quota(limit) };
        configure_plans(harness, &plans);
        harness.plans.take_if(|_| plans.is_empty());
        harness.set_overrides(overrides.0, quota(overrides.1).algorithm);
    }

    fn size(self) -> u64 {
        let (Setting::Limit(size) | Setting::Plan(size) | Setting::Override(size)) = self;
        size.into()
    }
}

impl Rollout {
    fn run(self, harness: &mut Harness) {
        let group_size = match self {
            Rollout::Reload => return reload_in_turn(harness),
            Rollout::RollingRestart | Rollout::Upgrade => 1,
            Rollout::FullRestart => NODES.len(),
        };
        for group in NODES.chunks(group_size) {
            if let Rollout::Upgrade = self {
                harness.upgrade(group[0]);
                harness.run_until("the node is back", |harness| harness.is_fully_serving());
            } else {
                stop(harness, group);
                start(harness, group);
            }
            (0..400).for_each(|_| harness.step());
        }
    }
}

fn new_harness(quota: Quota) -> Harness {
    let mut harness = Harness::new(1, LAN, NODES.len(), vec![vec![quota(FALLBACK)]]);
    harness.request_plans = &["pro"];
    harness
}

/// Sends `count` requests for each of six clients to `nodes` in turn, and returns the admissions.
fn admitted(harness: &mut Harness, nodes: &[usize], count: usize) -> u64 {
    let total = nodes.iter().cycle().take(count).map(|node| request_on(harness, *node)).sum();
    (0..100).for_each(|_| harness.step());
    total
}

/// Checks that clients get exactly their new quota in total, for every edit and rollout.
/// `setup` runs before the first load, and `edit` is part of every edit.
fn assert_keeps_usage(
    (old_scope, new_scope): (LimitScope, LimitScope),
    setup: fn(&mut Harness),
    edit: fn(&mut Harness),
) {
    use Setting::*;
    let nodes = if new_scope == LimitScope::Node { &NODES[..1] } else { &NODES };
    let mut failures = Vec::new();
    for (algorithm, quota) in cases(QUOTAS) {
        for old in cases([Limit(30), Plan(30), Override(30)]) {
            for new in cases([Limit(40), Plan(30), Plan(40), Plan(25), Override(30), Override(40)])
            {
                for rollout in cases(ROLLOUTS) {
                    let mut harness = new_harness(quota);
                    setup(&mut harness);
                    old.configure(&mut harness, quota, old_scope);
                    harness.reload_all();
                    let before = admitted(&mut harness, nodes, 18);
                    assert_eq!(before, 6 * 18);
                    new.configure(&mut harness, quota, new_scope);
                    edit(&mut harness);
                    rollout.run(&mut harness);
                    let total = before + admitted(&mut harness, nodes, 45);
                    if total != 6 * new.size() {
                        let average = total as f64 / 6.0;
                        failures.push(format!(
                            "{algorithm}, {old:?} to {new:?} by {rollout:?}: {average} admitted"
                        ));
                    }
                }
            }
        }
    }
    assert!(failures.is_empty(), "{old_scope:?} to {new_scope:?}:\n{}", failures.join("\n"));
}

#[test]
fn edits_keep_the_usage() {
    SCOPES.into_iter().for_each(|scopes| assert_keeps_usage(scopes, |_| {}, |_| {}));
}

#[test]
fn edits_keep_the_usage_of_a_metered_limit() {
    let setup = |harness: &mut Harness| {
        let source = CostSource::Header("cost".into());
        harness.charge = Some(Arc::new(ChargePlan { source, reserve: 1, drain_timeout: SECOND }));
    };
    SCOPES.into_iter().for_each(|scopes| assert_keeps_usage(scopes, setup, |_| {}));
}

#[test]
fn edits_keep_the_usage_of_a_limit_whose_id_changes() {
    let add_neighbor = |harness: &mut Harness| harness.routes[0].push(daily_window(500));
    SCOPES.into_iter().for_each(|scopes| assert_keeps_usage(scopes, |_| {}, add_neighbor));
}

/// Runs `scenario` with each algorithm, kind of tier and rollout. Clients must get 40 admissions in
/// total, of which `scenario` returns the number that they have used.
fn assert_sequence(scenario: fn(&mut Harness, Quota, Setting, Rollout) -> u64) {
    for (algorithm, quota) in cases(QUOTAS) {
        for tier in cases([Setting::Plan(40), Setting::Override(40)]) {
            for rollout in cases(ROLLOUTS) {
                let mut harness = new_harness(quota);
                let before = scenario(&mut harness, quota, tier, rollout);
                let total = before + admitted(&mut harness, &NODES, 45);
                assert_eq!(total, 6 * 40, "{algorithm}, {tier:?} by {rollout:?}");
            }
        }
    }
}

/// Rolls out `setting` and `scope`, and then sends `count` requests for each client.
fn roll_out(
    harness: &mut Harness,
    (setting, quota, scope): (Setting, Quota, LimitScope),
    rollout: Rollout,
    count: usize,
) -> u64 {
    setting.configure(harness, quota, scope);
    rollout.run(harness);
    admitted(harness, &NODES, count)
}

#[test]
fn usage_survives_a_period_of_node_scope_and_a_smaller_limit() {
    use LimitScope::*;
    assert_sequence(|harness, quota, tier, rollout| {
        roll_out(harness, (Setting::Limit(30), quota, Node), Rollout::Reload, 18)
            + roll_out(harness, (tier, quota, Node), rollout, 3)
            + roll_out(harness, (tier, quota, Cluster), rollout, 0)
    });
    assert_sequence(|harness, quota, tier, rollout| {
        roll_out(harness, (Setting::Limit(30), quota, Cluster), Rollout::Reload, 12)
            + roll_out(harness, (tier, quota, Node), rollout, 6)
            + roll_out(harness, (tier, quota, Cluster), rollout, 0)
    });
}

#[test]
fn reset_during_node_scope_clears_removed_tiers() {
    use LimitScope::*;
    assert_sequence(|harness, quota, tier, rollout| {
        roll_out(harness, (Setting::Plan(30), quota, Cluster), Rollout::Reload, 18);
        roll_out(harness, (tier, quota, Node), rollout, 0);
        harness.reset(6);
        roll_out(harness, (tier, quota, Cluster), Rollout::Reload, 0)
    });
}

#[test]
fn old_file_does_not_repeat_the_usage_of_node_scope() {
    use LimitScope::*;
    assert_sequence(|harness, quota, tier, rollout| {
        let before = roll_out(harness, (tier, quota, Node), Rollout::Reload, 18);
        harness.save(0);
        let old_file = harness.replace_usage_file(0, None);
        roll_out(harness, (tier, quota, Cluster), rollout, 0);
        harness.kill(0);
        harness.replace_usage_file(0, old_file);
        start(harness, &[0]);
        before
    });
}

/// Until it loads the edit, an owner has a table with the size from the earlier cluster scope.
#[test]
fn outdated_owner_table_does_not_cap_the_usage_of_node_scope() {
    use LimitScope::*;
    assert_sequence(|harness, quota, _, rollout| {
        roll_out(harness, (Setting::Limit(FALLBACK), quota, Cluster), Rollout::Reload, 1)
            + roll_out(harness, (Setting::Limit(40), quota, Node), Rollout::Reload, 18)
            + roll_out(harness, (Setting::Limit(40), quota, Cluster), rollout, 0)
    });
}

#[test]
fn owner_that_adopts_a_smaller_size_from_its_peers_keeps_the_usage() {
    use LimitScope::*;
    assert_sequence(|harness, quota, tier, rollout| {
        let before = roll_out(harness, (Setting::Limit(30), quota, Cluster), Rollout::Reload, 12)
            + roll_out(harness, (tier, quota, Node), Rollout::Reload, 6);
        // An owner keeps the size of a limit that it lacks for 5 s.
        (0..6000).for_each(|_| harness.step());
        before + roll_out(harness, (tier, quota, Cluster), rollout, 0)
    });
}

/// A bucket of 5 cannot hold the 18 admissions, so the last quota must find them elsewhere.
#[test]
fn usage_above_a_lowered_quota_reaches_any_later_quota() {
    use LimitScope::*;
    use Setting::*;
    let (quota, mut failures) = (QUOTAS[1].1, Vec::new());
    let kinds: [fn(u32) -> Setting; 3] = [Limit, Plan, Override];
    let scopes = [[Cluster; 3], [Node; 3], [Node, Node, Cluster], [Node, Cluster, Cluster]];
    for [first, second, third] in cases(scopes) {
        for index in cases(0..27) {
            let [old, lowered, new] = [1, 3, 9].map(|step| kinds[index / step % 3]);
            let mut edits = vec![(old(30), first), (lowered(5), second)];
            edits.extend((second != third).then_some((lowered(5), third)));
            edits.push((new(40), third));
            let nodes = if third == Node { &NODES[..1] } else { &NODES };
            let (mut harness, mut total) = (new_harness(quota), 0);
            for (step, (setting, scope)) in edits.iter().enumerate() {
                setting.configure(&mut harness, quota, *scope);
                reload_in_turn(&mut harness);
                total += admitted(&mut harness, nodes, if step == 0 { 18 } else { 0 });
            }
            total += admitted(&mut harness, nodes, 45);
            if total != 6 * 40 {
                failures.push(format!("{edits:?}: {} admitted", total as f64 / 6.0));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn reset_clears_the_usage_above_a_lowered_quota() {
    for scope in cases([LimitScope::Cluster, LimitScope::Node]) {
        let quota = QUOTAS[1].1;
        let mut harness = new_harness(quota);
        roll_out(&mut harness, (Setting::Limit(30), quota, scope), Rollout::Reload, 18);
        roll_out(&mut harness, (Setting::Limit(5), quota, scope), Rollout::Reload, 0);
        roll_out(&mut harness, (Setting::Limit(5), quota, LimitScope::Cluster), Rollout::Reload, 0);
        harness.reset(6);
        let last = (Setting::Override(40), quota, LimitScope::Cluster);
        assert_eq!(roll_out(&mut harness, last, Rollout::Reload, 45), 6 * 40, "{scope:?}");
    }
}

/// The limit's own bucket holds only a part of the usage, and the new ID selects other owners.
#[test]
fn reload_that_changes_the_id_keeps_the_usage_of_a_plan() {
    let (quota, setting) = (QUOTAS[1].1, Setting::Plan(40));
    let mut harness = new_harness(quota);
    let mut total =
        roll_out(&mut harness, (setting, quota, LimitScope::Cluster), Rollout::Reload, 12);
    for limits in [vec![quota(FALLBACK), quota(500)], vec![quota(FALLBACK)]] {
        harness.routes[0] = limits;
        reload_in_turn(&mut harness);
        total += admitted(&mut harness, &NODES, 6);
    }
    assert_eq!(total + admitted(&mut harness, &NODES, 45), 6 * 40);
}

#[test]
fn faster_plan_keeps_the_usage_of_the_unchanged_limit() {
    let quota = QUOTAS[1].1;
    for rollout in ROLLOUTS {
        let mut harness = new_harness(quota);
        Setting::Limit(10).configure(&mut harness, quota, LimitScope::Node);
        harness.reload_all();
        let before = admitted(&mut harness, &NODES[..1], 6);
        configure_plans(&mut harness, &[("pro", quota(20))]);
        rollout.run(&mut harness);
        assert_eq!(before + admitted(&mut harness, &NODES[..1], 25), 6 * 20, "{rollout:?}");
    }
}
