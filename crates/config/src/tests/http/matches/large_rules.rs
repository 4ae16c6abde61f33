//! The search for bypasses in rules with many overlapping routes.

use super::*;

/// The unsafe settings of a rule in which every second one of `count` expressions is protected. A later
/// route takes requests from the protected `/payroll`.
fn unsafe_settings(count: usize, common_start: &str) -> String {
    let office = "access: { allow: [192.0.2.0/24] }";
    let mut routes = Vec::from_iter((0..count).map(|n| {
        format!(
            "name: r{n}, match: {{ path_regex: '^{common_start}/{n}$' }}, {}",
            ["", office][n % 2]
        )
    }));
    routes.insert(count * 3 / 4, "name: export, match: { path_regex: '/export$' }".to_owned());
    routes.push(format!("name: payroll, match: {{ path_prefix: /payroll }}, {office}"));
    let routes = routes.iter().map(|route| format!("  - {{ upstream: app, {route} }}\n"));
    let rule = http_rule(&format!("routes:\n{}", String::from_iter(routes)));
    let loaded = stored(&format!("upstreams: [{{ name: app, backends: ['b:1'] }}]\n{rule}"));
    loaded.plan.written.unsafe_settings().to_string()
}

#[test]
#[ignore = "slow without optimization"]
fn bypass_after_hundreds_of_expressions_is_found() {
    let errors = unsafe_settings(300, "/api/v[0-9]+/organizations/[^/]+/projects/[^/]+");
    assert!(errors.lines().count() == 1 && errors.contains("`/payroll/export`"), "{errors}");
}

#[test]
#[ignore = "release: the search takes 100 million steps"]
fn rule_that_is_too_large_to_search_is_an_error() {
    let errors = unsafe_settings(990, "/[a-z]{600}");
    assert!(errors.contains("exceeds the limit of 100 million steps"), "{errors}");
}
