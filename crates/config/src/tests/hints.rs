//! A fix that an error message suggests must itself be valid.

use std::collections::{BTreeSet, HashSet};

use super::guards::key_sites;
use super::*;
use crate::schema::Kind;

/// Mistakes that are tried on every key, separated by spaces.
const MISTAKES: &str = "? 0 0.5 5 60 86400000 1.2.3 10M 13M 0k 1k 64k 10r/s 10/min get connect \
    ?a a?b /a?b , a:1,b:2 80,81 a,b h2,spdy ::1 ::1:8080 :::80 0.0.0.0 0.0.0.0:80 a udp://a udp://a:1/b grpcs://a:1 \
    unix:///run/a.sock tcp://a/b http://a:1/b http://::1:80 http://$a/ *a TLSv1.2 lest_conn";

/// Quoted parts of hints that describe a value or name another key.
const NOT_VALUES: &[&str] = &["host:port", "http", "https", "rewrite_prefix", "CN=", "%23"];

/// The values that `hint` suggests, as YAML.
fn suggestions(hint: &str) -> impl Iterator<Item = String> {
    let is_value = |text: &&str| {
        let is_punctuation = text.len() == 1 && !text.starts_with(char::is_alphanumeric);
        let is_setting = text.contains(": ") || text.ends_with(':');
        !is_punctuation && !is_setting && !NOT_VALUES.contains(text)
    };
    hint.split('`').skip(1).step_by(2).filter(is_value).map(|text| {
        let is_list = text.starts_with('[') && text.ends_with(']');
        if is_list { text.to_owned() } else { format!("'{text}'") }
    })
}

