//! Settings that routes inherit from their rule.

use super::errors::errors;
use super::*;
use crate::config::schema::{Key, Kind, Presence};

/// The keys of an item in the list `name`.
fn items_of(keys: &'static [Key], name: &str) -> &'static [Key] {
    let key = keys.iter().find(|key| key.name == name).unwrap();
    match &key.presence {
        Presence::Optional(Kind::List(Kind::Section(keys)))
        | Presence::Required(Kind::List(Kind::Section(keys))) => keys,
        _ => panic!("{name} is no list of sections"),
    }
}

#[test]
fn every_policy_of_a_route_may_stand_on_its_rule() {
    const OF_A_ROUTE: [&str; 4] = ["match", "groups", "redirect", "respond"];
    let rule = items_of(File::KEYS, "rules");
    let missing = items_of(rule, "routes").iter().map(|key| key.name);
    let missing: Vec<_> =
        missing.filter(|name| !rule.iter().any(|key| key.name == *name)).collect();
    assert_eq!(missing, OF_A_ROUTE);
}

#[test]
fn headers_of_a_rule_hold_for_all_its_requests_and_those_of_a_route_come_after() {
    let http = plan(
        "request_headers: { set: { X-Site: a, X-Stage: live }, remove: [X-Debug] }
response_headers: { set: { Strict-Transport-Security: max-age=63072000 }, add: { Vary: Origin } }
backends: [\"b:1\"]
routes:
  - { name: plain, match: { path: /a }, backends: [\"b:1\"] }
  - { name: own, match: { path: /b }, backends: [\"b:1\"], request_headers: { set: { x-stage: test, X-Debug: 1 } }, response_headers: { remove: [vary], add: { X-Own: 1 } } }
  - { name: fixed, match: { path: /c }, respond: 404 }",
    );
    let pairs = |all: &[(&str, &str)]| -> Vec<(String, String)> {
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    };
    let [plain, own, fixed] = &http.routes[..] else { panic!("{:?}", http.routes) };
    for edits in [&http.request_headers, &plain.request_headers, &fixed.request_headers] {
        assert_eq!(edits.set, pairs(&[("X-Site", "a"), ("X-Stage", "live")]));
        assert_eq!(edits.remove, ["x-debug"]);
    }
    let hsts = ("Strict-Transport-Security", "max-age=63072000");
    for edits in [&http.response_headers, &plain.response_headers, &fixed.response_headers] {
        assert_eq!((&edits.set, &edits.add), (&pairs(&[hsts]), &pairs(&[("Vary", "Origin")])));
    }
    let joined = HeaderEdits {
        set: pairs(&[("X-Site", "a"), ("X-Debug", "1"), ("x-stage", "test")]),
        ..HeaderEdits::default()
    };
    assert_eq!(own.request_headers, joined);
    let joined = HeaderEdits {
        set: pairs(&[hsts]),
        add: pairs(&[("X-Own", "1")]),
        remove: vec!["vary".into()],
    };
    assert_eq!(own.response_headers, joined);
}

#[test]
fn a_prefix_that_a_rule_strips_goes_on_all_routes_that_strip_none() {
    let http = plan(
        "strip_prefix: /site
rewrite_prefix: /v2
backends: [\"b:1\"]
routes:
  - { match: { path_prefix: /site/a }, backends: [\"b:1\"] }
  - { match: { path_prefix: /b }, strip_prefix: /b, backends: [\"b:1\"] }
  - { match: { path_prefix: /c }, rewrite_prefix: /d, backends: [\"b:1\"] }",
    );
    let of = |strip: &Option<String>, with: &Option<String>| (strip.clone(), with.clone());
    let mut found = vec![of(&http.strip_prefix, &http.rewrite_prefix)];
    found.extend(http.routes.iter().map(|route| of(&route.strip_prefix, &route.rewrite_prefix)));
    let some = |text: &str| Some(text.to_owned());
    let of_rule = (some("/site"), some("/v2"));
    let expected = [of_rule.clone(), of_rule, (some("/b"), None), (some("/c"), some("/d"))];
    assert_eq!(found, expected);
}

#[test]
fn every_fault_of_what_all_routes_have_is_told_once() {
    let routes = "\nroutes: [{ match: { path: /a }, backends: [\"b:1\"] }, { respond: 404 }]";
    for (text, expected) in [
        (
            "request_headers: { set: { Content-Length: 1 } }",
            "request_headers: Content-Length is a hop-by-hop or framing header",
        ),
        (
            "response_headers: { set: { X-A: 1 }, remove: [x_a] }",
            "response_headers: x_a is set or removed twice",
        ),
        ("response_headers: { set: { X-A: \"{hots}\" } }", "response_headers: "),
        (
            "rewrite_prefix: /a",
            "rewrite_prefix: there is no prefix to replace; add `strip_prefix:`",
        ),
        (
            "request_headers: { add: { Remote-User: a } }\nauth: { forward: \"http://127.0.0.1:1/\", backend_headers: [remote-user] }",
            "request_headers.add: Remote-User is also set by the auth service through `auth.backend_headers`",
        ),
    ] {
        let found = errors(&format!("{text}{routes}"));
        assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:#?}");
    }
    for text in ["response_headers: { remove: Server }", "strip_prefix: /a"] {
        let all = bad(&rule(text));
        let error = all.iter().next().unwrap();
        assert!(all.len() == 1 && error.hint.contains("`protocol: http`"), "{all}");
    }
}

#[test]
fn headers_of_a_rule_that_change_nothing_make_no_other_digest() {
    let digest = |more: &str| loaded(&format!("backends: [\"b:1\"]\n{more}")).plan.digest;
    for same in ["request_headers: {}", "response_headers: { set: {}, remove: [] }"] {
        assert_eq!(digest(same), digest(""), "{same}");
    }
    assert_ne!(digest("response_headers: { remove: Server }"), digest(""));
}
