//! UDP rules: defaults, upstreams, conflicts, loops, and the keys that do not apply.

use tidegate_base::health::DatagramCheck;
use tidegate_limits::Consistency;

use super::guards::key_sites;
use super::*;
use crate::hints::restriction::Restriction;
use crate::hints::udp_keys::restrictions;

/// The keys that take effect in a UDP rule. `.*` includes all nested keys.
const SUPPORTED: &str = "
groups.*
name listen keep_port forwarding preserve_client_ip protocol udp.* balance upstream backup_policy outlier.* panic_threshold slow_start connect_attempts
dns_refresh dns_expire_after idle_timeout bandwidth_limit.* access.* health_check.* proxy_protocol proxy_protocol.send
backends backends.address backends.srv backends.name backends.weight backends.backup backends.max_connections
hash_ignore_port prefer_zone backends.zone backends.kubernetes backends.port backends.consul backends.tag
backends.check_port backend_connection_limit backend_connection_limit.limit backend_connection_limit.scope
connection_limit connection_limit.per_client connection_limit.total connection_limit.scope
rate_limit rate_limit.enabled rate_limit.requests_per_second rate_limit.connections_per_second rate_limit.burst
rate_limit.type rate_limit.limit rate_limit.window rate_limit.scope rate_limit.on_partition rate_limit.on_isolated
rate_limit.ipv4_prefix rate_limit.ipv6_prefix rate_limit.exempt rate_limit.shadow rate_limit.max_keys
";

fn udp_rule(extra: &str) -> String {
    rule(&format!("protocol: udp\n{extra}"))
}

/// An upstream with these `settings`, and one rule for each protocol that uses it.
fn upstream(settings: &str, protocols: &[&str]) -> String {
    let rule =
        |protocol: &&str| format!("  - {{ listen: 53, protocol: {protocol}, upstream: dns }}\n");
    let rules: String = protocols.iter().map(rule).collect();
    let backends = "['a.test:53', 'srv:_dns._udp.a.test']";
    format!("upstreams:\n  - {{ name: dns, backends: {backends}, {settings} }}\nrules:\n{rules}")
}

/// UDP rules with these pairs of listener and backend.
fn forwarders(pairs: &[(&str, &str)]) -> String {
    let rule = |(listen, backend): &(&str, &str)| {
        format!("  - {{ listen: '{listen}', protocol: udp, backends: ['{backend}'] }}\n")
    };
    format!("rules:\n{}", pairs.iter().map(rule).collect::<String>())
}

#[track_caller]
pub(super) fn assert_only_error(text: &str, expected: &str) {
    let errors = error_lines(text);
    assert!(matches!(&errors[..], [error] if error.contains(expected)), "{errors:#?} of\n{text}");
}

#[track_caller]
fn assert_only_warning(text: &str, expected: &str) {
    let warnings = load_valid(text).warnings;
    assert!(
        matches!(&warnings[..], [warning] if warning.message.contains(expected)),
        "{warnings:#?}"
    );
}

/// The keys of rules and upstreams that neither `supported` nor `restrictions` lists.
pub(super) fn undecided_keys(supported: &str, restrictions: &[Restriction]) -> Vec<String> {
    let is_within =
        |key: &str, parent: &str| key == parent || key.starts_with(&format!("{parent}."));
    let names: Vec<_> = key_sites().iter().map(|site| site.field.replace("[0]", "")).collect();
    let keys = names
        .iter()
        .filter_map(|name| name.strip_prefix("rules.").or_else(|| name.strip_prefix("upstreams.")));
    let mut keys: Vec<_> = keys.collect();
    for restriction in restrictions {
        assert!(keys.contains(&restriction.key), "{} is not a key", restriction.key);
    }
    keys.retain(|key| !restrictions.iter().any(|restriction| is_within(key, restriction.key)));
    for name in supported.split_whitespace() {
        keys.retain(|key| {
            name.strip_suffix(".*").map_or(*key != name, |parent| !is_within(key, parent))
        });
    }
    keys.into_iter().map(str::to_owned).collect()
}

