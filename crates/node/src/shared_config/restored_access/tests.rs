use std::fs;

use super::*;

const ALLOW_1: &str = "access: { allow: [192.0.2.1] }";
const ALLOW_2: &str = "access: { allow: [192.0.2.1, 192.0.2.2] }";
const BASIC: &str = "auth: { basic: one }";
const JWT: &str = "auth: { jwt: { audience: api, secret_file: secret } }";

/// Checks a rollback from the `current` text to the `restored` text.
fn check_texts(current: &str, restored: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let user = |name| format!("{name}:{{SHA}}5en6G6MezRroT3XKqkdPOmY/BfQ=\n");
    fs::write(dir.path().join("one"), user("alice")).unwrap();
    fs::write(dir.path().join("two"), user("alice") + &user("bob")).unwrap();
    fs::write(dir.path().join("secret"), "0123456789abcdef".repeat(2)).unwrap();
    fs::write(dir.path().join("suspended"), "acme 0\n").unwrap();
    let [current, restored] = [current, restored].map(|text| {
        let loaded = tidegate_config::parse(text, "rules.yaml", dir.path());
        loaded.unwrap_or_else(|errors| panic!("{errors}\n{text}")).plan
    });
    check_access(&current, &restored, 1, ChangeOptions::default())
}

/// Like [`check_texts`], for the settings of an HTTP rule. The rollback also changes its backend.
fn check(current: &str, restored: &str) -> Result<(), String> {
    let rule = |backend: &str, settings: &str| {
        let backends = if settings.contains("#closed") { "[]" } else { backend };
        let settings = settings.replace("#closed", "");
        format!(
            "rules: [{{ name: web, listen: 80, protocol: http, backends: {backends}, {settings} }}]"
        )
    };
    check_texts(&rule("['new:1']", current), &rule("['old:1']", restored))
}

fn route(matches: &str, settings: &str) -> String {
    format!("routes: [{{ match: {{ {matches} }}, {settings} }}]")
}

fn limit(settings: &str) -> String {
    format!("rate_limit: {{ key: 'header:k', limit: 9, window: 1m, {settings} }}")
}

#[test]
fn rollback_to_wider_access_is_rejected_and_its_reverse_is_not() {
    let admin = |settings: &str| route("path_prefix: /admin", &format!("respond: 200, {settings}"));
    let secrets = |values| format!("require: {{ headers: {{ X-Secret: [{values}] }} }}");
    let gated = |matches| route(matches, "respond: 200") + "#closed";
    let denied = |clients| route(&format!("client: [{clients}]"), "respond: 403");
    let claims = |values| format!("{JWT}, require_claims: {{ sub: [{values}] }}");
    let block = |entry| format!("block: [{{ {entry} }}]");
    let nested =
        |settings| route("host: a", &format!("respond: 200, {}", route("path: /b", settings)));
    for (narrow, wide, expected) in [
        (ALLOW_1.to_owned(), ALLOW_2.to_owned(), "addresses"),
        ("access: { deny: [192.0.2.1] }".into(), String::new(), "addresses"),
        (admin(ALLOW_1), admin(ALLOW_2), "addresses"),
        (nested(ALLOW_1), nested(ALLOW_2), "addresses"),
        (route("path: /a", &format!("backends: ['new:1'], {ALLOW_1}")), String::new(), "addresses"),
        (secrets("current"), secrets("current, leaked"), "secret"),
        (
            limit("overrides: { acme: { limit: 0 } }"),
            limit("overrides: { acme: { limit: 5 } }"),
            "key",
        ),
        (limit("overrides_file: suspended"), String::new(), "key"),
        (BASIC.into(), String::new(), "users"),
        (BASIC.into(), BASIC.replace("one", "two"), "users"),
        (BASIC.into(), BASIC.replace("one", "one, exempt: [192.0.2.1]"), "users"),
        (BASIC.into(), format!("{BASIC}, {}", admin("auth: { enabled: false }")), "users"),
        (claims("a"), claims("a, b"), "users"),
        (route("path: /a", "respond: 403"), String::new(), "fixed error"),
        (block("match: { path: /a }"), String::new(), "blocked requests"),
        (block("match: { path: [/a, /b] }"), block("match: { path: /a }"), "blocked requests"),
        (
            block("unless: { client: 192.0.2.1 }"),
            block("unless: { client: 192.0.2.0/24 }"),
            "blocked requests",
        ),
        (admin(&block("match: { method: PUT }")), admin(""), "blocked requests"),
        (denied("192.0.2.1, 192.0.2.2"), denied("192.0.2.1"), "fixed error"),
        (
            "routes: [{ respond: 403 }]#closed".into(),
            route("host: a", "respond: 200") + "#closed",
            "fixed",
        ),
        (gated("client: 192.0.2.1"), gated("client: 192.0.2.0/24"), "fixed error"),
        (gated("headers: { x-token: a }"), gated("headers: { x-token: [a, b] }"), "fixed error"),
    ] {
        let error = check(&narrow, &wide).expect_err(&narrow);
        assert!(error.contains(expected) && error.contains("rules.yaml:1"), "{narrow}: {error}");
        assert_eq!(check(&wide, &narrow), Ok(()), "{narrow}");
    }
}

