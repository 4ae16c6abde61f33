//! Warnings for routes and access settings that have less effect than they appear to have.

use super::*;

/// The warnings for two routes: the first returns 410 and the second serves requests. If the first
/// returns 403 or 404, each warning must be an error instead.
fn warnings(blocked: &str, served: &str, extra_routes: &str) -> Vec<String> {
    let text = http_rule(&format!(
        "routes: [{{ match: {{ {blocked} }}, respond: 403 }}, \
         {{ match: {{ {served} }}, backends: [\"b:1\"] }}, {extra_routes}]"
    ));
    let warnings = load_valid(&text.replace("respond: 403", "respond: 410")).warnings;
    for text in [text.replace("respond: 403", "respond: 404"), text] {
        let denying = stored(&text);
        let counts = (denying.plan.written.unsafe_settings().len(), denying.warnings.len());
        assert_eq!(counts, (warnings.len(), 0), "{text}");
    }
    warnings.iter().map(|warning| format!("{}: {}", warning.field, warning.message)).collect()
}

#[test]
fn reports_route_shadowed_by_broader_route() {
    for (blocked, served) in [
        ("path_prefix: /admin", "host: a.example"),
        ("path_prefix: /admin", "host: \"*.example\", path_prefix: /"),
        ("path: /api/admin", "host: a.example, path_prefix: /api"),
        ("path: /api", "host: a.example, path_prefix: /api"),
        ("path_prefix: [/a, /b]", "host: [a.example, b.example], method: GET"),
        ("path_regex: '/\\.git'", "host: a.example"),
        ("path_regex: '^/api/.*/keys'", "host: a.example, path_prefix: /api"),
        ("path_prefix: /admin", "host: a.example, path_regex: '^/[a-z]+'"),
        ("method: DELETE", "host: a.example"),
        ("headers: { x-debug: '1' }", "host: a.example"),
        ("host: \"*.example\", path_prefix: /admin", "host: a.example"),
        ("host: a.example, path_prefix: /admin", "host: \"a.example:8080\""),
        ("path_prefix: /admin", "path_regex: '\\.php$'"),
        ("path_prefix: /app/admin", "path_regex: '^/app/.*\\.php$'"),
    ] {
        let found = warnings(blocked, served, "");
        let [warning] = &*found else { panic!("{blocked} and {served}: {found:?}") };
        assert!(warning.starts_with("rules[0].routes[0].match: "), "{warning}");
        assert!(warning.contains("is shadowed by routes[1]"), "{warning}");
    }
}

#[test]
fn disjoint_routes_and_deliberate_overrides_are_not_reported() {
    for (blocked, served) in [
        ("path_prefix: /admin", "host: a.example, path_prefix: /app"),
        ("path_prefix: /admin", "host: a.example, path_prefix: /ad"),
        ("path_prefix: /admin", "host: a.example, path_prefix: /admin"),
        ("path_prefix: /admin", "host: a.example, path_prefix: /admin/public"),
        ("path_prefix: /admin", "host: a.example, path: /"),
        ("path_prefix: /", "host: a.example"),
        ("path_prefix: /admin, method: POST", "host: a.example, method: GET"),
        ("host: b.example, path_prefix: /admin", "host: a.example"),
        ("path_prefix: /admin", "path_regex: '^/static/.*\\.css$'"),
        ("path_prefix: /admin", "path_regex: '^/admin/.*\\.css$'"),
    ] {
        assert_eq!(warnings(blocked, served, ""), [""; 0], "{blocked} and {served}");
    }
}

/// The shadowing warning suggests repeating the blocking route for the specific host.
#[test]
fn suggested_route_copy_removes_warning() {
    let copy = "{ match: { host: \"a.example\", path_prefix: /admin }, respond: 403 }";
    assert_eq!(warnings("path_prefix: /admin", "host: a.example", copy), [""; 0]);
}

