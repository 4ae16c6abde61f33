//! The failover defaults, and the keys that turn them off.

use tidegate_base::health::failover::FailoverPlan;
use tidegate_proxy::plan::auth_plan::AuthMethod;

use crate::tests::*;

const NODE: FailoverPlan = FailoverPlan::NODE;

/// The settings of each pool that has backends.
fn failover_plans(text: &str) -> Vec<FailoverPlan> {
    let loaded = load_valid(text);
    let pools = loaded.plan.rules.pools().filter(|pool| !pool.backends.is_empty());
    pools.map(|pool| pool.failover).collect()
}

#[test]
fn written_default_changes_the_digest_only_if_it_has_another_effect() {
    assert_eq!(failover_plans(&rule("")), [NODE]);
    let digest = |keys| load_valid(&rule(keys)).plan.digest.clone();
    for (keys, expected) in [
        ("connect_attempts: 3", FailoverPlan { refusals_are_free: false, ..NODE }),
        ("outlier: { failures: 5 }", FailoverPlan { has_default_ejection: false, ..NODE }),
        ("outlier: { eject_for: 10s }", NODE),
        ("panic_threshold: 0%", FailoverPlan { fails_open: false, ..NODE }),
        ("connect_retry_for: 3s", NODE),
    ] {
        assert_eq!(failover_plans(&rule(keys)), [expected], "{keys}");
        assert_eq!(digest(keys) == digest(""), expected == NODE, "{keys}");
    }
    for keys in [
        "connect_retry_for: 0",
        "dns_expire_after: 0",
        "dns_expire_after: 30s",
        "health_check: { fast_interval: 3s }",
    ] {
        assert_ne!(digest(keys), digest(""), "{keys}");
    }
}

#[test]
fn auto_is_the_same_as_an_omitted_key() {
    for (written, omitted) in [
        ("connect_attempts: auto", ""),
        ("panic_threshold: Auto", ""),
        ("dns_refresh: auto", ""),
        ("dns_expire_after: auto", ""),
        ("outlier: { failures: auto }", ""),
        ("health_check: { type: http, timeout: auto }", "health_check: { type: http }"),
        ("health_check: { timeout: auto }", ""),
        ("balance: active_standby\noutlier: { failures: auto }", "balance: active_standby"),
    ] {
        let [with_auto, without] = [written, omitted].map(|keys| load_valid(&rule(keys)).plan);
        assert_eq!(with_auto.rules[0].pool, without.rules[0].pool, "{written}");
        assert_eq!(with_auto.digest, without.digest, "{written}");
    }
}

#[test]
fn auto_on_a_route_replaces_the_value_of_its_rule() {
    let text = "
rules:
  - listen: '127.0.0.1:80'
    protocol: http
    connect_attempts: 7
    panic_threshold: 0%
    outlier: { failures: 2 }
    routes:
      - backends: ['b:1']
        connect_attempts: auto
        panic_threshold: auto
        outlier: { failures: auto }
";
    let loaded = load_valid(text);
    let pool = loaded.plan.rules.pools().find(|pool| !pool.backends.is_empty()).unwrap();
    assert_eq!((pool.failover, pool.connect_attempts, pool.outlier.failures), (NODE, 3, 5));
}

#[test]
fn http_check_may_take_its_interval_unless_a_timeout_is_written() {
    let load = |keys: &str| load_valid(&rule(&format!("health_check: {{ {keys} }}"))).plan;
    for (keys, seconds) in [
        ("type: http", 3),
        ("type: http, interval: 2s", 2),
        ("type: http, interval: 100ms", 1),
        ("type: http, interval: 1m", 3),
        ("type: http, timeout: 1s", 1),
        ("type: redis", 1),
    ] {
        assert_eq!(load(keys).rules[0].pool.check.timeout.as_secs(), seconds, "{keys}");
    }
    assert_eq!(load("type: http").digest, load("type: http, timeout: 3s").digest);
    assert_ne!(load("type: http").digest, load("type: http, timeout: 1s").digest);
}

#[test]
fn routes_inherit_the_settings_and_upstreams_have_their_own() {
    let text = "
upstreams: [{ name: app, backends: ['a:1'], panic_threshold: 0% }]
rules:
  - listen: '127.0.0.1:80'
    protocol: http
    connect_attempts: 3
    connect_retry_for: 1s
    routes:
      - { match: { path: /a }, backends: ['b:1'] }
      - { match: { path: /b }, backends: ['c:1'], connect_retry_for: 0 }
      - { upstream: app }
";
    let inherited =
        FailoverPlan { refusals_are_free: false, retry_for: Duration::from_secs(1), ..NODE };
    let overridden = FailoverPlan { retry_for: Duration::ZERO, ..inherited };
    let plans = failover_plans(text);
    for expected in [inherited, overridden, FailoverPlan { fails_open: false, ..NODE }] {
        assert!(plans.contains(&expected), "{expected:?} is not in {plans:?}");
    }
}

#[test]
fn dns_refresh_reaches_routes_upstreams_mirrors_and_auth_services() {
    let text = "
upstreams: [{ name: app, backends: ['upstream:1'], dns_refresh: 7s }]
rules:
  - listen: '127.0.0.1:80'
    protocol: http
    dns_refresh: 5s
    auth: { forward: 'http://auth:1/verify' }
    routes:
      - { match: { path: /a }, backends: ['inherited:1'], mirror: { backends: ['mirror:1'] } }
      - { match: { path: /b }, backends: ['automatic:1'], dns_refresh: auto }
      - { upstream: app }
";
    let plan = load_valid(text).plan;
    let auth = plan.rules[0].http.as_ref().unwrap().routes[0].options.auth.as_ref().unwrap();
    let AuthMethod::Forward(forward) = &auth.by else { panic!("{auth:?}") };
    let pools: Vec<_> = plan.rules.pools().chain([&forward.pool]).collect();
    for (name, seconds) in [
        ("upstream:1", Some(7)),
        ("inherited:1", Some(5)),
        ("mirror:1", Some(5)),
        ("auth:1", Some(5)),
        ("automatic:1", None),
    ] {
        let mut pools = pools.iter();
        let pool = pools.find(|pool| pool.backends.iter().any(|b| b.address.to_string() == name));
        assert_eq!(pool.unwrap().dns_refresh, seconds.map(Duration::from_secs), "{name}");
    }
    let digest = |keys| load_valid(&rule(keys)).plan.digest.clone();
    assert_ne!(digest("dns_refresh: 2s"), digest(""));
    assert!(error_lines(&rule("dns_refresh: 0s"))[0].contains("too short"));
}
