//! `circuit_breaker:` of rules and routes.

use std::num::NonZeroU32;

use super::*;
use crate::base::Ratio;
use crate::health::BreakerPlan;
use crate::upstream::PoolPlan;

const TWO: &str = "backends: [\"10.0.0.1:1\", \"10.0.0.2:1\"]";

/// An HTTP rule with these keys.
fn rule(keys: &str) -> String {
    format!("rules: [{{ name: web, listen: \"127.0.0.1:8080\", protocol: http, {keys} }}]")
}

/// The breakers of the rule and of its routes.
fn breakers(keys: &str) -> Vec<Option<BreakerPlan>> {
    let rule = good(&rule(keys)).plan.rules.remove(0);
    let routes = rule.http.iter().flat_map(|http| http.pools());
    std::iter::once(&rule.pool).chain(routes).map(|pool: &PoolPlan| pool.breaker).collect()
}

#[track_caller]
fn warned(keys: &str) -> Vec<String> {
    good(&rule(keys))
        .warnings
        .iter()
        .map(|warning| warning.in_file("lb.yaml").to_string())
        .collect()
}

#[test]
fn a_breaker_is_on_where_it_is_written_and_a_route_may_have_another() {
    assert_eq!(breakers(TWO), [None]);
    let plain = Some(BreakerPlan::default());
    assert_eq!(breakers(&format!("{TWO}, circuit_breaker: {{}}")), [plain]);
    let all = "{ failures: 3, open_for: 1m, max_requests: 9, error_rate: 20%, min_requests: 7, max_latency: 2s }";
    let other = BreakerPlan {
        failures: 3,
        error_rate: Some(Ratio::percent(20.0)),
        min_requests: 7,
        max_latency: Some(Duration::from_secs(2)),
        open_for: Duration::from_secs(60),
        max_requests: NonZeroU32::new(9),
    };
    let routes = format!(
        "routes: [{{ match: {{ path: /a }}, {TWO} }}, {{ match: {{ path: /b }}, {TWO}, circuit_breaker: {all} }}]"
    );
    let found = breakers(&format!("{TWO}, circuit_breaker: {{}}, {routes}"));
    assert_eq!(found, [plain, plain, Some(other)]);
}

#[test]
fn a_breaker_that_can_do_nothing_is_pointed_out() {
    let lone = warned("backends: [\"10.0.0.1:1\"], circuit_breaker: {}");
    assert!(lone[0].contains("circuit_breaker: can never open"), "{lone:?}");
    assert!(lone[0].contains("`outlier: { max_ejected: … }`"), "{lone:?}");
    for (keys, field) in [
        ("failures: 0", "circuit_breaker: has no effect"),
        ("min_requests: 5", "circuit_breaker.min_requests: has no effect"),
        ("failures: 0, max_requests: 5, open_for: 2s", "circuit_breaker.open_for: has no effect"),
    ] {
        let found = warned(&format!("{TWO}, circuit_breaker: {{ {keys} }}"));
        assert!(found.len() == 1 && found[0].contains(field), "{keys}: {found:?}");
    }
    for keys in [
        "backends: [\"10.0.0.1:1\"], outlier: { max_ejected: 100% }, circuit_breaker: {}",
        "backends: [\"app.internal:1\"], circuit_breaker: {}",
        "backends: [\"10.0.0.1:1\"], circuit_breaker: { failures: 0, max_requests: 5 }",
    ] {
        assert_eq!(warned(keys), [""; 0], "{keys}");
    }
}

#[test]
fn a_rule_that_reads_no_requests_has_none() {
    let text = rule(&format!("{TWO}, circuit_breaker: {{}}")).replace("protocol: http, ", "");
    let errors = bad(&text).to_string();
    assert!(errors.contains("write `protocol: http`"), "{errors}");
}

#[test]
fn nodes_without_the_key_have_the_same_digest_and_others_a_different_one() {
    let digest = |keys: &str| good(&rule(keys)).plan.digest;
    let route = |more: &str| {
        format!("{TWO}, circuit_breaker: {{}}, routes: [{{ match: {{ path: /a }}, {TWO}{more} }}]")
    };
    assert_ne!(digest(TWO), digest(&format!("{TWO}, circuit_breaker: {{}}")));
    assert_eq!(digest(&route("")), digest(&route(", circuit_breaker: { failures: 5 }")));
    assert_ne!(digest(&route("")), digest(&route(", circuit_breaker: { failures: 6 }")));
}