/// A route for one host and prefix takes requests that a blocking route would match by regex or
/// method. That causes a warning, unless the blocking route is repeated for the host.
#[test]
fn host_prefix_shadows_route_that_matches_at_any_depth() {
    let served = "host: a.example, path_prefix: /app/v1";
    for (blocked, copy) in [
        ("path_regex: '/\\.git'", "path_regex: '/\\.git'"),
        ("path_regex: '^/app/.*/keys'", "path_regex: '^/app/.*/keys'"),
        ("method: DELETE", "path_prefix: /app/v1, method: DELETE"),
        ("path_prefix: /app, method: DELETE", "path_prefix: /app/v1, method: DELETE"),
    ] {
        let found = warnings(blocked, served, "");
        let [warning] = &*found else { panic!("{blocked}: {found:?}") };
        assert!(warning.contains("is shadowed by routes[1]"), "{warning}");
        let copy = format!("{{ match: {{ host: a.example, {copy} }}, respond: 403 }}");
        assert_eq!(warnings(blocked, served, &copy), [""; 0], "{blocked}");
    }
    for blocked in ["path_regex: '^/api/.*/keys'", "path_prefix: /ap, method: DELETE"] {
        assert_eq!(warnings(blocked, served, ""), [""; 0], "{blocked}");
    }
}

#[test]
fn reports_every_kind_of_route_that_takes_protected_requests() {
    for (blocked, served) in [
        ("path_prefix: /admin", "path_regex: '^/([^/]+)/(.*)$'"),
        ("path_prefix: /admin", "path_regex: '^(/.*)\\.php$'"),
        ("path_prefix: /admin", "path_regex: '^/(?:(?:en|de)/)?(.*)$'"),
        ("path_prefix: /admin", "path_regex: '^/(admin|shop)/(.*)$'"),
        ("path_prefix: /admin", "path_regex: '^/shop|(?i)^/ADMIN/[0-9]{4}$'"),
        ("path_prefix: /admin", "path_regex: '^/admin/(.*)$'"),
        ("path_prefix: /admin", "host: a.example, path_regex: '^/(\\w+)/edit$'"),
        ("path_regex: '/\\.git'", "path_regex: '^/files/(.+)$', method: GET"),
        ("path_regex: '^/(v1|v2)/keys'", "host: a.example, path_prefix: /v2"),
        ("method: DELETE", "path_prefix: /api"),
        ("headers: { x-debug: '1' }", "path: /login"),
        ("path_prefix: /api, query: { do: delete }", "path_prefix: /api, method: GET"),
    ] {
        let found = warnings(blocked, served, "");
        let [warning] = &*found else { panic!("{blocked} and {served}: {found:?}") };
        assert!(warning.contains("is shadowed by routes[1]"), "{warning}");
    }
    for served in
        ["^/(en|de)/(.*)$", "^/admin([0-9]+)/(.*)$", "^/([^/]+)\\.php$", "^/(admin)/ping$"]
    {
        let served = format!("path_regex: '{served}'");
        assert_eq!(warnings("path_prefix: /admin", &served, ""), [""; 0], "{served}");
    }
}

#[test]
fn regex_is_reported_only_if_it_lacks_the_protection() {
    let (narrow, wide) = ("access: { allow: [10.0.0.0/16] }", "access: { allow: [10.0.0.0/8] }");
    let limit = "rate_limit: { limit: 5, window: 1m }";
    let repair = "{ match: { path_regex: '^/admin/.*\\.php$' }, respond: 403 },";
    for (protected, winner, backend, earlier, count) in [
        (narrow, "", "b:1", "", 1),
        (narrow, "", "b:1", repair, 0),
        (narrow, wide, "b:1", "", 0),
        (wide, narrow, "b:1", "", 0),
        (limit, wide, "other:1", "", 1),
        // A route with the same backend enforces the limit too.
        (limit, wide, "b:1", "", 0),
        (limit, limit, "other:1", "", 0),
    ] {
        let routes = format!(
            "routes: [{earlier} {{ match: {{ path_prefix: /admin }}, backends: [b:1], {protected} }}, \
             {{ match: {{ path_regex: '\\.php$' }}, backends: [{backend}], {winner} }}]"
        );
        let loaded = stored(&http_rule(&routes));
        let (errors, warnings) =
            (loaded.plan.written.unsafe_settings().len(), loaded.warnings.len());
        let expected = if protected == limit { (0, count) } else { (count, 0) };
        assert_eq!((errors, warnings), expected, "{routes}");
    }
}

