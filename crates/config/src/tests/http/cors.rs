//! `cors` on a rule and on its routes.

use tidegate_proxy::plan::cors::AllowedNames;

use super::errors::errors;
use super::*;

fn with_backends(keys: &str) -> Loaded {
    load_rule(&format!("backends: [\"b:1\"]\n{keys}"))
}

#[test]
fn route_inherits_replaces_or_disables_policy() {
    let loaded = with_backends(
        "cors: { origins: https://a.test, credentials: true, max_age: 10m }
routes:
  - { match: { path: /a }, respond: 200 }
  - { match: { path: /b }, respond: 200, cors: { origins: \"*\", methods: \"*\" } }
  - { match: { path: /c }, respond: 200, cors: { enabled: false } }
  - { match: { path: /d }, respond: 200, cors: false }",
    );
    assert_eq!(loaded.warnings, []);
    let settings = loaded.plan.rules[0].http.as_ref().unwrap();
    let rule_policy = settings.options.cors.as_ref().unwrap();
    assert_eq!(rule_policy.methods, AllowedNames::Listed("GET, HEAD, POST".to_owned()));
    assert_eq!((rule_policy.credentials, rule_policy.max_age), (true, Some(600)));
    assert_eq!(settings.routes[0].options, settings.options);
    let route_policy = settings.routes[1].options.cors.as_ref().unwrap();
    assert_eq!(
        (&route_policy.methods, route_policy.credentials, route_policy.max_age),
        (&AllowedNames::Any, false, None)
    );
    assert_eq!(
        (&settings.routes[2].options.cors, &settings.routes[3].options.cors),
        (&None, &None)
    );
}

#[test]
fn digest_reflects_only_effective_settings() {
    let digest = |rule: &str, route: &str| {
        let routes = format!("routes: [{{ match: {{ path: /a }}, respond: 200, {route} }}]");
        with_backends(&format!("{rule}\n{routes}")).plan.digest
    };
    let enabled = "cors: { origins: \"https://a.test\" }";
    assert_eq!(digest("cors: { enabled: false, origins: \"*\" }", "cors: false"), digest("", ""));
    assert_eq!(digest("cors: { origins: [\"HTTPS://A.test:443\"] }", ""), digest(enabled, ""));
    assert_ne!(digest(enabled, ""), digest("", ""));
    assert_ne!(digest("", enabled), digest("", ""));
    assert_ne!(digest(enabled, "cors: false"), digest(enabled, ""));
}

#[test]
fn errors_name_the_field_and_the_fix() {
    for (text, field, expected) in [
        ("true", "", "allows no origin; add `origins:`"),
        ("{ origins: [] }", "", "allows no origin"),
        ("{ origins: [a.test] }", ".origins[0]", "has no scheme; write `https://a.test`"),
        ("{ origins: \"https://a.test/\" }", ".origins", "slash, which an origin never does"),
        ("{ origins: [\"http://a.test/b\"] }", ".origins[0]", "an origin; write `http://a.test`"),
        ("{ origins: [\"https://a*.test\"] }", ".origins[0]", "`*` in an unsupported position"),
        ("{ origins: \"*\", credentials: true }", ".origins", "list the origins"),
        ("{ origins: \"*\", methods: [put] }", ".methods[0]", "write `PUT`"),
        ("{ origins: \"*\", headers: [\"a, b\"] }", ".headers[0]", "not a valid header name"),
        ("{ origins: \"*\", headers: [\"X-*\"] }", ".headers", "is not a wildcard"),
        ("{ origins: \"*\", max_age: 500ms }", ".max_age", "whole number of seconds"),
        (
            "{ origins: \"https://a.test\", credentials: true, expose_headers: \"*\" }",
            ".expose_headers",
            "list the headers",
        ),
    ] {
        let reported = errors(&format!("backends: [\"b:1\"]\ncors: {text}"));
        let [error] = &reported[..] else { panic!("{text}: {reported:?}") };
        assert!(
            error.starts_with(&format!("cors{field}: ")) && error.contains(expected),
            "{error}"
        );
    }
}

#[test]
fn tcp_rule_rejects_cors() {
    let reported = error_lines(&rule("cors: { origins: \"*\" }"));
    let [error] = &reported[..] else { panic!("{reported:?}") };
    assert!(error.contains("cors: is not supported on a TCP rule"), "{error}");
}

#[test]
fn tcp_rule_accepts_disabled_cors() {
    let digest = load_valid(&rule("")).plan.digest;
    for section in ["cors: false", "cors: { enabled: false, origins: \"*\" }"] {
        let loaded = load_valid(&rule(section));
        assert_eq!((&loaded.plan.digest, &loaded.warnings), (&digest, &Vec::new()), "{section}");
    }
}

#[test]
fn risky_and_ineffective_settings_cause_warnings() {
    for (keys, field) in [
        ("cors: { origins: [\"null\"], credentials: true }", "rules[0].cors.origins"),
        (
            "cors: { origins: \"*\" }\nresponse_headers: { set: { access-control-max-age: \"1\" } }",
            "rules[0].response_headers",
        ),
    ] {
        let warnings = with_backends(keys).warnings;
        assert_eq!(Vec::from_iter(warnings.iter().map(|warning| &*warning.field)), [field]);
    }
}
