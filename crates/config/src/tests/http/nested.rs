//! Nested routes: inheritance, combined matches and errors.

use super::*;

/// A route `shop` with the `parent` keys. Its nested route `a` has the `nested` keys, on line 7.
fn site(parent: &str, nested: &str) -> String {
    http_rule(&format!(
        "routes:\n  - {{ name: shop, {parent}, routes: [\n      {{ name: a, {nested} }}] }}"
    ))
}

#[track_caller]
fn load_site(parent: &str, nested: &str) -> HttpPlan {
    let loaded = load_valid(&site(parent, nested));
    assert_eq!(loaded.warnings, []);
    loaded.plan.rules[0].http.clone().unwrap()
}

#[track_caller]
fn assert_nested_error(parent: &str, nested: &str, expected: &str) {
    let errors = load_invalid(&site(parent, nested));
    assert_eq!(Vec::from_iter(errors.iter().map(|error| error.line)), [Some(7)], "{errors}");
    assert!(errors.to_string().contains(expected), "{errors}");
}

#[test]
fn nested_match_is_the_intersection_with_the_parent() {
    for (parent, nested, flat) in [
        ("host: a.test", "path: /x", "host: a.test, path: /x"),
        ("host: [a.test, b.test]", "host: B.test", "host: b.test"),
        ("host: '*.test:81'", "host: a.b.test", "host: 'a.b.test:81'"),
        ("host: [a.test, test]", "host: '*.test'", "host: a.test"),
        ("path_prefix: /a/", "path_prefix: /a/b", "path_prefix: /a/b"),
        ("path_prefix: [/a/b, /c]", "path_prefix: /a", "path_prefix: /a/b"),
        ("path_prefix: /a", "path_regex: '^/a/(x|y)'", "path_regex: '^/a/(x|y)'"),
        ("path_regex: 'php$'", "path: /a.php", "path: /a.php"),
        ("method: [GET, PUT]", "method: HEAD", "method: HEAD"),
        ("query: { a: x }", "query: { a: x, b: z }", "query: { a: x, b: z }"),
    ] {
        let plan = load_site(
            &format!("match: {{ {parent} }}, respond: 200"),
            &format!("match: {{ {nested} }}"),
        );
        let (nested, flat) =
            (&plan.routes[0], route(&format!("match: {{ {flat} }}, respond: 200")));
        assert_eq!(nested.matches, flat.matches);
    }
}

#[test]
fn match_outside_the_parent_is_an_error() {
    for (parent, nested, expected) in [
        ("host: '*.a.test'", "host: a.test", "never matches"),
        ("host: 'a.test:1'", "host: 'a.test:2'", "never matches"),
        ("path_prefix: /api", "path: /apiary", "write the full path"),
        ("method: GET", "method: PUT", "never matches"),
        ("headers: { a: x }", "headers: { A: z }", "contradicts"),
        ("query: { a: x }", "query: { a: { present: false } }", "contradicts"),
        ("client: 10.0.0.0/8", "client: 192.0.2.1", "contradicts"),
        ("path_prefix: /a", "path_regex: '/a/x'", "`^/a/`"),
        ("path_prefix: /a", "path_regex: '^/a/x|^/b'", "`^/a/`"),
        ("path_prefix: /a", "path_regex: '^/a/?x'", "`^/a/`"),
        ("path_regex: 'php$'", "path_prefix: /a", "exact `path`"),
    ] {
        let parent = format!("match: {{ {parent} }}, respond: 200");
        assert_nested_error(&parent, &format!("match: {{ {nested} }}"), expected);
    }
}

#[test]
fn invalid_nested_route_has_one_error_on_its_line() {
    for (nested, expected) in [
        ("respond: 200", "has no `match`"),
        ("match: { path: /a }, routes: [{ respond: 200 }]", "only one level"),
        ("match: { path: /a }, balance: random", "whose backends this route shares"),
        ("match: { path: /a }, sticky: client", "into an upstream"),
        ("match: { path: /a } }, { name: b, match: { path: /a }", "routes[0].routes[0] matches"),
    ] {
        assert_nested_error("backends: ['b:1']", nested, expected);
    }
}

