//! Keys that send requests under several plans.

use std::borrow::Cow;
use std::sync::Arc;

use tidegate_limits::request_limits::{OverrideQuota, PlanSource, Plans, Principal};
use tidegate_limits::{Consistency, LimitScope};

use super::*;
use crate::size::cases;

pub(super) struct OnPlan(pub(super) &'static str);

impl Principal for OnPlan {
    fn key(&self, _: Option<&str>) -> Option<Cow<'_, str>> {
        None
    }

    fn has_plan(&self, _: &PlanSource, plan: &str) -> bool {
        plan == self.0
    }
}

/// Gives every limit the plans in `quotas`, and reloads all nodes.
pub(super) fn set_plans(harness: &mut Harness, quotas: &[(&str, LimitPlan)]) {
    configure_plans(harness, quotas);
    harness.reload_all();
}

/// Makes later loads give every limit the plans in `quotas`.
pub(super) fn configure_plans(harness: &mut Harness, quotas: &[(&str, LimitPlan)]) {
    let quota = |plan: &LimitPlan| {
        Arc::new(OverrideQuota { algorithm: plan.algorithm, text: String::new() })
    };
    let quotas = quotas.iter().map(|(name, plan)| ((*name).into(), Some(quota(plan)))).collect();
    harness.plans = Some(Arc::new(Plans { source: PlanSource::Claim("plan".into()), quotas }));
}

/// All plans have the same size, so the reference counter applies to each of them.
fn run_three_plans(links: Links, events: &[Event]) -> harness::Totals {
    let routes =
        vec![vec![daily_window(100)], vec![bucket(100.0, 20.0 * DAY)], vec![daily_window(100)]];
    let mut workload = Workload::with_routes(1, links, 3, routes);
    set_plans(&mut workload.harness, &[("a", daily_window(100)), ("b", bucket(100.0, 30.0 * DAY))]);
    workload.harness.request_plans = &["a", "b", "unknown"];
    workload.run(5 * SECOND);
    events.iter().for_each(|event| workload.apply(*event));
    workload.run(2 * SECOND);
    assert!(workload.harness.totals.rejected > 0, "the quotas were not reached");
    workload.harness.totals
}

#[test]
#[ignore = "slow without optimization"]
fn failures_with_packet_loss_keep_both_invariants() {
    assert_eq!(run_three_plans(LOSSY, &FAILURES).violations, [""; 0]);
}

#[test]
#[ignore = "slow without optimization"]
fn graceful_changes_are_exact() {
    let totals = run_three_plans(LAN, &GRACEFUL);
    assert_eq!((totals.over_admitted, totals.falsely_rejected), (0, 0));
}

/// Sends `count` requests to the first `nodes` nodes in turn, and returns the admissions.
fn admitted(
    harness: &mut Harness,
    plans: &'static [&'static str],
    nodes: usize,
    count: usize,
) -> u64 {
    harness.request_plans = plans;
    let before = harness.totals.admitted;
    for n in 0..count {
        harness.request(n % nodes, (0, 1));
        (0..20).for_each(|_| harness.step());
    }
    (0..500).for_each(|_| harness.step());
    harness.totals.admitted - before
}

#[test]
fn usage_follows_a_key_through_upgrades_downgrades_and_edited_plans() {
    let algorithms: [fn(u32) -> LimitPlan; 2] =
        [daily_window, |quota| bucket(quota.into(), 30.0 * DAY)];
    for quota in cases(algorithms) {
        for (scope, consistency, nodes) in [
            (LimitScope::Node, Consistency::Auto, 1),
            (LimitScope::Cluster, Consistency::Auto, 3),
            (LimitScope::Cluster, Consistency::Optimistic, 3),
        ] {
            let mut limit = LimitPlan { scope, ..quota(10) };
            limit.sharing.consistency = consistency;
            let mut harness = Harness::new(1, LAN, 3, vec![vec![limit.clone()]]);
            let mut total = admitted(&mut harness, &["free"], nodes, 4);
            let steps: [(u32, &[&str], usize, u64); 5] = [
                (60, &["pro"], 4, 8),
                (60, &["free"], 9, 10),
                (60, &["free", "pro"], 140, 60),
                (70, &["pro"], 30, 70),
                (60, &["free", "pro"], 12, 70),
            ];
            for (pro, plans, count, expected) in steps {
                set_plans(&mut harness, &[("pro", quota(pro))]);
                total += admitted(&mut harness, plans, nodes, count);
                let tolerance = match (consistency, limit.algorithm) {
                    // Each of the two peers reports once it has used 5% of the burst.
                    (Consistency::Optimistic, Algorithm::TokenBucket(_)) => {
                        2 * expected.div_ceil(20)
                    }
                    // A window reports every request near the end of its quota.
                    (Consistency::Optimistic, _) => 4,
                    _ => 0,
                };
                assert!(
                    (expected..=expected + tolerance).contains(&total),
                    "{total}, not {expected}: {limit:?}"
                );
            }
        }
    }
}

#[test]
fn reload_imports_no_usage_from_a_longer_window() {
    const WINDOW_SECONDS: u32 = 5;
    fn short_window(quota: u32) -> LimitPlan {
        let (limit, window) = (NonZeroU32::new(quota).unwrap(), WINDOW_SECONDS * SECOND);
        LimitPlan { algorithm: Algorithm::FixedWindow { limit, window }, ..daily_window(quota) }
    }
    for (scope, nodes) in [(LimitScope::Node, 1), (LimitScope::Cluster, 3)] {
        // The change, the clients with an override before and after it, and the new plan.
        for (change, before, after, pro) in [
            ("add an override", 0, 2, daily_window(100)),
            ("remove an override", 2, 0, daily_window(100)),
            ("shorten an override", 2, 2, daily_window(100)),
            ("shorten a plan", 0, 0, short_window(9)),
        ] {
            let limit = LimitPlan { scope, ..short_window(5) };
            let mut harness = Harness::new(1, LAN, 3, vec![vec![limit]]);
            harness.set_overrides(before, daily_window(200).algorithm);
            set_plans(&mut harness, &[("pro", daily_window(100))]);
            assert_eq!(admitted(&mut harness, &["pro"], nodes, 12), 12);
            let next_window = harness.fabric.now + WINDOW_SECONDS * SECOND;
            while harness.fabric.now < next_window {
                harness.step();
            }
            harness.set_overrides(after, short_window(8).algorithm);
            set_plans(&mut harness, &[("pro", pro)]);
            assert_eq!(
                admitted(&mut harness, &["free", "pro"], nodes, 5),
                5,
                "{change}, {scope:?}"
            );
        }
    }
}
