//! Equivalent spellings produce the same plan. An ambiguous value is rejected with both
//! interpretations.

use super::*;

/// The plan's digest, which is the same for all spellings.
#[track_caller]
fn digest(text: &str) -> String {
    let loaded = load_valid(text);
    assert_eq!(loaded.warnings, [], "{text}");
    loaded.plan.digest
}

#[test]
fn equivalent_values_have_same_digest() {
    for (input, canonical) in [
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
        assert_eq!(digest(&rule(input)), digest(&rule(canonical)), "{input}");
    }
}

#[test]
fn equivalent_files_have_same_digest() {
    let canonical = digest(&rule(""));
    let original = rule("");
    for text in [
        original.replace('\n', "\r\n"),
        format!("\u{feff}{original}"),
        format!("---\n{original}---\n"),
        format!("x-common: &all {{ anything: [1] }}\n{original}"),
        original.replace("127.0.0.1:8080", ":8080"),
        original.replace("\"127.0.0.1:8080\"", "8080"),
        original.replace("[\"127.0.0.1:8081\"]", "127.0.0.1:8081"),
        original.replace("127.0.0.1:8081", "tcp://127.0.0.1:8081"),
        rule("protocol: tcp").replace("127.0.0.1:8081", "http://127.0.0.1:8081"),
        original.replace("rules:\n  - name", "rules:\n    name"),
    ] {
        assert_eq!(digest(&text), canonical, "{text}");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("lb.yaml");
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let units = "\u{feff}".encode_utf16().chain(original.encode_utf16());
        std::fs::write(&file, units.flat_map(to_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(load(&file).unwrap().plan.digest, canonical);
    }
    std::fs::write(&file, b"\xff\xfea").unwrap();
    assert!(load(&file).unwrap_err().to_string().contains("UTF-16"));
}

#[test]
fn supports_yaml_merge_keys() {
    let text = "rules:
  - &web { name: web, listen: \"127.0.0.1:8080\", backends: [\"127.0.0.1:8081\"] }
  - { <<: *web, name: web2, listen: \"127.0.0.1:8090\" }
";
    let rules = load_valid(text).plan.rules;
    assert_eq!((&*rules[1].name.0, rules[1].listen[0].port()), ("web2", 8090));
    assert_eq!(rules[1].pool.backends.len(), 1);
}

#[test]
fn https_scheme_enables_backend_tls() {
    let config = |address: &str, extra: &str| {
        rule(extra).replace("[\"127.0.0.1:8081\"]", &format!("[\"{address}\"]"))
    };
    let backend = |text: &str| load_valid(text).plan.rules[0].pool.backends[0].clone();
    let tls = backend(&config("https://app.internal", ""));
    assert!(tls.tls.is_some() && tls.address.port == 443);
    assert_eq!(backend(&config("https://app.internal", "backend_tls: {}")), tls);
    assert!(backend(&config("http://app.internal", "")).tls.is_none());
    let found = error_lines(&config("http://app.internal", "backend_tls: {}"));
    assert!(found[0].contains("TLS is enabled for this backend"), "{found:?}");
    let found = error_lines(&config("http://app.internal/v1", ""));
    assert!(found[0].contains("has a path"), "{found:?}");
}

#[test]
fn substitutes_environment_variables() {
    let environment = |name: &str| match name {
        "PORT" => Some("8080".into()),
        "KEYS" => Some(String::new().into()),
        _ => None,
    };
    let read = |text: &str| parse_with_env(text, "lb.yaml", Path::new("/nowhere"), &environment);
    let config = |port: &str| rule("").replace("127.0.0.1:8080", port);
    let substituted = read(&config("127.0.0.1:${PORT}")).unwrap().plan;
    assert_eq!(substituted.digest, digest(&rule("")));
    let unset = read(&config("127.0.0.1:${LISTEN_PORT}")).unwrap_err().to_string();
    assert!(
        unset.contains("lb.yaml:3:13: rules[0].listen: the variable `LISTEN_PORT` is not set"),
        "{unset}"
    );
    assert_eq!(unset.lines().count(), 1, "{unset}");
    // An empty protective key is an error, even if the empty value comes from a variable.
    let error =
        read(&format!("{}cluster: {{ keys_file: \"${{KEYS}}\" }}\n", rule(""))).unwrap_err();
    assert!(error.to_string().contains("cluster.keys_file: is empty"), "{error}");
}

#[test]
fn rejects_ambiguous_values_with_hints() {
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
        let errors = load_invalid(&rule(text));
        assert_eq!(errors.iter().next().unwrap().hint, hint, "{text}");
    }
}

#[test]
fn access_log_accepts_every_spelling_of_off() {
    let output =
        |text: &str| load_valid(&format!("{}access_log: {text}\n", rule(""))).plan.node.access_log;
    for off in ["off", "OFF", "{ output: none }", "{ output: \"no\" }"] {
        assert_eq!(output(off), None, "{off}");
    }
    let stderr = output("stderr").unwrap().output;
    assert_eq!(stderr, tidegate_proxy::AccessLogOutput::Stderr);
}

#[test]
fn suggests_native_syntax_for_foreign_rates() {
    for (input, hint) in [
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
        let errors = load_invalid(&rule(&format!("rate_limit: {input}")));
        let hints: Vec<&str> = errors.iter().map(|error| &*error.hint).collect();
        assert_eq!(hints, [hint], "{input}");
        // The suggested fix is accepted.
        let suggestion = hint.trim_start_matches("write ").replace('`', "").replace(" and ", ", ");
        let suggestion = format!("{{ {} }}", suggestion.trim_matches(['{', '}', ' ']));
        load_valid(&rule(&format!("rate_limit: {suggestion}")));
    }
    let errors = load_invalid(&rule("rate_limit: { requests_per_second: 100r/s }"));
    assert_eq!(errors.iter().next().unwrap().hint, "write `100`");
    let digest_with_key = |key: &str| {
        digest(&rule(&format!("rate_limit: {{ {key}: fixed_window, limit: 5, window: 1s }}")))
    };
    assert_eq!(digest_with_key("algorithm"), digest_with_key("type"));
}

#[test]
fn warns_about_auto_protocol_without_backend_tls() {
    let config =
        |extra: &str| rule(&format!("protocol: http\nhttp: {{ backend_protocol: auto }}\n{extra}"));
    let warnings = load_valid(&config("")).warnings;
    assert!(warnings[0].field == "rules[0].http.backend_protocol", "{warnings:?}");
    assert_eq!(load_valid(&config("backend_tls: {}")).warnings, []);
}
