//! `health_check.role` and `balance: active_standby`.

use std::time::Duration;

use tidegate_base::health::{Password, Role};
use tidegate_proxy::upstream::{PoolPlan, ResetPolicy};

use crate::tests::{load_invalid, load_valid, rule};

fn pool(keys: &str) -> PoolPlan {
    let loaded = load_valid(&rule(keys));
    assert_eq!(loaded.warnings, [], "{keys}");
    loaded.plan.rules[0].pool.clone()
}

#[test]
fn role_and_active_standby_change_the_defaults() {
    for (keys, role, active_standby, interval) in [
        ("health_check: { type: patroni, role: primary }", Some(Role::Primary), true, 1),
        ("health_check: { type: redis, role: replica }", Some(Role::Replica), false, 1),
        ("balance: active_standby", None, true, 3),
    ] {
        let pool = pool(keys);
        assert_eq!((pool.role, pool.active_standby), (role, active_standby), "{keys}");
        assert_eq!(pool.check.interval, Duration::from_secs(interval), "{keys}");
        assert_eq!((pool.resets, pool.outlier.failures), (ResetPolicy::WhenReplaced, 0), "{keys}");
        assert_eq!(pool.check.port, keys.contains("patroni").then_some(8008));
    }
}

#[test]
fn explicit_on_down_applies_to_the_routes_that_inherit_its_check() {
    for (word, resets) in [("keep", ResetPolicy::Never), ("reset", ResetPolicy::WhenDown)] {
        let keys = format!(
            "protocol: http\nbalance: active_standby\nhealth_check: {{ on_down: {word} }}\nroutes:\n\
             - {{ match: {{ path: /a }}, backends: ['a:1'] }}\n\
             - {{ match: {{ path: /b }}, backends: ['b:1'], health_check: {{ fall: 2 }} }}"
        );
        let loaded = load_valid(&rule(&keys));
        assert_eq!(loaded.plan.rules.pools().count(), 3);
        for pool in loaded.plan.rules.pools() {
            let expected = if pool.check.fall == 2 { ResetPolicy::WhenReplaced } else { resets };
            assert_eq!(pool.resets, expected, "{}", pool.rule);
        }
    }
}

#[test]
fn switch_timeout_defaults_to_30_seconds() {
    for (keys, seconds) in [("", 30), ("switch_timeout: 5m", 300), ("switch_timeout: 0", 0)] {
        let keys = format!("protocol: http\nbalance: active_standby\nhealth_check: {{ {keys} }}");
        assert_eq!(pool(&keys).switch_timeout, Duration::from_secs(seconds), "{keys}");
    }
}

#[test]
fn route_with_its_own_outlier_section_ejects_no_standby() {
    let keys = "protocol: http\nbalance: active_standby\noutlier: { failures: 3 }\n\
                routes: [{ backends: ['b:1'], outlier: { max_ejected: 20% } }]";
    let loaded = load_valid(&rule(keys));
    let mut failures: Vec<u32> =
        loaded.plan.rules.pools().map(|pool| pool.outlier.failures).collect();
    failures.sort_unstable();
    assert_eq!(failures, [0, 3]);
}

#[test]
fn patroni_check_may_take_longer_than_its_interval() {
    let pool = pool("health_check: { type: patroni, role: primary }");
    assert_eq!(pool.check.timeout, Duration::from_secs(3));
}

#[test]
fn explicit_settings_replace_the_defaults_and_change_the_digest() {
    let check =
        |keys: &str| format!("health_check: {{ type: mysql, user: u, role: primary{keys} }}");
    let explicit = pool(&check(", password: p, interval: 3s, on_down: keep"));
    assert_eq!((explicit.check.interval.as_secs(), explicit.resets), (3, ResetPolicy::Never));
    assert_eq!(explicit.mysql_password, Some(Password::new("p")));
    let digest = |keys: &str| load_valid(&rule(&check(keys))).plan.digest;
    assert_eq!(digest(""), digest(", interval: 1s"));
    assert_ne!(digest(""), digest(", on_down: reset"));
    assert_ne!(digest(""), digest(", interval: 3s"));
    assert_ne!(digest(""), digest(", on_down: keep"));
}

#[test]
fn settings_that_could_send_writes_to_a_standby_are_errors() {
    for (keys, expected) in [
        ("health_check: { type: patroni }", "needs a role"),
        ("health_check: { type: postgresql, role: primary }", "`type: patroni`"),
        ("health_check: { type: redis, role: primary }\nbalance: random", "conflicts"),
        ("balance: active_standby\npanic_threshold: 50%", "panic mode"),
    ] {
        let errors = load_invalid(&rule(keys)).to_string();
        assert!(errors.contains(expected), "{keys}: {errors}");
    }
}
