//! Health check settings.

use tidegate_base::health::Password;
use tidegate_proxy::upstream::ResetPolicy;

use crate::tests::*;

fn check_kind(text: &str) -> Option<CheckKind> {
    let loaded = load_valid(&rule(&format!("health_check: {{ {text} }}")));
    assert_eq!(loaded.warnings, [], "{text}");
    loaded.plan.rules[0].pool.check.kind.clone()
}

/// The only error or warning, without its position.
#[track_caller]
fn only_diagnostic(loaded: Result<Loaded, ConfigErrors>) -> (String, String, String) {
    let diagnostics = match loaded {
        Ok(loaded) => loaded.warnings,
        Err(errors) => errors.iter().cloned().collect(),
    };
    let [diagnostic] = &diagnostics[..] else { panic!("{diagnostics:?}") };
    let field = diagnostic.field.trim_start_matches("rules[0].health_check").to_owned();
    (field, diagnostic.message.clone(), diagnostic.hint.clone())
}

#[test]
fn parses_database_checks() {
    let user = || "tidegate".to_owned();
    assert_eq!(check_kind("type: mysql, user: tidegate"), Some(CheckKind::Mysql { user: user() }));
    assert_eq!(
        check_kind("type: MariaDB, user: tidegate"),
        Some(CheckKind::Mysql { user: user() })
    );
    let postgresql = |user: &str, database: &str| {
        Some(CheckKind::Postgresql { user: user.into(), database: database.into() })
    };
    assert_eq!(check_kind("type: postgresql"), postgresql("postgres", "postgres"));
    assert_eq!(check_kind("type: postgres, user: app"), postgresql("app", "app"));
    assert_eq!(check_kind("type: pgsql, database: app"), postgresql("postgres", "app"));
    let redis = |user: Option<&str>, password: Option<&str>| {
        Some(CheckKind::Redis {
            user: user.map(str::to_owned),
            password: password.map(Password::new),
        })
    };
    assert_eq!(check_kind("type: redis"), redis(None, None));
    assert_eq!(check_kind("type: redis, password: \" a \""), redis(None, Some(" a ")));
    assert_eq!(check_kind("type: redis, user: u, password: p"), redis(Some("u"), Some("p")));
}

#[test]
fn grpc_check_service_is_optional() {
    let grpc = |service: &str, host: Option<&str>| {
        Some(CheckKind::Grpc { service: service.into(), host: host.map(str::to_owned) })
    };
    assert_eq!(check_kind("type: grpc"), grpc("", None));
    assert_eq!(
        check_kind("type: gRPC, service: my.Service, host: app"),
        grpc("my.Service", Some("app"))
    );
}

#[test]
fn send_and_expect_support_escapes() {
    let exchange = |send: &[u8], expect: &[u8]| {
        Some(CheckKind::Exchange { send: send.into(), expect: expect.into() })
    };
    let text = r"type: tcp, send: 'PING\r\n', expect: '\x2bPONG'";
    assert_eq!(check_kind(text), exchange(b"PING\r\n", b"+PONG"));
    assert_eq!(check_kind("expect: '220 '"), exchange(b"", b"220 "));
    assert_eq!(check_kind("type: tcp"), Some(CheckKind::Tcp));
}

#[test]
fn reports_missing_and_unused_keys_with_hints() {
    let diagnose =
        |text: &str| only_diagnostic(parse_text(&rule(&format!("health_check: {{ {text} }}"))));
    for (text, field, hint) in [
        ("type: mysql", "", "CREATE USER tidegate@'%'"),
        ("type: redis, user: u", ".user", "add `password`"),
        ("send: 'PING'", ".send", "add `expect: '…'`"),
        (r"expect: 'a\d'", ".expect", r"`\r`, `\n`"),
        ("type: http, send: a, expect: b", "", ""),
        ("type: tcp, user: u", ".user", "write `type: mysql`"),
        ("type: mysql, user: u, password: p", ".password", "an account without a password"),
        ("type: redis, allow_multiple_primaries: true", ".allow_multiple_primaries", "remove it"),
        ("type: redis, database: d", ".database", "write `type: postgresql`"),
        ("type: http, service: a.B", ".service", "write `type: grpc`"),
        ("type: grpc, service: a B", ".service", "`my.Service`"),
        ("type: grpc, path: /", ".path", "write `type: http`"),
        ("on_down: cut", ".on_down", "keep"),
        ("type: none, on_down: reset", ".on_down", "another `type`"),
    ] {
        if hint.is_empty() {
            let warnings = load_valid(&rule(&format!("health_check: {{ {text} }}"))).warnings;
            assert_eq!(warnings.len(), 2, "{text}: {warnings:?}");
            continue;
        }
        let (actual_field, message, actual_hint) = diagnose(text);
        assert!(
            actual_field == field && actual_hint.contains(hint),
            "{text}: {actual_field}: {message}; {actual_hint}"
        );
    }
}

