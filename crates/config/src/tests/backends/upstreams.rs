//! Named upstreams and backends.

use std::sync::Arc;

use crate::effective::{ShowOptions, show};
use crate::tests::*;

const APP: &str = "{ name: app, backends: [{ name: app1, address: 'b:1' }] }";

fn config(upstreams: &str, keys: &str) -> String {
    format!("upstreams: [{upstreams}]\nrules: [{{ name: web, listen: '127.0.0.1:80', {keys} }}]\n")
}

#[test]
fn routes_share_the_plan_of_their_upstream() {
    let keys = "protocol: http, upstream: app, routes: [{ match: { path: /a }, upstream: app }, \
                { match: { path: /b }, groups: [{ upstream: app }, { backends: ['c:1'] }] }]";
    let Loaded { plan, warnings, .. } = load_valid(&config(APP, keys));
    assert_eq!(warnings, []);
    let keys: Vec<_> = plan.rules.pools().map(|pool| &*pool.rule.0).collect();
    assert!(matches!(keys[..], ["upstream:app", inline] if inline.ends_with("#2")), "{keys:?}");
    let routes = &plan.rules[0].http.as_ref().unwrap().routes;
    let [a, b] = [0, 1].map(|index| &routes[index].action.groups()[0].pool);
    assert!(Arc::ptr_eq(a, b));
    assert_eq!(a.backends[0].name.as_deref(), Some("app1"));
}

#[test]
fn mistakes_with_upstreams_are_errors() {
    let twice = format!("{APP}, {APP}");
    let same_names = "backends: [{ name: a, address: 'b:1' }, { name: a, address: 'b:2' }]";
    for (upstreams, keys, expected) in [
        (APP, "upstream: appp", "did you mean `app`?"),
        (APP, "upstream: 'b:1'", "not a valid name"),
        (APP, "upstream: app, backends: ['c:1']", "cannot be combined with `backends`"),
        (APP, "upstream: app, balance: random", "does not apply to upstream `app`"),
        (APP, "protocol: http, routes: [{ upstream: app, slow_start: 1s }]", "does not apply"),
        (APP, "protocol: http, slow_start: 1s, routes: [{ upstream: app }]", "does not apply"),
        (APP, same_names, "already the name of backends[0]"),
        (twice.as_str(), "upstream: app", "already the name of upstreams[0]"),
        ("{ name: app, backends: ['127.0.0.1:80'] }", "upstream: app", "loop"),
        ("{ name: app, backends: ['b:1'], balance: peak_ewma }", "upstream: app", "TCP rule"),
    ] {
        let errors = load_invalid(&config(upstreams, keys));
        assert!(errors.len() == 1 && errors.to_string().contains(expected), "{keys}: {errors}");
    }
}

#[test]
fn unused_upstreams_and_repeated_limits_are_warnings() {
    let keys = "protocol: http, backends: ['b:1'], backend_connection_limit: 5, routes: [\
                { match: { path: /a }, backends: ['b:1'] }, \
                { match: { path: /b }, backends: ['b:1'] }]";
    let warnings = load_valid(&config(APP, keys)).warnings;
    let mut fields: Vec<_> = warnings.iter().map(|warning| warning.field.as_str()).collect();
    fields.sort_unstable();
    assert_eq!(fields, ["rules[0].routes[0]", "upstreams[0].name"]);
}

fn assert_warning(text: &str, field: Option<&str>) {
    let warnings = load_valid(text).warnings;
    let fields: Vec<_> = warnings.iter().map(|warning| warning.field.as_str()).collect();
    assert_eq!(fields, field.as_slice(), "{text}: {warnings:?}");
}

#[test]
fn warns_about_rule_settings_that_no_pool_inherits() {
    for key in ["backend_connection_limit", "connect_attempts"] {
        let (own, field) = (format!("{key}: 2"), format!("rules[0].{key}"));
        for (default, route, warns) in [
            ("upstream: app", own.as_str(), true),
            ("upstream: app", "", false),
            ("backends: ['d:1']", own.as_str(), false),
        ] {
            let keys = format!(
                "protocol: http, {default}, {key}: 1, routes: [\
                 {{ match: {{ path: /a }}, upstream: app }}, \
                 {{ match: {{ path: /b }}, backends: ['c:1'], {route} }}]"
            );
            assert_warning(&config(APP, &keys), warns.then_some(field.as_str()));
        }
    }
}