#[test]
fn nested_route_inherits_like_a_route_of_a_rule() {
    let settings = "balance: least_connections, slow_start: 7s, retries: { attempts: 2 }, \
                    compression: true, cors: { origins: ['https://a.test'] }, cache: true, \
                    strip_prefix: /a, http: { max_body: 1KiB, idle_timeout: 1h }";
    for overrides in
        ["http: { request_timeout: 3s }", "cache: false, cors: false, compression: false"]
    {
        let keys = format!("match: {{ path: /a }}, backends: ['b:2'], {overrides}");
        let nested = load_site(&format!("respond: 404, {settings}"), &keys).routes.remove(0);
        let flat = format!(
            "rules: [{{ listen: '127.0.0.1:1', protocol: http, {settings}, routes: [{{ {keys} }}] }}]"
        );
        let flat = load_valid(&flat).plan.rules[0].http.clone().unwrap().routes.remove(0);
        assert_eq!((&nested.options, &nested.strip_prefix), (&flat.options, &flat.strip_prefix));
        let mut pool = Arc::clone(&flat.action.groups()[0].pool);
        Arc::make_mut(&mut pool).rule = "web/shop/a".into();
        assert_eq!(nested.action.groups()[0].pool, pool);
    }
}

#[test]
fn inherited_action_shares_the_pool_and_the_mirror() {
    let plan = load_site("backends: ['b:1'], mirror: { backends: ['m:1'] }", "match: { path: /a }");
    assert_eq!(Vec::from_iter(plan.pools().map(|pool| &*pool.rule.0)), ["web/shop"; 2]);
    assert_eq!(plan.mirrors["shop/a"], plan.mirrors["shop"]);
}

#[test]
fn digest_includes_a_nested_value_that_restores_the_default() {
    let digest =
        |nested| load_valid(&site("respond: 200, http: { max_body: 1KiB }", nested)).plan.digest;
    assert_ne!(
        digest("match: { path: /a }"),
        digest("match: { path: /a }, http: { max_body: 100MiB }")
    );
}

#[test]
fn claims_below_an_inherited_exemption_are_reported() {
    let auth = "auth: { jwt: { issuer: a, audience: b, jwks_url: 'https://a.test/keys' }, \
                exempt: 10.0.0.0/8 }";
    for (keys, is_reported) in [("respond: 200", true), (auth, false)] {
        let nested = format!("match: {{ path: /a }}, require_claims: {{ scope: admin }}, {keys}");
        let warnings = load_valid(&site(&format!("respond: 200, {auth}"), &nested)).warnings;
        let has_warning = warnings.iter().any(|warning| warning.message.contains("`auth.exempt`"));
        assert_eq!(has_warning, is_reported, "{warnings:?}");
    }
}

#[test]
fn claims_of_a_parent_are_kept_or_reported_like_the_claims_of_a_rule() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("keys.csv"), format!("user,sha256\na,{:064}", 0)).unwrap();
    std::fs::write(dir.path().join("htpasswd"), USERS).unwrap();
    let outer = ["auth: { api_keys: { file: keys.csv } }", "require_claims: { plan: pro }"];
    for (keys, expected_claims, is_reported) in [
        ("require_claims: { org: a }", 2, false),
        ("auth: { api_keys: { file: keys.csv, header: X-Key } }", 1, false),
        ("auth: { enabled: false }", 0, false),
        ("auth: { basic: htpasswd }", 0, true),
        ("auth: { forward: 'http://127.0.0.1:1/' }", 0, true),
    ] {
        let inner = format!("match: {{ path: /a }}, backends: ['b:2'], {keys}");
        for text in [
            site(&format!("backends: ['b:1'], {}", outer.join(", ")), &inner),
            http_rule(&format!("{}\nroutes: [{{ {inner} }}]", outer.join("\n"))),
        ] {
            let loaded = parse(&text, "lb.yaml", dir.path()).unwrap();
            let options = &loaded.plan.rules[0].http.as_ref().unwrap().routes[0].options;
            let plan = options.auth.as_ref().and_then(|auth| auth.jwt());
            assert_eq!(
                plan.map_or(0, |plan| plan.required_claims.len()),
                expected_claims,
                "{text}"
            );
            let has_warning =
                loaded.warnings.iter().any(|warning| warning.message.contains("has no claims"));
            assert_eq!(has_warning, is_reported, "{text}");
        }
    }
}
