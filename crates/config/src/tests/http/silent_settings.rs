//! Warnings about settings that load, but do something other than they appear to.

const AUTH: &str = "auth: { api_keys: { file: keys.csv } }";
const OFFICE: &str = "access: { allow: [192.0.2.0/24] }";

/// Asserts that an HTTP rule with `keys` has one warning that contains `expected`, or none if that
/// is empty.
fn load_with_keys_file(keys: &str) -> Result<crate::Loaded, crate::ConfigErrors> {
    let dir = tempfile::tempdir().unwrap();
    let rows = format!("user,sha256,plan\nacme,{:064},Pro\nother,{:064},\n", 1, 2);
    std::fs::write(dir.path().join("keys.csv"), rows).unwrap();
    let text = format!(
        "trusted_proxies: [10.0.0.0/8]\nrules: [{{ listen: 8080, protocol: http, backends: ['b:1'], {keys} }}]"
    );
    crate::parse(&text, "lb.yaml", dir.path())
}

#[track_caller]
fn assert_warning(keys: &str, expected: &str) {
    let loaded = load_with_keys_file(keys).unwrap_or_else(|e| panic!("{e}"));
    let found = Vec::from_iter(loaded.warnings.iter().map(|warning| warning.format_with_file("")));
    assert_eq!(found.len(), usize::from(!expected.is_empty()), "{keys}: {found:?}");
    assert!(found.iter().all(|warning| warning.contains(expected)), "{keys}: {found:?}");
}

fn route(prefix: &str, keys: &str) -> String {
    format!("{{ match: {{ path_prefix: {prefix} }}, backends: ['b:1'], {keys} }}")
}

#[test]
fn route_below_a_protected_path_must_state_its_protection() {
    let both = format!("{AUTH}, {OFFICE}");
    for (protection, prefix, keys, expected) in [
        (AUTH, "/admin/upload", "http: { max_body: 1GiB }", "bypasses the `auth`"),
        (AUTH, "/admin/upload", "auth: { enabled: false }", ""),
        (AUTH, "/admin/upload", AUTH, ""),
        (AUTH, "/administration", "", ""),
        (OFFICE, "/admin/upload", "", "bypasses the `access`"),
        (OFFICE, "/admin/upload", "access: { allow: [0.0.0.0/0, '::/0'] }", ""),
        (both.as_str(), "/admin/upload", OFFICE, "bypasses the `auth`"),
    ] {
        let routes = format!("routes: [{}, {}]", route("/admin", protection), route(prefix, keys));
        let site = format!("routes: [{{ match: {{ host: a.test }}, respond: 404, {routes} }}]");
        for keys in [routes, site] {
            if expected.is_empty() {
                assert_warning(&keys, "");
                continue;
            }
            let errors = load_with_keys_file(&keys).unwrap_err();
            assert!(errors.len() == 1 && errors.to_string().contains(expected), "{errors}");
        }
    }
}

#[test]
fn only_claims_for_the_protected_requests_replace_required_claims() {
    let admin = route("/admin", &format!("{AUTH}, require_claims: {{ plan: Pro }}"));
    let (same, other) = ("require_claims: { plan: Pro }", "require_claims: { plan: [Pro, Free] }");
    for (matches, claims, is_valid) in [
        ("path_prefix: /admin/upload", "", false),
        ("path_prefix: /admin/upload", other, true),
        ("path_prefix: /admin, headers: { x-canary: '1' }", other, true),
        ("path_regex: '^/admin/[0-9]+$'", other, true),
        ("host: a.test", "", false),
        ("host: a.test", other, false),
        ("host: a.test, path_prefix: /admin", other, true),
        ("path_regex: 'php$'", other, false),
        ("path_regex: 'php$'", same, true),
    ] {
        let winner = format!("{{ match: {{ {matches} }}, backends: ['b:1'], {AUTH}, {claims} }}");
        match load_with_keys_file(&format!("routes: [{admin}, {winner}]")) {
            Ok(_) => assert!(is_valid, "{winner}"),
            Err(errors) => {
                let text = errors.to_string();
                assert!(!is_valid && text.contains("bypasses the `require_claims`"), "{text}");
                assert!(!text.contains("enabled: false"), "{text}");
            }
        }
    }
}

#[test]
fn limits_and_claims_must_fit_the_keys_file() {
    let limit = |keys: &str| format!("{{ limit: 5, window: 1m, {keys} }}");
    let [lower, upper] =
        ["pro", "Pro"].map(|name| limit(&format!("plan: 'claim:plan', plans: {{ {name}: 9 }}")));
    for (limits, expected) in [
        (lower.clone(), "keys.csv:2: no rate limit defines the plan `Pro`"),
        (format!("[{lower}, {upper}]"), ""),
        (limit("plan: 'claim:tier', plans: { Pro: 9 }"), "no column `tier`"),
        (limit("key: 'claim:org'"), "no column `org`"),
        (limit("key: 'claim:sub'"), ""),
    ] {
        assert_warning(&format!("{AUTH}, rate_limit: {limits}"), expected);
    }
    assert_warning(&format!("{AUTH}, require_claims: {{ role: a }}"), "rejects every key");
}

#[test]
fn allow_list_must_not_consist_of_trusted_proxies() {
    assert_warning("access: { allow: [10.0.0.7] }", "only trusted proxies");
    assert_warning("access: { allow: [10.0.0.0/8, 192.0.2.0/24] }", "");
    let cdn = "client_ip_header: { name: CF-Connecting-IP, from: [192.0.2.0/24] }";
    assert_warning(&format!("{cdn}, {OFFICE}"), "only trusted proxies");
}

#[test]
fn route_cannot_lift_an_inherited_restriction() {
    let limit = "rate_limit: { requests_per_second: 5 }";
    for (inherited, keys, expected) in [
        (limit, "rate_limit: { enabled: false }", "still apply"),
        (limit, "rate_limit: { enabled: false, requests_per_second: 1 }", ""),
        (limit, "rate_limit: { requests_per_second: 50 }", "a lower inherited limit"),
        (limit, "rate_limit: { requests_per_second: 50, key: rule }", ""),
        (limit, "skip_user_limits: true", "inherits no limit by user"),
        (OFFICE, "access: { allow: [0.0.0.0/0] }", "no further clients"),
        (OFFICE, "access: { allow: [198.51.100.0/24] }", "no further clients"),
        (OFFICE, "access: { allow: [192.0.2.7] }", ""),
    ] {
        assert_warning(&format!("{inherited}, routes: [{}]", route("/a", keys)), expected);
    }
}

#[test]
fn setting_that_another_one_disables_is_reported() {
    for keys in [
        "backend_queue: { timeout: 5s }",
        "retries: { attempts: 1, on: [500] }",
        "outlier: { failures: 0, eject_for: 1m }",
        "health_check: { type: none, interval: 9s }",
        "connection_limit: { per_client: 10, total: 5 }",
        "rate_limit: [{ requests_per_second: 5, scope: node, consistency: strict }]",
        "rate_limit: { requests_per_second: 5, key: rule, max_keys: 8 }",
        "http: { request_timeout: 5s, first_byte_timeout: 90s }",
        "routes: [{ match: { path: /a }, respond: 200, http: { backend_protocol: h2 } }]",
    ] {
        assert_warning(keys, "has no effect");
    }
}