#[test]
fn every_key_is_supported_or_explained() {
    let keys = undecided_keys(SUPPORTED, &restrictions().list);
    assert!(keys.is_empty(), "add {keys:?} to SUPPORTED or to `udp_keys.rs`");
}

#[test]
fn each_inapplicable_setting_has_one_error() {
    const EXPLANATION: &str = "does not apply to UDP, because";
    for setting in [
        "tls: { cert: missing.crt }",
        "backend_tls: { ca: missing.crt }",
        "authorization: { default: deny }",
        "balance: least_time",
        "backend_connection_limit: { limit: 5, adaptive: true }",
        "connect_timeout: 1s",
        "health_check: { type: udp, on_down: reset }",
        "backend_queue: { size: 1 }",
        "connection_limit: { total: 1, queue: { size: 1 } }",
        "proxy_protocol: { accept: true }",
        "proxy_protocol: { send: v1 }",
        "cache: true",
        "routes: [{ respond: 200 }]",
    ] {
        assert_only_error(&udp_rule(setting), EXPLANATION);
    }
    for setting in [
        "action: delay",
        "consistency: strict",
        "key: identity",
        "key: 'header:A'",
        "status: 503",
        "headers: true",
    ] {
        let limit = format!("{{ connections_per_second: 1, {setting} }}");
        assert_only_error(&udp_rule(&format!("rate_limit: {limit}")), EXPLANATION);
        assert_only_error(&udp_rule(&format!("rate_limit: [{limit}]")), EXPLANATION);
    }
    for backend in ["unix:/run/a.sock", "http://a.test", "tcp://a.test:53"] {
        assert_only_error(&forwarders(&[("53", backend)]), EXPLANATION);
    }
    assert_only_error(&udp_rule("idle_timeout: 0s"), "cannot be disabled");
    assert_only_error(&rule("udp: { responses: 1 }"), "applies only to a UDP rule");
    load_valid(&udp_rule("tls: { enabled: false }\ncache: false\nproxy_protocol: { send: v2 }"));
}

#[test]
fn defaults_differ_from_tcp_in_the_plan_and_the_digest() {
    let plan = |extra: &str| load_valid(&udp_rule(extra)).plan;
    let default = plan("");
    assert_eq!(default.rules[0].idle_timeout, Duration::from_secs(60));
    assert_eq!(default.rules[0].pool.check.kind, None);
    let explicit = "idle_timeout: 60s\nhealth_check: { type: none }\nudp: { balance_each: flow }";
    assert_eq!(plan(explicit).digest, default.digest);
    assert_eq!(load_valid(&udp_rule(explicit)).warnings, []);
    for changed in ["idle_timeout: 10m", "health_check: { type: tcp }", "udp: { responses: 0 }"] {
        assert_ne!(plan(changed).digest, default.digest);
    }
    let limited = plan("rate_limit: { connections_per_second: 1, key: rule }");
    assert_eq!(
        limited.rules[0].rate_limit.as_ref().unwrap().sharing.consistency,
        Consistency::Optimistic
    );
}