/// Tries common mistakes on every key, and checks that the key accepts each value that the
/// resulting hints suggest.
#[test]
fn every_suggested_value_is_valid_for_its_key() {
    let (mut seen, mut failures, mut tested) = (HashSet::new(), BTreeSet::new(), 0);
    for site in key_sites() {
        let is_section = matches!(
            site.item_kind(),
            Kind::Section(_)
                | Kind::AnyOf(..)
                | Kind::Pairs(..)
                | Kind::PairsOfMore(..)
                | Kind::Map(..)
        );
        if is_section || !seen.insert(site.name()) {
            continue;
        }
        let errors = MISTAKES.split(' ').flat_map(|text| site.errors_for(&format!("'{text}'")));
        let hints: BTreeSet<_> = errors.map(|error| error.hint).collect();
        for hint in &hints {
            for value in suggestions(hint) {
                tested += 1;
                if !site.errors_for(&value).is_empty() {
                    failures.insert(format!("{}: {value} in: {hint}", site.field));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(tested > 300, "{tested}");
}

/// Each case is a file, a part of its hint, and the edit that the hint describes.
#[test]
fn following_a_hint_fixes_the_config() {
    let http = |keys: &str| rule(&format!("protocol: http\n{keys}"));
    let top_level = |keys: &str| rule("") + keys;
    let route = |keys: &str| http(&format!("routes: [{{ match: {{ path: /a }}, {keys} }}]"));
    let limit = |keys: &str| rule(&format!("rate_limit: {{ {keys} }}"));
    let cases = [
        (top_level("admin: { listen: '::1:9900' }"), "`[::1]:9900`", ("::1:", "[::1]:")),
        (route("backends: ['fd00::1:81']"), "`[fd00::1]:81`", ("fd00::1", "[fd00::1]")),
        (top_level("admin: { listen: '0.0.0.0:1' }"), "`127.0.0.1:1`", ("0.0.0.0", "127.0.0.1")),
        (
            top_level("access_log: { format: json }"),
            "`output: stdout`",
            ("format: json", "output: stdout"),
        ),
        (
            top_level("cluster: { advertise_addr: '[fd00::1]:9090' }"),
            "`bind_addr: \"[::]:9090\"`",
            ("{ adv", "{ bind_addr: \"[::]:9090\", adv"),
        ),
        (
            top_level("trusted_proxies: [10.0.0.0/8]"),
            "`proxy_protocol: { accept: true }`",
            ("name: web", "proxy_protocol: { accept: true }"),
        ),
        (
            rule("rate_limit: 100/min"),
            "`{ limit: 100, window: 1m }`",
            ("100/min", "{ limit: 100, window: 1m }"),
        ),
        (
            limit("rate: 10r/s"),
            "`limit: 10` and `window: 1s`",
            ("rate: 10r/s", "limit: 10, window: 1s"),
        ),
        (limit("limit: 5"), "add `window: 1s`", ("limit: 5", "limit: 5, window: 1s")),
        (limit("requests_per_second: 5, limit: 9"), "remove it", (", limit: 9", "")),
        (
            limit("requests_per_second: 0"),
            "replace the key with `enabled: false`",
            ("requests_per_second: 0", "enabled: false"),
        ),
        (
            limit("type: fixed_window"),
            "; add `limit:` and `window:`",
            ("type:", "limit: 1, window: 1s, type:"),
        ),
        (
            limit("type: fixed_window, limit: 1, window: 1s, burst: 2"),
            "`type: token_bucket`",
            ("fixed_window", "token_bucket"),
        ),
        (
            limit("limit: 1, window: 1s, delay_max: 1s"),
            "`action: delay`",
            ("delay_max", "action: delay, delay_max"),
        ),
        (
            http("rate_limit: { connections_per_second: 5 }"),
            "`requests_per_second:`",
            ("connections_", "requests_"),
        ),
        (rule("balance: peak_ewma"), "`least_connections`", ("peak_ewma", "least_connections")),
        (rule("sticky: cookie"), "`protocol: http`", ("sticky", "protocol: http\n    sticky")),
        (rule("health_check: { path: /a }"), "`type: http`", ("path", "type: http, path")),
        (
            rule("health_check: { type: mysql }"),
            "`user: tidegate`",
            ("mysql", "mysql, user: tidegate"),
        ),
        (rule("access: { allow: 10.0.0.0/8, deny: all }"), "already denies", (", deny: all", "")),
        (rule("access: { deny: [0.0.0.0] }"), "`0.0.0.0/0`", ("0.0.0.0", "0.0.0.0/0")),
        (
            rule("backend_queue: { size: 1 }"),
            "`backend_connection_limit`",
            ("name: web", "backend_connection_limit: 1"),
        ),
        (
            http("backend_connection_limit: { limit: 9, adaptive: true, scope: cluster }")
                + "cluster: {}",
            "`scope: node`",
            ("scope: cluster", "scope: node"),
        ),
        (
            http("retries: { on: [] }"),
            "replace the key with `attempts: 1`",
            ("on: []", "attempts: 1"),
        ),
        (
            http("compression: { algorithms: [] }"),
            "`enabled: false`",
            ("algorithms", "enabled: false, algorithms"),
        ),
        (
            http("health_check: { type: grpc }"),
            "`http: { backend_protocol: h2 }`",
            ("name: web", "http: { backend_protocol: h2 }"),
        ),
        (http("http: { backend_protocol: auto }"), "`h2`", ("auto", "h2")),
        (http("sticky: { same_site: none, secure: false }"), "`same_site: lax`", ("none", "lax")),
        (http("rewrite_prefix: /b"), "`strip_prefix:`", ("name: web", "strip_prefix: /a")),
        (route("redirect: 'https://a{request_uri}'"), "`{uri}`", ("{request_uri}", "{uri}")),
        (route("redirect: { to: /b, status: 304 }"), "308", ("304", "308")),
        (
            http("routes: [{ match: { path: /a/(.*) }, respond: 200 }]"),
            "`path_prefix: /a`",
            ("path: /a/(.*)", "path_prefix: /a"),
        ),
        (top_level("access_log: syslog"), "`stdout`", ("syslog", "stdout")),
        (top_level("access_log: discard"), "`off`", ("discard", "off")),
    ];
    for (text, hint, (from, to)) in cases {
        let report = match parse_text(&text) {
            Ok(loaded) => summary(&loaded, "lb.yaml"),
            Err(errors) => errors.to_string(),
        };
        assert!(report.contains(hint), "no {hint} in:\n{report}");
        assert_eq!(load_valid(&text.replacen(from, to, 1)).warnings, [], "after {hint}");
    }
}

#[test]
fn words_of_other_proxies_get_a_valid_setting_with_the_same_meaning() {
    let http = |keys: &str| rule(&format!("protocol: http\n{keys}"));
    for (written, expected) in [
        ("headers: { A: b }", "response_headers:"),
        ("set_headers: { A: b }", "response_headers:"),
        ("header_up: a", "request_headers:"),
        ("timeout: 5s", "first_byte_timeout:"),
        ("send-proxy: true", "send: v1"),
        ("proxy_protocol: true", "send: v2"),
        ("deny: all", "access: { deny:"),
        ("ipAllowList: a", "access: { allow:"),
        ("forward_auth: a", "auth: { forward:"),
        ("retries: 2", "attempts: 3"),
        ("retries: 0", "attempts: 1"),
        ("encode: gzip", "compression:"),
        ("hsts: true", "Strict-Transport-Security"),
        ("host_rewrite_literal: a", "Host:"),
        ("grpc_pass: a", "backend_protocol: h2"),
        ("buffering: true", "response_buffer:"),
        ("jwt_authn: a", "issuer:"),
    ] {
        let errors = load_invalid(&http(written));
        let hint = &errors.iter().next().unwrap().hint;
        let setting = hint.split('`').nth(1).unwrap_or_default();
        assert!(setting.contains(expected), "{written}: {hint}");
        load_valid(&http(setting));
    }
}

#[test]
fn basic_auth_points_to_the_auth_section() {
    let errors = load_invalid(&rule("protocol: http\nbasic_auth: users")).to_string();
    assert!(errors.contains("auth: { basic:"), "{errors}");
}

#[test]
fn connection_directives_in_a_route_point_to_the_rule() {
    for key in ["send_proxy", "send-proxy-v2", "ssl"] {
        let text = rule(&format!("protocol: http\nroutes: [{{ respond: 200, {key}: true }}]"));
        let errors = load_invalid(&text).to_string();
        assert!(errors.contains("` in the rule"), "{errors}");
    }
}

#[test]
fn key_is_sent_only_to_a_feature_that_is_in_use() {
    for key in ["interval", "status", "from", "size", "max_age", "methods"] {
        let errors = load_invalid(&rule(&format!("{key}: 1"))).to_string();
        assert!(!errors.contains("move it"), "{errors}");
    }
    let errors = load_invalid(&rule("health_check:\n  rise: 1\ninterval: 1s")).to_string();
    assert!(errors.contains("move it into `health_check:`"), "{errors}");
}

#[test]
fn guessed_settings_point_to_their_equivalent() {
    for (written, expected) in [
        ("health_check: { unhealthy_threshold: 3 }", "did you mean `fall`?"),
        ("unhealthy_threshold: 3", "write `fall` in `health_check:`"),
        ("cache: { ttl: 1m }", "did you mean `default_ttl`?"),
        ("cache_ttl: 1m", "write `default_ttl` in `cache:`"),
        ("tls: { certFile: a }", "did you mean `cert`?"),
        ("tls: { ca_file: a }", "did you mean `client_ca`?"),
        ("backend_tls: { ca_file: a }", "did you mean `ca`?"),
        ("tls: true", "`tls: { cert: FILE, key: FILE }`"),
        ("protocol: https", "write `http`, and add `tls:"),
    ] {
        let errors = load_invalid(&rule(written)).to_string();
        assert!(errors.contains(expected), "{written}: {errors}");
    }
}

#[test]
fn every_synonym_refers_to_a_key_of_its_section() {
    let fields = Vec::from_iter(
        key_sites().iter().map(|site| format!("..{}", site.field.replace("[0]", ""))),
    );
    for (sections, synonyms) in schema_check::synonyms::SYNONYMS {
        for (key, _) in *synonyms {
            let mut suffixes = sections.split(' ').map(|section| format!(".{section}.{key}"));
            let exists = suffixes.any(|suffix| fields.iter().any(|field| field.ends_with(&suffix)));
            assert!(exists, "{sections}: {key}");
        }
    }
}

#[test]
fn hint_for_a_missing_port_suggests_the_usual_port_of_the_key() {
    let dns = "    tls: { acme: { domains: a.com, dns: { server: HOST, key_name: a, key: YQ } } }";
    for (lines, field, port) in [
        ("cluster: { peers: [HOST] }", "cluster.peers[0]", 9090),
        ("cluster: { bind_addr: HOST }", "cluster.bind_addr", 9090),
        ("cluster: { sync_addr: HOST }", "cluster.sync_addr", 9090),
        ("cluster: { advertise_addr: HOST }", "cluster.advertise_addr", 9090),
        ("cluster: { cache_addr: HOST }", "cluster.cache_addr", 9091),
        ("admin: { listen: HOST }", "admin.listen", 9900),
        ("admin: { health_endpoint: HOST }", "admin.health_endpoint", 9901),
        ("tracing: { endpoint: HOST }", "tracing.endpoint", 4318),
        ("discovery: { consul: { address: HOST } }", "discovery.consul.address", 8500),
        ("discovery: { kubernetes: { server: HOST } }", "discovery.kubernetes.server", 6443),
        ("    tls: { plaintext: { listen: [HOST] } }", "rules[0].tls.plaintext.listen[0]", 80),
        (dns, "rules[0].tls.acme.dns.server", 53),
    ] {
        for host in ["127.0.0.2", "lb2", "'fd00::1'"] {
            let errors = load_invalid(&(rule("") + &lines.replace("HOST", host)));
            let hint = &errors.iter().find(|error| error.field == field).expect(field).hint;
            assert!(hint.contains(&format!(":{port}`")), "{field} {host}: {hint}");
        }
    }
}

#[test]
fn comma_separated_values_need_brackets() {
    let error = |listen: &str, backends: &str| {
        load_invalid(&format!("rules:\n  - listen: {listen}\n    backends: {backends}\n"))
            .to_string()
    };
    for (listen, backends, expected) in [
        ("80", "a:1, b:2", "brackets: `[a:1, b:2]`"),
        ("80", "['a:1,b:2']", "brackets: `[a:1,b:2]`"),
        ("0.0.0.0:80, 0.0.0.0:81", "a:1", "brackets: `[0.0.0.0:80, 0.0.0.0:81]`"),
        ("80", "'[::1]:1, [::1]:2'", "brackets, each in its own quotes"),
    ] {
        let error = error(listen, backends);
        assert!(error.contains(expected) && error.lines().count() == 1, "{error}");
    }
    assert!(!error("80", "a:1, weight=2").contains("brackets"));
}
