//! Health check settings.

use super::*;
use crate::health::Password;
use crate::upstream::OnDown;

fn check(text: &str) -> Option<CheckKind> {
    let loaded = good(&rule(&format!("health_check: {{ {text} }}")));
    assert_eq!(loaded.warnings, [], "{text}");
    loaded.plan.rules[0].pool.check.kind.clone()
}

/// The only error or warning, without its position.
#[track_caller]
fn said(loaded: Result<Loaded, Faults>) -> (String, String, String) {
    let all = match loaded {
        Ok(loaded) => loaded.warnings,
        Err(errors) => errors.iter().cloned().collect(),
    };
    let [one] = &all[..] else { panic!("{all:?}") };
    let field = one.field.trim_start_matches("rules[0].health_check").to_owned();
    (field, one.message.clone(), one.hint.clone())
}

#[test]
fn checks_of_databases_have_what_they_need() {
    let user = || "tidegate".to_owned();
    assert_eq!(check("type: mysql, user: tidegate"), Some(CheckKind::Mysql { user: user() }));
    assert_eq!(check("type: MariaDB, user: tidegate"), Some(CheckKind::Mysql { user: user() }));
    let postgresql = |user: &str, database: &str| {
        Some(CheckKind::Postgresql { user: user.into(), database: database.into() })
    };
    assert_eq!(check("type: postgresql"), postgresql("postgres", "postgres"));
    assert_eq!(check("type: postgres, user: app"), postgresql("app", "app"));
    assert_eq!(check("type: pgsql, database: app"), postgresql("postgres", "app"));
    let redis = |user: Option<&str>, password: Option<&str>| {
        Some(CheckKind::Redis {
            user: user.map(str::to_owned),
            password: password.map(Password::new),
        })
    };
    assert_eq!(check("type: redis"), redis(None, None));
    assert_eq!(check("type: redis, password: \" a \""), redis(None, Some(" a ")));
    assert_eq!(check("type: redis, user: u, password: p"), redis(Some("u"), Some("p")));
}

#[test]
fn a_grpc_check_asks_for_a_service_or_the_whole_server() {
    let grpc = |service: &str, host: Option<&str>| {
        Some(CheckKind::Grpc { service: service.into(), host: host.map(str::to_owned) })
    };
    assert_eq!(check("type: grpc"), grpc("", None));
    assert_eq!(
        check("type: gRPC, service: my.Service, host: app"),
        grpc("my.Service", Some("app"))
    );
}

#[test]
fn what_is_sent_and_expected_may_hold_any_byte() {
    let exchange = |send: &[u8], expect: &[u8]| {
        Some(CheckKind::Exchange { send: send.into(), expect: expect.into() })
    };
    let text = r"type: tcp, send: 'PING\r\n', expect: '\x2bPONG'";
    assert_eq!(check(text), exchange(b"PING\r\n", b"+PONG"));
    assert_eq!(check("expect: '220 '"), exchange(b"", b"220 "));
    assert_eq!(check("type: tcp"), Some(CheckKind::Tcp));
}

#[test]
fn what_a_check_lacks_or_does_not_use_is_said_with_a_remedy() {
    let of = |text: &str| said(read_text(&rule(&format!("health_check: {{ {text} }}"))));
    for (text, field, hint) in [
        ("type: mysql", "", "CREATE USER tidegate@'%'"),
        ("type: redis, user: u", ".user", "add `password`"),
        ("send: 'PING'", ".send", "add `expect: '…'`"),
        (r"expect: 'a\d'", ".expect", r"`\r`, `\n`"),
        ("type: http, send: a, expect: b", "", ""),
        ("type: tcp, user: u", ".user", "write `type: mysql`"),
        ("type: mysql, user: u, password: p", ".password", "an account without a password"),
        ("type: redis, database: d", ".database", "write `type: postgresql`"),
        ("type: http, service: a.B", ".service", "write `type: grpc`"),
        ("type: grpc, service: a B", ".service", "`my.Service`"),
        ("type: grpc, path: /", ".path", "write `type: http`"),
        ("on_down: cut", ".on_down", "keep"),
        ("type: none, on_down: reset", ".on_down", "another `type`"),
    ] {
        if hint.is_empty() {
            let warnings = good(&rule(&format!("health_check: {{ {text} }}"))).warnings;
            assert_eq!(warnings.len(), 2, "{text}: {warnings:?}");
            continue;
        }
        let (at, message, how) = of(text);
        assert!(at == field && how.contains(hint), "{text}: {at}: {message}; {how}");
    }
}

#[test]
fn mysql_is_not_to_be_checked_by_connecting() {
    let rule = |check: &str| {
        format!(
            "rules:\n  - {{ name: db, listen: \"127.0.0.1:1\", backends: [\"a:3306\"]{check} }}\n"
        )
    };
    let (_, message, hint) = said(read_text(&rule("")));
    assert!(message.contains("max_connect_errors") && hint.contains("type: mysql"), "{message}");
    for fine in ["type: mysql, user: u", "type: none", "port: 9200, type: http", "port: 9200"] {
        assert_eq!(good(&rule(&format!(", health_check: {{ {fine} }}"))).warnings, [], "{fine}");
    }
}

#[test]
fn a_route_has_its_own_word_on_sessions_of_backends_that_go_down() {
    let on_down = |text: &str| good(&rule(text)).plan.rules[0].pool.on_down;
    assert_eq!(on_down(""), OnDown::Keep);
    assert_eq!(on_down("health_check: { on_down: reset }"), OnDown::Reset);
}

/// Anyone who sees the digest could use it to test password guesses.
#[test]
fn a_digest_says_nothing_about_a_password() {
    let digest = |check: &str| good(&rule(&format!("health_check: {{ {check} }}"))).plan.digest;
    let one = digest("type: redis, password: one");
    assert_eq!(one, digest("type: redis, password: other"));
    assert_ne!(one, digest("type: redis"));
    let plan = good(&rule("health_check: { type: redis, password: one }")).plan;
    assert!(!format!("{plan:?}").contains("one\""));
}