#[test]
fn health_checks_are_built_and_validated() {
    let text = |keys: &str| udp_rule(&format!("health_check: {{ {keys} }}"));
    for (keys, expected) in [
        ("type: dns, name: a.test.", DatagramCheck::Dns { name: "a.test.".into() }),
        ("type: udp", DatagramCheck::OpenPort),
        (
            r"type: udp, send: '\xff\0', expect: '\x80'",
            DatagramCheck::Exchange { send: vec![255, 0], expect: vec![128] },
        ),
    ] {
        let loaded = load_valid(&text(keys));
        assert_eq!(loaded.plan.rules[0].pool.datagram_check.as_deref(), Some(&expected));
        assert_eq!(loaded.warnings, []);
    }
    assert_only_warning(&udp_rule(""), "detected only from client traffic");
    assert_only_warning(&text("type: http"), "connects over TCP");
    assert_only_warning(&text(r#"type: udp, send: "\xff""#), "two bytes");
    assert_only_error(&text("port: 80"), "has no `type`");
    assert_only_error(&text("type: dns"), "has no name");
    assert_only_error(&text("type: dns, name: a..test"), "not a DNS name");
    assert_only_error(&text("type: udp, tls: true"), "a check over UDP");
}

#[test]
fn upstream_keeps_its_tcp_settings_only_if_a_tcp_rule_shares_it() {
    let kind = |text: &str| load_valid(text).plan.rules[0].pool.check.kind.clone();
    assert_eq!(kind(&upstream("", &["udp"])), None);
    assert_eq!(kind(&upstream("", &["udp", "tcp"])), Some(CheckKind::Tcp));
    assert_only_warning(&upstream("", &["udp", "tcp"]), "tests only TCP");
    let settings = "connect_timeout: 1s, health_check: { type: tcp }";
    assert_eq!(load_valid(&upstream(settings, &["udp", "tcp"])).warnings, []);
    assert_only_error(&upstream(settings, &["udp"]), "upstreams[0].connect_timeout");
    let tls = "backend_tls: { insecure_skip_verify: true }";
    assert_only_error(&upstream(tls, &["udp", "tcp"]), "upstreams[0].backend_tls");
    assert_only_error(&upstream("balance: peak_ewma", &["udp", "http"]), "does not apply to UDP");
}

#[test]
fn upstream_with_connection_limits_cannot_be_shared() {
    let text = upstream("backend_connection_limit: 5", &["udp"]);
    load_valid(&text);
    for other in [
        "protocol: tcp, upstream: dns",
        "protocol: udp, upstream: dns",
        "protocol: http, backends: ['a.test:80'], routes: [{ upstream: dns }]",
    ] {
        let errors = error_lines(&format!("{text}  - {{ listen: 54, {other} }}\n"));
        assert!(errors.iter().any(|error| error.contains("could block")), "{errors:#?}");
    }
}

#[test]
fn listeners_conflict_only_with_other_udp_sockets() {
    assert_only_error(&forwarders(&[("53", "a.test:1"), ("53", "a.test:1")]), "already used");
    assert_only_error(&forwarders(&[("53", "a.test:1"), ("127.0.0.1:53", "a.test:1")]), "overlaps");
    let node = "admin: { listen: '127.0.0.1:7000' }\ncluster: { bind_addr: '127.0.0.1:7001' }\n";
    load_valid(&(forwarders(&[("7000", "a.test:1")]) + node));
    assert_only_error(&(forwarders(&[("7001", "a.test:1")]) + node), "`cluster.bind_addr`");
}

#[test]
fn datagram_balancing_reports_settings_that_count_flows() {
    let text = |extra: &str| {
        udp_rule(&format!(
            "udp: {{ balance_each: datagram }}\nhealth_check: {{ type: udp }}\n{extra}"
        ))
    };
    assert_only_error(&text("backend_connection_limit: 5"), "cannot limit them");
    assert_only_warning(&text("balance: least_connections"), "cannot compare their load");
    assert_only_warning(&text("balance: consistent_hash"), "has no effect");
}

#[test]
fn loops_are_rejected_and_chains_are_not() {
    for pairs in [
        &[("53", "127.0.0.1:53")][..],
        &[("53", "localhost:53")],
        &[("[::]:53", "[::ffff:127.0.0.1]:53")],
        &[("53", "127.0.0.1:54"), ("54", "10.0.0.1:55"), ("10.0.0.1:55", "127.0.0.2:53")],
    ] {
        assert_only_error(&forwarders(pairs), "would cause a loop");
    }
    load_valid(&forwarders(&[
        ("53", "127.0.0.1:54"),
        ("54", "10.0.0.1:53"),
        ("55", "127.0.0.1:54"),
    ]));
}