#[test]
fn host_without_port_shadows_wildcard_with_port() {
    let blocked = "host: '*.example:8080', path_prefix: /admin";
    for (served, count) in [
        ("host: a.example", 1),
        ("host: '*.a.example'", 1),
        ("host: a.example, path_regex: '^/(\\w+)/edit$'", 1),
        ("host: 'a.example:9090'", 0),
        ("host: '*.example'", 0),
    ] {
        assert_eq!(warnings(blocked, served, "").len(), count, "{served}");
    }
    for host in ["a.example", "a.example:8080"] {
        let copy = format!("{{ match: {{ host: '{host}', path_prefix: /admin }}, respond: 403 }}");
        assert_eq!(warnings(blocked, "host: a.example", &copy), [""; 0], "{host}");
    }
}

#[test]
fn regex_below_protected_prefix_is_an_exception_only_if_it_names_its_pages() {
    for (rest, count) in [
        ("([^/]+)", 1),
        ("([a-z]+)/", 1),
        ("([0-9]+)", 1),
        ("(\\w+)/(\\d+)", 1),
        ("(health|ready)", 0),
        ("public/([^/]+)", 0),
        ("([^/]+)\\.css", 0),
    ] {
        let routes = format!(
            "routes: [{{ match: {{ path_prefix: /admin }}, respond: 403 }}, \
             {{ name: pages, match: {{ path_regex: '^/admin/{rest}$' }}, backends: ['b:1'] }}]"
        );
        assert_eq!(
            stored(&http_rule(&routes)).plan.written.unsafe_settings().len(),
            count,
            "{rest}"
        );
    }
}

/// The fields of the errors for a rule with these `routes`, which must have no warnings.
#[track_caller]
fn lost_barriers(routes: &str) -> Vec<String> {
    let text = format!(
        "upstreams: [{{ name: app, backends: ['b:1'] }}]
rules: [{{ listen: '127.0.0.1:1', protocol: http, routes: [{routes}] }}]"
    );
    let loaded = stored(&text);
    assert_eq!(loaded.warnings, [], "{routes}");
    loaded
        .plan
        .written
        .unsafe_settings()
        .iter()
        .map(|error| error.field.replace("rules[0].", ""))
        .collect()
}

const LOGIN: &str = "auth: { forward: 'http://auth.test/check' }";
const OFFICE_ONLY: &str = "access: { allow: [192.0.2.0/24] }";

#[test]
fn route_must_copy_or_waive_the_barrier_of_a_route_that_it_outranks() {
    for (key, barrier, opt_out) in [
        ("auth", LOGIN, "auth: { enabled: false }"),
        ("access", OFFICE_ONLY, "access: { allow: [0.0.0.0/0, '::/0'] }"),
    ] {
        for winner in [
            "match: { path_prefix: /admin/upload }",
            "match: { host: a.test }",
            "match: { host: a.test }, routes: [{ match: { path: /admin/a } }]",
            "match: { path_regex: '\\.php$' }",
            "match: { path_prefix: /admin, method: POST }",
        ] {
            let routes = |added: &str| {
                format!(
                    "{{ match: {{ path_prefix: /admin }}, upstream: app, {barrier} }}, \
                     {{ {winner}, upstream: app, {added} }}"
                )
            };
            assert_eq!(lost_barriers(&routes("")), [format!("routes[1].{key}")], "{winner}");
            assert_eq!(lost_barriers(&routes(opt_out)), [""; 0], "{winner}");
        }
    }
}

#[test]
fn every_route_and_barrier_is_reported_in_one_run() {
    let routes = format!(
        "{{ match: {{ path_prefix: /admin }}, upstream: app, {LOGIN}, {OFFICE_ONLY} }}, \
         {{ match: {{ path_regex: 'php$' }}, upstream: app }}, \
         {{ match: {{ path_regex: 'css$' }}, upstream: app, {LOGIN} }}"
    );
    assert_eq!(lost_barriers(&routes), ["routes[1].access", "routes[1].auth", "routes[2].access"]);
}

#[test]
fn barrier_for_all_hosts_is_lost_only_to_a_host_with_the_same_backend() {
    for (action, count) in [("upstream: app", 1), ("backends: ['other:1']", 0)] {
        let routes =
            format!("{{ upstream: app, {LOGIN} }}, {{ match: {{ host: a.test }}, {action} }}");
        assert_eq!(lost_barriers(&routes).len(), count, "{action}");
    }
}

