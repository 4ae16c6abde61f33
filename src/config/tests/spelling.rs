//! Equivalent spellings produce the same plan. An ambiguous value is rejected with both
//! interpretations.

use super::*;

/// The plan's digest, which is the same for all spellings.
#[track_caller]
fn digest(text: &str) -> String {
    let loaded = good(text);
    assert_eq!(loaded.warnings, [], "{text}");
    loaded.plan.digest
}

#[test]
fn other_spellings_of_a_value_come_to_the_same() {
    for (written, meant) in [
        ("connect_timeout: 1.5s", "connect_timeout: 1500ms"),
        ("idle_timeout: 1h30m", "idle_timeout: 90m"),
        ("slow_start: 10min", "slow_start: 10m"),
        ("panic_threshold: 50", "panic_threshold: 50%"),
        ("connect_attempts: \" 5 \"", "connect_attempts: 5"),
        (
            "rate_limit: { requests_per_second: \"100\" }",
            "rate_limit: { requests_per_second: 100 }",
        ),
        ("Rate-Limit: { Requests-Per-Second: 100 }", "rate_limit: { requests_per_second: 100 }"),
        ("balance: leastconn", "balance: least_connections"),
        ("balance: Round-Robin", "balance: weighted_round_robin"),
        ("balance: ip_hash", "balance: consistent_hash"),
        ("protocol: TCP", "protocol: tcp"),
        ("access: { deny: 203.0.113.0/24 }", "access: { deny: [\"203.0.113.0/24\"] }"),
        (
            "health_check: { type: \"HTTP\", expect_status: \"200\" }",
            "health_check: { type: http, expect_status: 200 }",
        ),
        (
            "bandwidth_limit: { client: { upload_per_sec: 10Mi, download_per_sec: 1.5MiB } }",
            "bandwidth_limit: { client: { upload_per_sec: 10485760, download_per_sec: 1572864 } }",
        ),
        ("bandwidth_limit: { enabled: no }", "bandwidth_limit: { enabled: false }"),
        ("tls: { enabled: \"off\", cert: a }", "tls: { enabled: false }"),
    ] {
        assert_eq!(digest(&rule(written)), digest(&rule(meant)), "{written}");
    }
}

#[test]
fn other_spellings_of_a_file_come_to_the_same() {
    let meant = digest(&rule(""));
    let clean = rule("");
    for text in [
        clean.replace('\n', "\r\n"),
        format!("\u{feff}{clean}"),
        format!("---\n{clean}---\n"),
        format!("x-common: &all {{ anything: [1] }}\n{clean}"),
        clean.replace("127.0.0.1:8080", ":8080"),
        clean.replace("\"127.0.0.1:8080\"", "8080"),
        clean.replace("[\"127.0.0.1:8081\"]", "127.0.0.1:8081"),
        clean.replace("127.0.0.1:8081", "tcp://127.0.0.1:8081"),
        clean.replace("127.0.0.1:8081", "http://127.0.0.1:8081"),
        clean.replace("rules:\n  - name", "rules:\n    name"),
    ] {
        assert_eq!(digest(&text), meant, "{text}");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let units = "\u{feff}".encode_utf16().chain(clean.encode_utf16());
        std::fs::write(&file, units.flat_map(unit).collect::<Vec<_>>()).unwrap();
        assert_eq!(load(&file).unwrap().plan.digest, meant);
    }
    std::fs::write(&file, b"\xff\xfea").unwrap();
    assert!(load(&file).unwrap_err().to_string().contains("UTF-16"));
}