#[test]
fn mysql_pool_has_no_check_by_default() {
    let plan = |backends: &str| {
        let text = format!("rules: [{{ listen: '127.0.0.1:1', backends: [{backends}] }}]");
        load_valid(&text).plan.rules[0].pool.check.kind.clone()
    };
    assert_eq!(plan("'a:3306', 'b:3306'"), None);
    assert_eq!(plan("'a:3306', 'b:80'"), Some(CheckKind::Tcp));
    assert_eq!(plan("{ address: 'a:3306', check_port: 9200 }"), Some(CheckKind::Tcp));
}

#[test]
fn mysql_failover_needs_a_check_unless_the_configuration_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    for pool in [
        "backends: ['a:3306', 'b:3306'], balance: active_standby",
        "backends: ['a:3306', { address: 'b:3306', backup: true }]",
    ] {
        for text in [
            format!("rules: [{{ listen: '127.0.0.1:1', {pool} }}]"),
            format!(
                "upstreams: [{{ name: db, {pool} }}]\nrules: [{{ listen: '127.0.0.1:1', upstream: db }}]"
            ),
        ] {
            std::fs::write(&file, &text).unwrap();
            let error = crate::load(&file).unwrap_err().to_string();
            assert!(error.contains("a failover needs") && error.contains("type: mysql"), "{error}");
            let stored = crate::load_stored(&file).unwrap();
            assert_eq!(stored.plan.rules[0].pool.check.kind, Some(CheckKind::Tcp), "{text}");
        }
    }
}

#[test]
fn warns_about_tcp_check_on_mysql_port() {
    let rule = |check: &str| {
        format!(
            "rules:\n  - {{ name: db, listen: \"127.0.0.1:1\", backends: [\"a:3306\"]{check} }}\n"
        )
    };
    for (check, expected) in
        [("", "no health check"), (", health_check: { fall: 2 }", "failed login")]
    {
        let (_, message, hint) = only_diagnostic(parse_text(&rule(check)));
        assert!(message.contains(expected) && hint.contains("type: mysql"), "{message}");
    }
    for settings in ["type: mysql, user: u", "type: none", "port: 9200, type: http", "port: 9200"] {
        assert_eq!(
            load_valid(&rule(&format!(", health_check: {{ {settings} }}"))).warnings,
            [],
            "{settings}"
        );
    }
}

#[test]
fn on_down_defaults_to_keep_and_accepts_reset() {
    let on_down = |text: &str| load_valid(&rule(text)).plan.rules[0].pool.resets;
    assert_eq!(on_down(""), ResetPolicy::Never);
    assert_eq!(on_down("health_check: { on_down: reset }"), ResetPolicy::WhenDown);
}

/// Anyone who sees the digest could use it to test password guesses.
#[test]
fn digest_does_not_depend_on_password_value() {
    let digest =
        |check: &str| load_valid(&rule(&format!("health_check: {{ {check} }}"))).plan.digest;
    let baseline = digest("type: redis, password: one");
    assert_eq!(baseline, digest("type: redis, password: other"));
    assert_ne!(baseline, digest("type: redis"));
    let plan = load_valid(&rule("health_check: { type: redis, password: one }")).plan;
    assert!(!format!("{plan:?}").contains("one\""));
}

#[test]
fn attempts_at_an_https_check_point_to_the_tls_key() {
    let config =
        |check: &str| rule(&format!("tls: {{ mode: passthrough }}\nhealth_check: {{ {check} }}"));
    for check in ["type: http", "type: grpc", "type: http, port: 8081", "type: HTTPS", "type: ssl"]
    {
        let (_, _, hint) = only_diagnostic(parse_text(&config(check)));
        assert!(hint.contains("`health_check.tls`"), "{check}: {hint}");
    }
    for check in ["type: tcp", "type: http, port: 80", "type: http, tls: false"] {
        assert_eq!(load_valid(&config(check)).warnings, [], "{check}");
    }
}
