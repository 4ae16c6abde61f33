//! Requests that a standalone node decides with the old limit while a reload moves their key.

use super::*;
use crate::limiter::reload::incoming::CopyObserver as _;
use crate::request_limits::charge::{ChargePlan, CostSource};

const CLIENT: u32 = 1;

/// The setting that gives the client its daily quota.
#[derive(Clone, Copy, Debug)]
enum Setting {
    Limit,
    Plan,
    Override,
}

const EDITS: [(Setting, Setting); 5] = [
    (Setting::Limit, Setting::Override),
    (Setting::Limit, Setting::Plan),
    (Setting::Override, Setting::Override),
    (Setting::Override, Setting::Limit),
    (Setting::Plan, Setting::Plan),
];

struct OnPlan;

impl Principal for OnPlan {
    fn key(&self, _: Option<&str>) -> Option<std::borrow::Cow<'_, str>> {
        None
    }

    fn has_plan(&self, _: &PlanSource, _: &str) -> bool {
        true
    }
}

struct Node {
    registry: LimiterRegistry,
    is_metered: bool,
    now: Instant,
}

impl Node {
    fn new(is_metered: bool) -> Self {
        Node { registry: LimiterRegistry::new(), is_metered, now: time::now() }
    }

    /// Builds the limit that replaces `previous`, without registering it.
    fn build(&self, previous: &RequestLimits, setting: Setting, size: u32) -> RequestLimits {
        let quota = Some(Arc::new(OverrideQuota { algorithm: window(size, DAY), text: "".into() }));
        let base = if matches!(setting, Setting::Limit) { size } else { 30 };
        let mut plan = plan(1, LimitKey::Client, window(base, DAY));
        plan.plans = matches!(setting, Setting::Plan).then(|| {
            let quotas = vec![("pro".into(), quota.clone())];
            Arc::new(Plans { source: PlanSource::Claim("plan".into()), quotas })
        });
        plan.charge = self.is_metered.then(|| {
            let source = CostSource::Header("cost".into());
            Arc::new(ChargePlan { source, reserve: 1, drain_timeout: DAY })
        });
        let overrides = matches!(setting, Setting::Override).then(|| {
            let key = IpAddr::V4(CLIENT.into()).to_string().into();
            let syntax = OverrideSyntax {
                is_fixed_window: true,
                window: DAY,
                parts: vec![crate::request_limits::KeySyntax::Address],
                ipv4_prefix: None,
                ipv6_prefix: 64,
                reserve: 0,
            };
            let inline = vec![KeyOverride { key, quota, is_blocked: false }];
            Arc::new(OverridePlan { inline, file: None, from_file: Vec::new(), syntax })
        });
        let create = |plan| RequestLimit::new(plan, (11, 22), self.now, |_| {});
        let limit = load_limits(
            plan.limit.id,
            &[plan],
            &previous.limits.iter().collect(),
            self.now.into(),
            create,
        );
        RequestLimits::new([limit[0].clone().with_overrides(overrides.as_ref(), self.now.into())])
    }

    fn register(&self, limits: &RequestLimits) {
        self.registry.replace(limits.get(0).limiters().cloned().collect());
    }

    fn load(&self, previous: &RequestLimits, setting: Setting, size: u32) -> RequestLimits {
        let limits = self.build(previous, setting, size);
        self.register(&limits);
        limits
    }

    /// Sends `count` requests that each cost one token, and returns the admissions.
    fn admitted(&self, limits: &RequestLimits, count: usize) -> usize {
        let keys = limits.keys_for_principal(&keys(limits, CLIENT, None), &OnPlan);
        let admitted =
            (0..count).filter(|_| limits.admit(&keys, self.now) == RequestDecision::Admit);
        // A dropped reservation is charged in full.
        admitted.map(|_| limits.take_reservations(&keys)).map(drop).count()
    }
}

#[test]
fn requests_during_and_after_a_reload_count_once() {
    for is_metered in [false, true] {
        for (before, after) in EDITS {
            let node = Node::new(is_metered);
            let old = node.load(&RequestLimits::default(), before, 30);
            assert_eq!(node.admitted(&old, 10), 10);
            let new = node.build(&old, after, 40);
            assert_eq!(node.admitted(&old, 3), 3);
            node.register(&new);
            assert_eq!(node.admitted(&new, 5) + node.admitted(&old, 2), 7);
            assert_eq!(node.admitted(&new, 40), 20, "{before:?} to {after:?}, {is_metered}");
        }
    }
}

#[test]
fn request_that_outlasts_two_reloads_counts_in_the_last_quota() {
    let node = Node::new(false);
    let first = node.load(&RequestLimits::default(), Setting::Override, 30);
    let last = node.load(&node.load(&first, Setting::Override, 35), Setting::Override, 40);
    assert_eq!(node.admitted(&first, 4), 4);
    assert_eq!(node.admitted(&last, 40), 36);
}

#[test]
fn rejected_reload_receives_no_costs() {
    let node = Node::new(true);
    let running = node.load(&RequestLimits::default(), Setting::Override, 30);
    let rejected = node.build(&running, Setting::Override, 40);
    assert_eq!(node.admitted(&running, 10), 10);
    drop(rejected);
    node.register(&running);
    assert_eq!(node.admitted(&running, 30), 20);
}

#[test]
fn request_during_the_copy_counts_once_in_either_order() {
    for (before, after) in EDITS {
        for is_copied_first in [false, true] {
            let node = Node::new(false);
            let old = node.load(&RequestLimits::default(), before, 30);
            assert_eq!(node.admitted(&old, 10), 10);
            let new = node.build(&old, after, 40);
            if is_copied_first {
                new.get(0).limiter().take_copy_observer();
                node.register(&new);
            }
            Arc::clone(&new.limits[0]).copy_started();
            assert_eq!(node.admitted(&old, 3), 3);
            node.register(&new);
            assert_eq!(node.admitted(&new, 40), 27, "{before:?} to {after:?}, {is_copied_first}");
        }
    }
}
