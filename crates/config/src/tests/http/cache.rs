//! `cache` on a rule and on its routes.

use super::errors::errors;
use super::*;

const MIB: u64 = 1 << 20;

fn settings(keys: &str) -> HttpPlan {
    load_rule(&format!("backends: [\"b:1\"]\n{keys}")).plan.rules[0].http.clone().unwrap()
}

fn routes(sections: &[&str]) -> String {
    let route = |(index, section)| {
        format!("{{ match: {{ path: /{index} }}, backends: [\"b:1\"], {section} }}")
    };
    format!("routes: [{}]", Vec::from_iter(sections.iter().enumerate().map(route)).join(", "))
}

#[test]
fn route_inherits_or_replaces_the_section_but_shares_the_size() {
    let routes = routes(&["", "cache: { max_object: 1MiB }", "cache: false"]);
    let rule = settings(&format!("cache: {{ max_size: 16MiB, default_ttl: 5s }}\n{routes}"));
    let summary = |index: usize| {
        rule.routes[index].options.cache.as_ref().map(|c| (c.max_object, c.defaults.ttl.as_secs()))
    };
    assert_eq!([0, 1, 2].map(summary), [Some((4 * MIB, 5)), Some((MIB, 0)), None]);
    assert_eq!(rule.cache_size, Some(16 * MIB));
}

#[test]
fn disabled_rule_section_sizes_the_cache_of_its_routes() {
    let routes = routes(&["cache: true", ""]);
    for (section, size) in
        [("", 256 * MIB), ("cache: { enabled: false, max_size: 1GiB }", 1024 * MIB)]
    {
        let rule = settings(&format!("{section}\n{routes}"));
        let is_cached = [&rule.routes[0].options, &rule.routes[1].options, &rule.options]
            .map(|route| route.cache.is_some());
        assert_eq!((rule.cache_size, is_cached), (Some(size), [true, false, false]), "{section}");
    }
}

#[test]
fn disabled_cache_keeps_the_digest() {
    let digest =
        |rule: &str, route: &str| load_rule(&format!("{rule}\n{}", routes(&[route]))).plan.digest;
    assert_eq!(digest("cache: { enabled: false, max_size: 1 }", "cache: false"), digest("", ""));
    assert_ne!(digest("", "cache: true"), digest("", ""));
    assert_ne!(digest("cache: true", "cache: false"), digest("cache: true", ""));
}

#[test]
fn cache_errors_include_hints() {
    for (keys, expected) in [
        ("cache: { max_size: 256 }".into(), "cache.max_size: is less than 1MiB; write a size"),
        ("cache: { max_object: 65MiB }".into(), "cache.max_object: is more than a quarter"),
        (routes(&["cache: { max_size: 1GiB }"]), "routes[0].cache.max_size: belongs to the rule"),
    ] {
        let reported = errors(&format!("backends: [\"b:1\"]\n{keys}"));
        assert!(reported.len() == 1 && reported[0].starts_with(expected), "{reported:?}");
    }
    assert!(error_lines(&rule("cache: true"))[0].contains("not supported on a TCP rule"));
}

#[test]
fn cluster_scope_needs_an_address_and_keys() {
    let first_error = |cluster: &str| {
        let rule = "rules: [{ listen: \"0.0.0.0:80\", protocol: http, backends: [\"b:1\"], cache: { scope: cluster } }]";
        error_lines(&format!("{rule}\ncluster: {{ {cluster} }}")).remove(0)
    };
    assert!(first_error("").contains("cache.scope: `cluster` requires an address"));
    assert!(
        first_error("cache_addr: \"0.0.0.0:9091\", insecure: true")
            .contains("requires cluster keys")
    );
    // A file that is meant for a cluster also works on a single node.
    assert!(settings("cache: { scope: cluster }").options.cache.is_some());
}

#[test]
fn features_that_the_cache_cannot_honor_restrict_it_with_a_warning() {
    let loaded = load_rule("backends: [\"b:1\"]\nsticky: cookie\ncache: { scope: cluster }");
    assert!(loaded.warnings[0].message.contains("coalesced per node"), "{:?}", loaded.warnings);
    assert!(
        !loaded.plan.rules[0]
            .http
            .as_ref()
            .unwrap()
            .options
            .cache
            .as_ref()
            .unwrap()
            .is_cluster_wide
    );
}

#[test]
fn response_headers_restrict_the_cache_by_status_without_a_warning() {
    let edits = "response_headers: { add: { Vary: 'X-A, Accept-Encoding' }, \
                 by_status: [{ status: 404, set: { Cache-Control: no-store } }], \
                 replace: [{ name: Vary, regex: '(.+)', with: '{1}, X-B' }] }";
    let restrictions = |cache: &str| {
        let loaded = load_rule(&format!("backends: [\"b:1\"]\ncache: {cache}\n{edits}"));
        assert_eq!(loaded.warnings, []);
        let options = &loaded.plan.rules[0].http.as_ref().unwrap().options;
        options.cache.clone().unwrap().restrictions
    };
    let honored = restrictions("true");
    assert_eq!([200, 404].map(|status| honored.for_status(status).is_private), [false, true]);
    assert_eq!(Vec::from_iter(&honored.for_status(200).vary), ["x-a", "x-b"]);
    assert_eq!(*restrictions("{ ignore_response_headers: true }"), Default::default());
}

#[test]
fn invalid_names_and_statuses_are_explained() {
    for (keys, expected) in [
        ("ignore_query: [\"*_id\"]", "is not a name, or a prefix"),
        ("ignore_cookies: [\"a=1\"]", "is not a name, or a prefix"),
        ("ignore_query: [\"utm_.*\"]", "is not a name, or a prefix"),
        ("ignore_query: true", "is a boolean"),
        ("ignore_cookies: false", "is a boolean"),
        ("default_ttl: { 2xx: 1h }", "is not a status code"),
        ("default_ttl: { 401: 1h }", "never stored"),
        ("default_ttl: { 200: soon }", "cache.default_ttl.200"),
        ("wait_timeout: 0s", "cache.wait_timeout"),
    ] {
        let reported = errors(&format!("backends: [\"b:1\"]\ncache: {{ {keys} }}"));
        assert!(reported.len() == 1 && reported[0].contains(expected), "{reported:?}");
    }
}

#[test]
fn cache_on_weighted_groups_warns_until_the_hint_is_followed() {
    let groups = "groups: [{ backends: [\"a:1\"] }, { backends: [\"b:1\"] }]";
    let warnings =
        |keys: &str| load_rule(&format!("cache: true\nroutes: [{{ {groups}, {keys} }}]")).warnings;
    let warning = warnings("").remove(0);
    assert!(warning.message.contains("the cache mixes"), "{warning:?}");
    assert!(warnings(warning.hint.split('`').nth(1).unwrap()).is_empty());
}