#[test]
fn warns_if_one_use_changes_the_health_checks_of_others() {
    let (h2, proxy) = ("http: { backend_protocol: h2 }", "proxy_protocol: { send: v2 }");
    for (check, first, second, warns) in [
        ("type: http", h2, "", true),
        ("type: http", "", h2, false),
        ("type: http", h2, h2, false),
        ("type: http, port: 9", h2, "", false),
        ("type: tcp", h2, "", false),
        ("type: http", proxy, "", true),
        ("type: http", proxy, proxy, false),
    ] {
        let text = format!(
            "upstreams: [{{ name: app, backends: ['b:1'], health_check: {{ {check} }} }}]\n\
             rules: [{{ listen: 81, protocol: http, upstream: app, {first} }}, \
             {{ listen: 82, protocol: http, upstream: app, {second} }}]"
        );
        assert_warning(&text, warns.then_some("upstreams[0].health_check"));
    }
}

#[test]
fn showing_one_rule_includes_only_its_upstreams() {
    let upstreams = format!("{{ name: spare, backends: ['c:1'] }}, {APP}");
    let plan = load_valid(&config(&upstreams, "upstream: app")).plan;
    let options = ShowOptions { changed: true, rule: Some("web".into()) };
    let shown = show(&plan, &options, &[]).unwrap().to_yaml();
    assert!(shown.contains("app1") && !shown.contains("spare"), "{shown}");
}

#[test]
fn files_of_a_directory_share_upstreams_and_can_be_applied() {
    let dir = tempfile::tempdir().unwrap();
    let first = config("{ name: spare, backends: ['c:1'] }", "upstream: app");
    std::fs::write(dir.path().join("a.yaml"), first).unwrap();
    std::fs::write(dir.path().join("b.yaml"), format!("upstreams: [{APP}]")).unwrap();
    assert_eq!(crate::load(dir.path()).unwrap().plan.rules.upstreams.len(), 2);
    assert!(crate::bundle::Bundle::build(dir.path()).is_ok());
}

/// `shop` with these `keys`, and the upstreams `app` and `next`.
fn with_shop(keys: &str) -> String {
    format!("{{ name: shop, {keys} }}, {APP}, {{ name: next, backends: ['c:1'] }}")
}

const GROUPS: &str = "groups: [{ upstream: app, weight: 9 }, { upstream: next, weight: 0 }]";

#[test]
fn every_kind_of_rule_can_use_an_upstream_with_groups() {
    for keys in [
        "upstream: shop",
        "protocol: udp, upstream: shop",
        "protocol: http, cache: true, upstream: shop",
        "protocol: http, routes: [{ upstream: shop }]",
        "backends: ['d:1'], tls: { mode: passthrough, routes: [{ server_name: a.test, upstream: shop }] }",
    ] {
        let text = config(&with_shop(GROUPS), keys);
        let loaded = load_valid(&text);
        // For UDP, each group's upstream is asked to state its health check.
        assert_eq!(loaded.warnings.len(), if keys.contains("udp") { 2 } else { 0 }, "{keys}");
        let (name, groups) = loaded.plan.rules[0].upstream_groups().next().unwrap();
        let groups = Vec::from_iter(groups.iter().map(|group| (&*group.pool.rule.0, group.weight)));
        assert_eq!((&**name, groups), ("shop", vec![("upstream:app", 9), ("upstream:next", 0)]));
    }
}

#[test]
fn mistakes_with_groups_are_errors() {
    let mirror = "protocol: http, backends: ['d:1'], mirror: { upstream: shop }";
    for (shop, keys, expected) in [
        ("groups: []", "upstream: shop", "empty"),
        ("groups: ~", "upstream: shop", "upstreams[0]"),
        ("groups: [{ upstream: appp }]", "upstream: shop", "did you mean `app`?"),
        ("groups: [{ upstream: shop }]", "upstream: shop", "cannot be nested"),
        ("groups: [{ upstream: app }, { upstream: app }]", "upstream: shop", "appears twice"),
        ("groups: [{ upstream: app, weight: 0 }]", "upstream: shop", "every weight is 0"),
        (
            "groups: [{ upstream: app }], balance: random",
            "upstream: shop",
            "move it to the upstreams",
        ),
        (
            "groups: [{ upstream: app }], backends: ['d:1']",
            "upstream: shop",
            "combined with `groups`",
        ),
        (GROUPS, "upstream: shop, backends: ['d:1']", "combined with `backends`"),
        (GROUPS, "protocol: http, routes: [{ groups: [{ upstream: shop }] }]", "cannot be nested"),
        (GROUPS, "upstream: shop, forwarding: kernel", "does not support"),
        (GROUPS, mirror, "a mirror cannot use"),
        (
            GROUPS,
            "protocol: http, upstream: shop, mirror: { upstream: next }",
            "also serves clients",
        ),
    ] {
        let errors = load_invalid(&config(&with_shop(shop), keys));
        assert!(errors.to_string().contains(expected), "{shop} {keys}: {errors}");
    }
}
