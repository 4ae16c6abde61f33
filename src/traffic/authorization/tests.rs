use super::*;

fn rule(identity: &str, action: Permission, backend: Option<&str>) -> AuthorizationRule {
    AuthorizationRule {
        text: identity.to_owned(),
        identity: identity.to_owned(),
        action,
        backend: backend.map(|backend| backend.parse().unwrap()),
        route: None,
    }
}

fn named(name: &str) -> Identity {
    Identity { common_name: Some(name.to_owned()), ..Identity::default() }
}

/// Authorizes `identity` for `app.internal:80` at 10.0.0.1. Returns the permission and the index of
/// the matching rule.
fn decide(
    default: Permission,
    rules: &[AuthorizationRule],
    identity: Option<&Identity>,
) -> (Permission, Option<usize>) {
    let plan = AuthorizationPlan { default, rules: rules.to_vec() };
    let all = Authorization::new(&plan);
    let backend = "app.internal:80".parse().unwrap();
    let address = "10.0.0.1:80".parse().unwrap();
    let decision =
        all.judge(identity, Destination { name: &backend, address, route: Some("*.db") });
    let at = decision.rule.map(|rule| rules.iter().position(|one| one == rule).unwrap());
    (decision.permission, at)
}

use Permission::{Allow, Deny};

#[test]
fn first_matching_rule_wins() {
    let rules = [
        rule("client.a", Deny, Some("10.0.0.2:80")),
        rule("client.b", Deny, None),
        rule("client.*", Allow, None),
        rule("client.a", Deny, None),
    ];
    assert_eq!(decide(Deny, &rules, Some(&named("client.a"))), (Allow, Some(2)));
    assert_eq!(decide(Allow, &rules, Some(&named("client.b"))), (Deny, Some(1)));
}

#[test]
fn default_applies_when_no_rule_matches() {
    let rules = [rule("client.a", Allow, None)];
    assert_eq!(decide(Deny, &rules, Some(&named("client.A"))), (Deny, None));
    assert_eq!(decide(Allow, &rules, Some(&named("other"))), (Allow, None));
    assert_eq!(decide(Deny, &[], Some(&named("other"))), (Deny, None));
}

#[test]
fn client_without_a_certificate_does_not_match_a_wildcard() {
    let (allow, deny) = ([rule("*", Allow, None)], [rule("*", Deny, None)]);
    assert_eq!(decide(Deny, &allow, None), (Deny, None));
    assert_eq!(decide(Allow, &deny, None), (Allow, None));
    assert_eq!(decide(Deny, &allow, Some(&named("x"))), (Allow, Some(0)));
    // A certificate without a name identifies no client.
    assert_eq!(decide(Deny, &allow, Some(&Identity::default())), (Deny, None));
}

#[test]
fn any_name_in_the_certificate_can_match() {
    let identity = Identity {
        common_name: Some("a".to_owned()),
        uris: vec!["spiffe://x/ns/web".to_owned()],
        dns: vec!["a.internal".to_owned()],
    };
    for pattern in ["a", "spiffe://x/*", "*.internal", "spiffe:*/web"] {
        assert_eq!(decide(Deny, &[rule(pattern, Allow, None)], Some(&identity)), (Allow, Some(0)));
    }
    assert_eq!(decide(Deny, &[rule("web", Allow, None)], Some(&identity)), (Deny, None));
}

#[test]
fn whitespace_around_a_common_name_is_ignored() {
    for name in ["client.a", " client.a", "client.a "] {
        assert_eq!(decide(Allow, &[rule("client.a", Deny, None)], Some(&named(name))).0, Deny);
    }
}

#[test]
fn covers_detects_shadowed_rules() {
    let at = |identity, backend| rule(identity, Deny, backend);
    let by = |identity, route: &str| AuthorizationRule {
        route: Some(route.to_owned()),
        ..rule(identity, Deny, None)
    };
    for (one, other, covers) in [
        (at("*", None), at("client.*", Some("a:1")), true),
        (at("client.*", None), at("client.a*b", None), true),
        (at("client.a", Some("a:1")), at("client.a", Some("a:1")), true),
        (at("client.a", None), at("client.*", None), false),
        (at("client.a", Some("a:1")), at("client.a", None), false),
        (at("client.a", Some("a:1")), at("client.a", Some("b:1")), false),
        (at("*", None), by("*", "a.test"), true),
        (by("*", "a.test"), at("*", None), false),
    ] {
        assert_eq!(one.covers(&other), covers, "{one:?} {other:?}");
    }
}

#[test]
fn backend_matches_by_name_or_address() {
    let identity = named("a");
    for backend in ["app.internal:80", "APP.internal:80", "10.0.0.1:80"] {
        let rules = [rule("a", Allow, Some(backend))];
        assert_eq!(decide(Deny, &rules, Some(&identity)), (Allow, Some(0)), "{backend}");
    }
    for backend in ["app.internal:81", "10.0.0.1:81", "10.0.0.2:80", "other.internal:80"] {
        let rules = [rule("a", Allow, Some(backend))];
        assert_eq!(decide(Deny, &rules, Some(&identity)), (Deny, None), "{backend}");
    }
}

#[test]
fn rule_with_a_route_matches_only_that_route() {
    let by = |route: &str| AuthorizationRule {
        route: Some(route.to_owned()),
        ..rule("a", Allow, Some("app.internal:80"))
    };
    assert_eq!(decide(Deny, &[by("*.db")], Some(&named("a"))), (Allow, Some(0)));
    assert_eq!(decide(Deny, &[by("other")], Some(&named("a"))), (Deny, None));
}

#[test]
fn only_dns_names_are_case_insensitive() {
    let by_dns = Identity { dns: vec!["Db.Example.com".into()], ..Identity::default() };
    let by_uri = Identity { uris: vec!["spiffe://Prod/Db".into()], ..Identity::default() };
    for (identity, pattern, matches) in [
        (&by_dns, "db.example.com", true),
        (&by_dns, "DB.EXAMPLE.*", true),
        (&by_uri, "spiffe://Prod/*", true),
        (&by_uri, "spiffe://prod/*", false),
        (&named("client.A"), "client.A", true),
        (&named("client.A"), "client.a", false),
    ] {
        let plan = AuthorizationPlan {
            default: Permission::Allow,
            rules: vec![rule(pattern, Permission::Deny, None)],
        };
        let name = Endpoint::from("127.0.0.1:1".parse::<SocketAddr>().unwrap());
        let destination =
            Destination { name: &name, address: "127.0.0.1:1".parse().unwrap(), route: None };
        let decision = Authorization::new(&plan);
        let denied = decision.judge(Some(identity), destination).permission == Permission::Deny;
        assert_eq!(denied, matches, "{pattern}");
    }
}

/// Session ticket keys are derived from this text (`node/build.rs`). If it changed, nodes of
/// different versions could not resume each other's sessions.
#[test]
fn debug_format_of_the_plan_is_stable() {
    let rules = vec![rule("ann", Permission::Deny, Some("10.0.0.1:80"))];
    let plan = AuthorizationPlan { default: Permission::Allow, rules };
    assert_eq!(
        format!("{:?}", Some(plan)),
        "Some(AuthorizationPlan { default: Allow, rules: [AuthorizationRule { text: \"ann\", \
         identity: \"ann\", action: Deny, backend: Some(Endpoint { host: Ip(10.0.0.1), port: 80 }), \
         route: None }] })"
    );
}