#[test]
fn ordinary_rollbacks_are_accepted() {
    let site = |settings: &str| route("host: a", &format!("backends: ['site:1'], {settings}"));
    let rest = |routes: String| routes.replace("}]", "}, { respond: 403 }]#closed");
    for (current, restored) in [
        (site(BASIC), String::new()),
        (route("host: b", "respond: 200") + "#closed", site("") + "#closed"),
        ("routes: [{ respond: 403 }]#closed".into(), rest(site(""))),
        ("routes: [{ respond: 503 }]#closed".into(), String::new()),
        (format!("{ALLOW_1}, {}#closed", site("")), site(ALLOW_1) + "#closed"),
        (site(ALLOW_1), site(ALLOW_1).replace("host: a", "host: [a, b]")),
        (limit("overrides: { acme: { limit: 1 } }"), String::new()),
        (limit("shadow: true, overrides_file: suspended"), String::new()),
        ("auth: { forward: 'http://a:1/' }".into(), "auth: { forward: 'http://b:1/' }".into()),
        (JWT.into(), BASIC.into()),
    ] {
        assert_eq!(check(&current, &restored), Ok(()), "{current}");
    }
}

#[test]
fn renamed_tcp_rule_is_compared_by_its_port() {
    let rule = |name, port, settings| {
        format!("rules: [{{ name: {name}, listen: {port}, backends: ['b:1'], {settings} }}]")
    };
    assert!(check_texts(&rule("db", 5000, ALLOW_1), &rule("old", 5000, ALLOW_2)).is_err());
    assert_eq!(check_texts(&rule("db", 5000, ALLOW_1), &rule("old", 5001, ALLOW_2)), Ok(()));
}

#[test]
fn error_names_the_lines_and_the_command_but_no_secret() {
    let text = |address: &str, secret: &str, overrides: &str| {
        format!(
            "networks:
  office:
    - 192.0.2.1
    {address}
rules:
  - listen: 80
    protocol: http
    require:
      headers:
        X-Secret: {secret}
    routes:
      - {{ match: {{ path: /a }}, respond: 200 }}
      - match: {{ path_prefix: /b }}
        respond: 200
        access: {{ allow: [office] }}
        rate_limit:
          key: header:k
          requests_per_second: 9
          overrides:
            gold: {{ limit: 0 }}
            {overrides}"
        )
    };
    let current = text("", "current-value", "acme: { limit: 0 }");
    let error = check_texts(&current, &text("- 192.0.2.2", "leaked-value", "")).unwrap_err();
    for expected in [
        "addresses (rules.yaml:4 in revision 1)",
        "secret (rules.yaml:10 in revision 1, rules.yaml:10 in the current revision)",
        "key (rules.yaml:21 in the current revision)",
        "`tidegate config rollback 1 --restore-files`",
    ] {
        assert!(error.contains(expected), "{error}");
    }
    assert!(!error.contains("-value") && !error.contains("acme"), "{error}");
}

#[test]
fn rollback_that_renames_users_is_rejected() {
    let with_prefix =
        |prefix: &str| JWT.replace("audience", &format!("user_prefix: '{prefix}', audience"));
    for restored in [JWT.to_owned(), with_prefix("old#")] {
        let error = check(&with_prefix("new#"), &restored).unwrap_err();
        assert!(error.contains("from `new#NAME`") && error.contains("--restore-files"), "{error}");
    }
    assert_eq!(check(&with_prefix(""), JWT), Ok(()));
}
