//! `sticky` on a rule and on its routes.

use tidegate_http::headers::cookie::SameSite;
use tidegate_proxy::plan::http_plan::{CookiePlan, StickyPlan};

use super::*;

fn default_cookie() -> CookiePlan {
    CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::ZERO,
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    }
}

#[test]
fn route_inherits_or_overrides_sticky_sessions() {
    let rule = &load_rule(
        "balance: random
sticky: { ttl: 5m, path: /app, domain: .Example.com, secure: yes, same_site: None, name: lb }
backends: [\"b:1\"]
routes:
  - { name: a, match: { path: /a }, backends: [\"b:1\"] }
  - { name: b, match: { path: /b }, backends: [\"b:1\"], sticky: \"header:X-User\" }
  - { name: c, match: { path: /c }, backends: [\"b:1\"], sticky: none }
  - { name: d, match: { path: /d }, groups: [{ backends: [\"b:1\"] }, { backends: [\"b:2\"] }], sticky: client }",
    )
    .plan
    .rules[0];
    let http = rule.http.as_ref().unwrap();
    let cookie = CookiePlan {
        name: "lb".to_owned(),
        ttl: Duration::from_secs(300),
        path: "/app".to_owned(),
        domain: Some("example.com".to_owned()),
        secure: Some(true),
        same_site: SameSite::None,
    };
    assert_eq!(http.options.sticky, Some(StickyPlan::Cookie(cookie)));
    let [a, b, c, d] = &http.routes[..] else { panic!("{:?}", http.routes) };
    assert_eq!(a.options.sticky, http.options.sticky);
    assert_eq!(b.options.sticky, Some(StickyPlan::Header("x-user".to_owned())));
    assert_eq!((&c.options.sticky, &d.options.sticky), (&None, &Some(StickyPlan::Client)));
    // Hash-based sticky sessions imply consistent hashing.
    let policies = |route: &RoutePlan| {
        route.action.groups().iter().map(|group| group.pool.policy).collect::<Vec<_>>()
    };
    assert_eq!((rule.pool.policy, policies(a)), (Policy::Random, vec![Policy::Random]));
    assert_eq!((policies(b), policies(c)), (vec![Policy::ConsistentHash], vec![Policy::Random]));
    assert_eq!(policies(d), [Policy::ConsistentHash; 2]);

    let by_address = &load_rule("sticky: { by: client }\nbackends: [\"b:1\"]").plan.rules[0];
    assert_eq!(by_address.pool.policy, Policy::ConsistentHash);
}

#[test]
fn implicit_and_explicit_defaults_have_same_digest() {
    let plan_for = |sticky: &str| load_rule(&format!("backends: [\"b:1\"]\n{sticky}")).plan;
    let options =
        |sticky: &str| plan_for(sticky).rules[0].http.as_ref().unwrap().options.sticky.clone();
    let explicit = "sticky: { by: cookie, name: tg, path: /, same_site: lax }";
    for equivalent in ["sticky: {}", "sticky: cookie", "sticky: { by: Cookie }"] {
        assert_eq!(options(equivalent), Some(StickyPlan::Cookie(default_cookie())), "{equivalent}");
        assert_eq!(plan_for(equivalent).digest, plan_for(explicit).digest, "{equivalent}");
    }
    assert_eq!((options("sticky:"), options("sticky: none")), (None, None));
    let host_cookie =
        CookiePlan { name: "__Host-lb".into(), secure: Some(true), ..default_cookie() };
    assert_eq!(options("sticky: { name: __Host-lb }"), Some(StickyPlan::Cookie(host_cookie)));
    assert_eq!(plan_for("sticky:").digest, plan_for("").digest);
    assert_ne!(plan_for("sticky: cookie").digest, plan_for("").digest);
    assert_ne!(plan_for("sticky: cookie").digest, plan_for("sticky: client").digest);
}

#[test]
fn drain_timeout_applies_only_without_ttl() {
    let text = |sticky: &str| {
        format!(
            "sticky: cookie\nroutes: [{{ match: {{ path: /a }}, backends: [\"b:1\"], {sticky} }}]"
        )
    };
    for (sticky, expected) in [
        ("name: inherits", true),
        ("sticky: \"cookie:SID\"", true),
        ("sticky: { ttl: 1h }", false),
        ("sticky: { ttl: 0 }", false),
        ("sticky: client", false),
    ] {
        let plan = load_rule(&text(sticky)).plan;
        let options = &plan.rules[0].http.as_ref().unwrap().routes[0].options;
        assert_eq!(options.has_sticky_drain_timeout, expected, "{sticky}");
    }
    let digest = |sticky: &str| load_rule(&text(sticky)).plan.digest;
    assert_ne!(digest("sticky: { name: a }"), digest("sticky: { name: a, ttl: 1h }"));
    assert_ne!(digest("sticky: { name: a }"), digest("sticky: { name: a, ttl: 0 }"));
}

#[test]
fn rejects_invalid_cookies_and_warns_about_unused_keys() {
    for (text, expected) in [
        (
            "by: source",
            "sticky.by: `source` is not a valid value; write cookie or \"cookie:NAME\" or",
        ),
        ("name: \"a b\"", "sticky.name: `a b` is not a valid cookie name; write"),
        ("path: app", "sticky.path: `app` is not a request path"),
        ("path: \"/a;b\"", "sticky.path: `/a;b` is not a valid cookie path"),
        ("domain: \"*.example.com\"", "sticky.domain: `*.example.com` is not a domain"),
        ("same_site: none, secure: false", "sticky.secure: browsers accept `same_site: none`"),
        (
            "name: __Secure-lb, secure: false",
            "sticky.secure: browsers reject the cookie `__Secure-lb`",
        ),
        ("name: __Host-lb, secure: false", "sticky.secure: browsers reject the cookie `__Host-lb`"),
        ("name: __Host-lb, path: /a", "sticky.name: browsers accept a `__Host-…` cookie"),
        ("domain: other.com", "sticky.domain: `a.example.com` is outside this domain"),
        ("domain: ample.com", "sticky.domain: `a.example.com` is outside this domain"),
    ] {
        let route = format!(
            "match: {{ host: \"a.example.com:8080\" }}, backends: [\"b:1\"], sticky: {{ {text} }}"
        );
        let found = errors::errors(&format!("routes: [{{ {route} }}]"));
        let expected = format!("routes[0].{expected}");
        assert!(found.len() == 1 && found[0].starts_with(&expected), "{text}: {found:#?}");
    }
    for domain in ["example.com", "a.example.com", ".example.com"] {
        route(&format!(
            "match: {{ host: \"*.a.example.com\" }}, backends: [\"b:1\"], sticky: {{ domain: {domain} }}"
        ));
    }
    for (text, field) in [
        ("sticky: { by: client, ttl: 5s }", "sticky.ttl"),
        ("sticky: \"header:X-User\"\nbalance: random", "balance"),
        ("routes: [{ match: { path: /a }, respond: 404, sticky: client }]", "routes[0].sticky"),
    ] {
        let warnings = load_rule(&format!("backends: [\"b:1\"]\n{text}")).warnings;
        let fields: Vec<_> = warnings.iter().map(|warning| &*warning.field).collect();
        assert_eq!(fields, [format!("rules[0].{field}")], "{text}");
    }
    let hashed = "backends: [\"b:1\"]\nsticky: client\nbalance: ip_hash";
    assert_eq!(load_rule(hashed).warnings, []);
    let text = summary(&load_rule(hashed), "lb.yaml");
    assert!(text.contains("; HTTP; sticky sessions by client address\n"), "{text}");
}
