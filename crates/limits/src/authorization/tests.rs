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

fn with_common_name(name: &str) -> Identity {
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
    let authorization = Authorization::new(&plan);
    let backend = "app.internal:80".parse().unwrap();
    let address = "10.0.0.1:80".parse().unwrap();
    let decision =
        authorization.judge(identity, Destination { name: &backend, address, route: Some("*.db") });
    let index =
        decision.rule.map(|rule| rules.iter().position(|candidate| candidate == rule).unwrap());
    (decision.permission, index)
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
    assert_eq!(decide(Deny, &rules, Some(&with_common_name("client.a"))), (Allow, Some(2)));
    assert_eq!(decide(Allow, &rules, Some(&with_common_name("client.b"))), (Deny, Some(1)));
}

#[test]
fn default_applies_when_no_rule_matches() {
    let rules = [rule("client.a", Allow, None)];
    assert_eq!(decide(Deny, &rules, Some(&with_common_name("client.A"))), (Deny, None));
    assert_eq!(decide(Allow, &rules, Some(&with_common_name("other"))), (Allow, None));
    assert_eq!(decide(Deny, &[], Some(&with_common_name("other"))), (Deny, None));
}

#[test]
fn client_without_a_certificate_does_not_match_a_wildcard() {
    let (allow, deny) = ([rule("*", Allow, None)], [rule("*", Deny, None)]);
    assert_eq!(decide(Deny, &allow, None), (Deny, None));
    assert_eq!(decide(Allow, &deny, None), (Allow, None));
    assert_eq!(decide(Deny, &allow, Some(&with_common_name("x"))), (Allow, Some(0)));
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
        assert_eq!(
            decide(Allow, &[rule("client.a", Deny, None)], Some(&with_common_name(name))).0,
            Deny
        );
    }
}

#[test]
fn covers_detects_shadowed_rules() {
    let backend_rule = |identity, backend| rule(identity, Deny, backend);
    let route_rule = |identity, route: &str| AuthorizationRule {
        route: Some(route.to_owned()),
        ..rule(identity, Deny, None)
    };
    for (earlier, later, covers) in [
        (backend_rule("*", None), backend_rule("client.*", Some("a:1")), true),
        (backend_rule("client.*", None), backend_rule("client.a*b", None), true),
        (backend_rule("client.a", Some("a:1")), backend_rule("client.a", Some("a:1")), true),
        (backend_rule("client.a", None), backend_rule("client.*", None), false),
        (backend_rule("client.a", Some("a:1")), backend_rule("client.a", None), false),
        (backend_rule("client.a", Some("a:1")), backend_rule("client.a", Some("b:1")), false),
        (backend_rule("*", None), route_rule("*", "a.test"), true),
        (route_rule("*", "a.test"), backend_rule("*", None), false),
    ] {
        assert_eq!(earlier.covers(&later), covers, "{earlier:?} {later:?}");
    }
}

#[test]
fn backend_matches_by_name_or_address() {
    let identity = with_common_name("a");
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
    let route_rule = |route: &str| AuthorizationRule {
        route: Some(route.to_owned()),
        ..rule("a", Allow, Some("app.internal:80"))
    };
    assert_eq!(decide(Deny, &[route_rule("*.db")], Some(&with_common_name("a"))), (Allow, Some(0)));
    assert_eq!(decide(Deny, &[route_rule("other")], Some(&with_common_name("a"))), (Deny, None));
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
        (&with_common_name("client.A"), "client.A", true),
        (&with_common_name("client.A"), "client.a", false),
    ] {
        let plan = AuthorizationPlan {
            default: Permission::Allow,
            rules: vec![rule(pattern, Permission::Deny, None)],
        };
        let name = Endpoint::from("127.0.0.1:1".parse::<SocketAddr>().unwrap());
        let destination =
            Destination { name: &name, address: "127.0.0.1:1".parse().unwrap(), route: None };
        let authorization = Authorization::new(&plan);
        let denied =
            authorization.judge(Some(identity), destination).permission == Permission::Deny;
        assert_eq!(denied, matches, "{pattern}");
    }
}

/// Session ticket keys are derived from this text (`node/change/build/mod.rs`). If it changed, nodes of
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