#[test]
fn routes_that_expose_nothing_need_no_exception() {
    let below = "{ match: { path_prefix: /a/b }, upstream: app }";
    let by_header = "{ match: { headers: { x-version: '2' } }, upstream: app }";
    for routes in [
        format!("{by_header}, {{ respond: 403 }}"),
        "{ match: { path_regex: '^/[a-z]+$' }, upstream: app }, { respond: 401 }".to_owned(),
        format!("{{ match: {{ path_prefix: /a }}, respond: 403, routes: [{by_header}] }}"),
        "{ match: { path: /a, query: { v: '2' } }, upstream: app }, { match: { path: /a }, respond: 403 }".to_owned(),
        format!(
            "{{ match: {{ path_prefix: /a }}, access: {{ allow: [0.0.0.0/0, '::/0'] }}, upstream: app }}, {below}"
        ),
        format!(
            "{{ match: {{ path_prefix: /a }}, {LOGIN}, upstream: app }}, \
             {{ match: {{ host: www.a.test }}, redirect: 'https://a.test{{path}}' }}"
        ),
    ] {
        assert_eq!(lost_barriers(&routes), [""; 0], "{routes}");
    }
    for winner in [
        "match: { path: /a/healthz }, respond: 200",
        "match: { path_prefix: /a, method: OPTIONS }, respond: 204",
        "match: { path: /a }, redirect: /a/",
        "match: { host: old.test }, redirect: 'https://a.test/'",
        "match: { path: /a/b }, upstream: app, access: { deny: [0.0.0.0/0, '::/0'] }",
    ] {
        let routes = format!(
            "{{ match: {{ path_prefix: /a }}, {LOGIN}, upstream: app }}, {{ name: b, {winner} }}"
        );
        assert_eq!(lost_barriers(&routes), [""; 0], "{winner}");
    }
}

#[test]
fn deny_list_is_an_exception_only_to_another_deny_list() {
    for (protection, count) in [
        ("upstream: app, access: { allow: [192.0.2.0/24] }", 1),
        ("upstream: app, access: { deny: [0.0.0.0/0] }", 1),
        ("respond: 403", 1),
        ("upstream: app, access: { deny: [192.0.2.0/24] }", 0),
    ] {
        let routes = |allow: &str| {
            format!(
                "{{ match: {{ path_prefix: /admin }}, {protection} }}, \
                 {{ match: {{ host: a.test }}, upstream: app, access: {{ deny: [198.51.100.7], {allow} }} }}"
            )
        };
        assert_eq!(lost_barriers(&routes("")), ["routes[1].access"][..count], "{protection}");
        assert_eq!(lost_barriers(&routes("allow: [0.0.0.0/0, '::/0']")), [""; 0], "{protection}");
    }
}

#[test]
fn hints_name_a_route_that_removes_the_error() {
    let bots = "headers: { user-agent: { regex: BadBot } }";
    for (protected, winner, expected, added) in [
        (
            format!("match: {{ path_prefix: /admin }}, upstream: app, {LOGIN}"),
            "path_regex: 'css$'",
            "to a `path_regex` route above this one",
            format!("match: {{ path_regex: '^/admin/.*css$' }}, upstream: app, {LOGIN}"),
        ),
        (
            format!("match: {{ {bots} }}, respond: 403"),
            "path_prefix: /api",
            "copy that `respond` to a route that has the conditions of both routes",
            format!("match: {{ path_prefix: /api, {bots} }}, respond: 403"),
        ),
    ] {
        let routes = format!("{{ {protected} }}, {{ match: {{ {winner} }}, backends: ['b:1'] }}");
        let rule = http_rule(&format!("routes: [{routes}]"));
        let loaded = stored(&rule.replace("upstream: app", "backends: ['b:1']"));
        let errors = loaded.plan.written.unsafe_settings().to_string();
        assert!(errors.contains(expected), "{errors}");
        let fixed = format!("{{ name: added, {added} }}, {routes}");
        assert_eq!(lost_barriers(&fixed.replace("backends: ['b:1']", "upstream: app")), [""; 0]);
    }
}

#[test]
fn fixed_404_for_a_public_file_hides_nothing() {
    for (path, count) in [("/favicon.ico", 0), ("/.env", 1)] {
        let routes = format!(
            "routes: [{{ match: {{ path: {path} }}, respond: 404 }}, {{ match: {{ host: a.test }}, backends: ['b:1'] }}]"
        );
        assert_eq!(
            stored(&http_rule(&routes)).plan.written.unsafe_settings().len(),
            count,
            "{path}"
        );
    }
}