#[test]
fn a_rule_may_take_in_the_keys_of_another() {
    let text = "rules:
  - &web { name: web, listen: \"127.0.0.1:8080\", backends: [\"127.0.0.1:8081\"] }
  - { <<: *web, name: web2, listen: \"127.0.0.1:8090\" }
";
    let rules = good(text).plan.rules;
    assert_eq!((&*rules[1].name.0, rules[1].listen[0].port()), ("web2", 8090));
    assert_eq!(rules[1].pool.backends.len(), 1);
}

#[test]
fn an_https_address_turns_tls_on_and_contradicts_nothing() {
    let with = |address: &str, more: &str| {
        rule(more).replace("[\"127.0.0.1:8081\"]", &format!("[\"{address}\"]"))
    };
    let backend = |text: &str| good(text).plan.rules[0].pool.backends[0].clone();
    let tls = backend(&with("https://app.internal", ""));
    assert!(tls.tls.is_some() && tls.address.port == 443);
    assert_eq!(backend(&with("https://app.internal", "backend_tls: {}")), tls);
    assert!(backend(&with("http://app.internal", "")).tls.is_none());
    let found = reported(&with("http://app.internal", "backend_tls: {}"));
    assert!(found[0].contains("TLS is enabled for this backend"), "{found:?}");
    let found = reported(&with("http://app.internal/v1", ""));
    assert!(found[0].contains("has a path"), "{found:?}");
}

#[test]
fn variables_are_those_of_the_environment() {
    let environment = |name: &str| match name {
        "PORT" => Some("8080".into()),
        "KEYS" => Some(String::new().into()),
        _ => None,
    };
    let read = |text: &str| parse_in(text, "lb.yaml", Path::new("/nowhere"), &environment);
    let with = |port: &str| rule("").replace("127.0.0.1:8080", port);
    let filled = read(&with("127.0.0.1:${PORT}")).unwrap().plan;
    assert_eq!(filled.digest, digest(&rule("")));
    let unset = read(&with("127.0.0.1:${LISTEN_PORT}")).unwrap_err().to_string();
    assert!(
        unset.contains("lb.yaml:3:13: rules[0].listen: the variable `LISTEN_PORT` is not set"),
        "{unset}"
    );
    assert_eq!(unset.lines().count(), 1, "{unset}");
    // An empty protective key is an error, even if the empty value comes from a variable.
    let open = read(&format!("{}cluster: {{ keys_file: \"${{KEYS}}\" }}\n", rule(""))).unwrap_err();
    assert!(open.to_string().contains("gossip is plaintext"), "{open}");
}

#[test]
fn what_can_never_match_or_mean_one_thing_is_refused_with_what_to_write() {
    for (text, hint) in [
        ("connect_timeout: 3", "write `3s` for seconds, `3ms` for milliseconds"),
        ("idle_timeout: 10M", "write `10m` for minutes, `300d` for months"),
        ("panic_threshold: 0.5", "write `50%` or `0.5%`"),
        ("bandwidth_limit: { client: { upload_per_sec: 10m } }", "write `10MiB` or `10000000`"),
        (
            "tls: { mode: passthrough, routes: { alpn: \"h2,http/1.1\", backends: \"a:1\" } }",
            "write `[h2, http/1.1]`",
        ),
    ] {
        let errors = bad(&rule(text));
        assert_eq!(errors.iter().next().unwrap().hint, hint, "{text}");
    }
}

#[test]
fn the_access_log_may_be_switched_off_in_any_word() {
    let output = |text: &str| good(&format!("{}access_log: {text}\n", rule(""))).plan.access_log;
    for off in ["off", "OFF", "{ output: none }", "{ output: \"no\" }"] {
        assert_eq!(output(off), None, "{off}");
    }
    let stderr = output("stderr").unwrap().output;
    assert_eq!(stderr, crate::proxy::AccessLogOutput::Stderr);
}

#[test]
fn a_rate_in_other_words_is_answered_by_ours() {
    for (written, hint) in [
        ("100/s", "write `{ limit: 100, window: 1s }`"),
        ("100r/s", "write `{ limit: 100, window: 1s }`"),
        ("100", "write `{ limit: 100, window: 1s }`"),
        ("30 requests per minute", "write `{ limit: 30, window: 1m }`"),
        ("{ limit: 30/m }", "write `limit: 30` and `window: 1m`"),
        ("{ rps: 10 }", "write `limit: 10` and `window: 1s`"),
        ("{ rate: 10r/s, burst: 20 }", "write `limit: 10` and `window: 1s`"),
        ("{ requests: 100, per: minute }", "write `limit: 100` and `window: 1m`"),
        ("{ per: 10s, limit: 100 }", "write `limit: 100` and `window: 10s`"),
        ("{ average: 100, period: 1m, burst: 50 }", "write `limit: 100` and `window: 1m`"),
        ("{ requests_per_minute: 600 }", "write `limit: 600` and `window: 1m`"),
        ("{ requests_per_unit: 5, unit: hour }", "write `limit: 5` and `window: 1h`"),
    ] {
        let errors = bad(&rule(&format!("rate_limit: {written}")));
        let hints: Vec<&str> = errors.iter().map(|error| &*error.hint).collect();
        assert_eq!(hints, [hint], "{written}");
        // The suggested fix is accepted.
        let ours = hint.trim_start_matches("write ").replace('`', "").replace(" and ", ", ");
        let ours = format!("{{ {} }}", ours.trim_matches(['{', '}', ' ']));
        good(&rule(&format!("rate_limit: {ours}")));
    }
    let errors = bad(&rule("rate_limit: { requests_per_second: 100r/s }"));
    assert_eq!(errors.iter().next().unwrap().hint, "write `100`");
    let word = |key: &str| {
        digest(&rule(&format!("rate_limit: {{ {key}: fixed_window, limit: 5, window: 1s }}")))
    };
    assert_eq!(word("algorithm"), word("type"));
}

#[test]
fn a_protocol_that_no_backend_can_choose_is_warned_of() {
    let with =
        |more: &str| rule(&format!("protocol: http\nhttp: {{ backend_protocol: auto }}\n{more}"));
    let warnings = good(&with("")).warnings;
    assert!(warnings[0].field == "rules[0].http.backend_protocol", "{warnings:?}");
    assert_eq!(good(&with("backend_tls: {}")).warnings, []);
}
