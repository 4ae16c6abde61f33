//! Exceptions for public requests, which must not hide the protections that are added later.

use super::*;

const EVERYONE: &str = "access: { allow: [0.0.0.0/0, '::/0'] }";
const OFFICE: &str = "access: { allow: [192.0.2.0/24] }";
const BOTS: &str = "headers: { user-agent: { regex: badbot } }";
const HIDDEN: &str = "{ match: { path_prefix: /admin }, respond: 404 }";

/// The unsafe settings and the warnings for a rule with `keys`, in which `APP` stands for a backend.
fn findings(keys: &str) -> [Vec<String>; 2] {
    let loaded = stored(&http_rule(&keys.replace("APP", "backends: ['b:1']")));
    let describe = |error: &ConfigError| error.format_with_file("");
    let errors = loaded.plan.written.unsafe_settings().iter().map(describe).collect();
    [errors, loaded.warnings.iter().map(describe).collect()]
}

#[test]
fn allow_list_of_everyone_is_no_exception_to_a_block_of_other_requests() {
    let deny_all = "APP, access: { deny: [0.0.0.0/0, '::/0'] }";
    for (condition, action) in [
        (BOTS, "respond: 403"),
        (BOTS, deny_all),
        ("query: { debug: '1' }", "respond: 404"),
        ("client: 198.51.100.0/24", "respond: 403"),
    ] {
        for (access, count) in
            [(EVERYONE, 1), ("access: { allow: [0.0.0.0/0], deny: [192.0.2.1] }", 1), (OFFICE, 0)]
        {
            let routes = |added: &str| {
                format!(
                    "routes: [{HIDDEN}, {{ name: bots, match: {{ {condition} }}, {action} }}, \
                     {{ name: site, match: {{ host: a.test }}, APP, {access} }}, {added}]"
                )
            };
            let [errors, _] = findings(&routes(""));
            assert_eq!(errors.len(), count, "{condition} {access}: {errors:?}");
            assert!(errors.iter().all(|error| error.contains("of routes[1]")), "{errors:?}");
            // The hint offers both of these routes.
            for action in [action, &format!("APP, {access}")] {
                let added = format!("{{ match: {{ host: a.test, {condition} }}, {action} }}");
                assert_eq!(findings(&routes(&added))[0], [""; 0], "{added}");
            }
        }
    }
}

#[test]
fn exception_below_the_blocked_path_remains_valid() {
    let routes = format!(
        "routes: [{{ match: {{ path_prefix: /account, headers: {{ authorization: {{ present: false }} }} }}, respond: 401 }}, \
         {{ match: {{ path: /account/new }}, APP, {EVERYONE} }}]"
    );
    assert_eq!(findings(&routes), [[""; 0]; 2]);
}

#[test]
fn exception_that_lifts_a_second_protection_is_reported() {
    let login = "APP, auth: { forward: 'http://auth.test/' }";
    let (hidden, office) = ("respond: 404", format!("APP, {OFFICE}"));
    for (first, later, second, exception, count) in [
        (hidden, "path_prefix: /.git", "respond: 403", EVERYONE, 1),
        (hidden, "method: DELETE", "respond: 403", EVERYONE, 1),
        (hidden, "path_prefix: /internal", &*office, EVERYONE, 1),
        (login, "path_prefix: /internal", login, "auth: { enabled: false }", 1),
        (&office, "path_prefix: /admin, headers: { x-canary: '1' }", &office, EVERYONE, 0),
        (hidden, "path_prefix: /admin/users", hidden, EVERYONE, 0),
    ] {
        let routes = format!(
            "routes: [{{ match: {{ path_prefix: /admin }}, {first} }}, \
             {{ name: later, match: {{ {later} }}, {second} }}, \
             {{ match: {{ host: a.test }}, APP, {exception} }}]"
        );
        let [errors, mut warnings] = findings(&routes);
        warnings.retain(|warning| warning.contains("routes[2].a"));
        assert_eq!((errors.len(), warnings.len()), (0, count), "{routes}: {errors:?} {warnings:?}");
        assert!(warnings.iter().all(|warning| warning.contains("of routes[1]")), "{warnings:?}");
    }
}

#[test]
fn allow_list_that_cannot_widen_an_inherited_list_is_reported() {
    let other = format!("{{ match: {{ host: wiki.test }}, APP, {OFFICE} }}");
    let denied = "access: { deny: [198.51.100.0/24] }";
    for (inherited, own, count) in [
        (OFFICE, EVERYONE, 1),
        (OFFICE, "access: { allow: [192.0.2.0/24, 198.51.100.7] }", 1),
        (OFFICE, "access: { allow: [192.0.0.0/16] }", 1),
        (OFFICE, OFFICE, 0),
        (OFFICE, "access: { allow: [192.0.2.7] }", 0),
        (denied, EVERYONE, 1),
        (denied, "access: { allow: [198.51.100.7] }", 1),
        (denied, OFFICE, 0),
    ] {
        let hook = format!("{{ match: {{ host: git.test, path: /hook }}, APP, {own} }}");
        let nested = format!(
            "routes: [{other}, {{ match: {{ host: git.test }}, APP, {inherited}, routes: [{hook}] }}]"
        );
        for keys in [nested, format!("{inherited}\nroutes: [{other}, {hook}]")] {
            let [errors, warnings] = findings(&keys);
            assert_eq!((errors.len(), warnings.len()), (0, count), "{keys}: {warnings:?}");
            assert!(
                warnings.iter().all(|text| text.contains("no further clients")),
                "{warnings:?}"
            );
        }
    }
}

#[test]
fn exception_that_check_suggests_causes_no_warning() {
    for (inherited, hint, exception) in [
        ("access: { deny: [198.51.100.0/24] }", "if these requests are public", EVERYONE),
        (OFFICE, "repeat it here", OFFICE),
    ] {
        let keys = |added: &str| {
            format!(
                "{inherited}\nroutes: [{HIDDEN}, {{ match: {{ host: a.test }}, APP, {added} }}]"
            )
        };
        let [errors, _] = findings(&keys(""));
        assert!(errors[0].contains(hint), "{errors:?}");
        assert_eq!(findings(&keys(exception)), [[""; 0]; 2]);
    }
}

#[test]
fn route_cannot_add_limits_beyond_the_maximum() {
    let limits = |count| {
        let limits = (1..=count).map(|hours| format!("{{ limit: 5, window: {hours}h }}"));
        format!("APP, rate_limit: [{}]", Vec::from_iter(limits).join(", "))
    };
    for (count, expected) in [(4, 0), (5, 1)] {
        let (login, site) = (limits(4), limits(count));
        let routes = format!(
            "routes: [{{ match: {{ path: /login }}, {login} }}, {{ match: {{ host: a.test }}, {site} }}]"
        );
        let [errors, _] = findings(&routes);
        assert_eq!(errors.len(), expected, "{errors:?}");
        assert!(errors.iter().all(|error| error.contains("9 rate limits")), "{errors:?}");
    }
}

#[test]
fn list_of_everyone_in_several_networks_gets_a_warning_if_it_lifts_a_block() {
    let halves = "access: { allow: [0.0.0.0/1, 128.0.0.0/1] }";
    let bots = format!("{{ match: {{ {BOTS} }}, respond: 403 }}");
    let [_, warnings] =
        findings(&format!("routes: [{bots}, {{ match: {{ host: a.test }}, APP, {halves} }}]"));
    assert!(warnings.iter().any(|warning| warning.contains("admits everyone")), "{warnings:?}");
}
