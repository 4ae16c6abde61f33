//! Kernel rules: their plan, the keys that they reject, and the backends that NAT cannot reach.

use tidegate_proxy::plan::Forwarding;

use crate::file::Rule;
use crate::hints::kernel_keys::restrictions;
use crate::summary;
use crate::tests::udp::{assert_only_error, undecided_keys};
use crate::tests::{load_invalid, load_valid};

/// The keys that take effect in a kernel rule. `.*` includes all nested keys.
const SUPPORTED: &str = "
name listen forwarding preserve_client_ip keep_port udp udp.max_flows upstream balance hash_balance_factor hash_ignore_port
backup_policy prefer_zone health_check.* outlier.* panic_threshold slow_start connect_timeout connect_attempts
connect_retry_for dns_refresh dns_expire_after idle_timeout access.* proxy_protocol backend_queue.*
rate_limit.action rate_limit.delay_queue rate_limit.delay_max
backends backends.srv backends.name backends.weight backends.backup backends.max_connections backends.zone
backends.kubernetes backends.port backends.consul backends.tag backends.check_port
backend_connection_limit backend_connection_limit.limit backend_connection_limit.scope
connection_limit connection_limit.per_client connection_limit.total connection_limit.scope
rate_limit rate_limit.enabled rate_limit.requests_per_second rate_limit.connections_per_second rate_limit.burst
rate_limit.type rate_limit.limit rate_limit.window rate_limit.scope rate_limit.consistency rate_limit.on_partition
rate_limit.on_isolated rate_limit.ipv4_prefix rate_limit.ipv6_prefix rate_limit.exempt rate_limit.shadow rate_limit.max_keys
";

/// The keys that have an effect only in HTTP rules.
const DEPENDENT: &str = "
backend_connection_limit.adaptive connection_limit.queue.*
rate_limit.status rate_limit.headers rate_limit.charge.*
rate_limit.overrides.* rate_limit.overrides_file rate_limit.plan rate_limit.plans.*
";

/// The keys of an upstream that other rules may use, so the error is at the `upstream` of the rule.
const REJECTED_AT_THE_RULE: &str = " groups.* ";

fn kernel_rule(listen: &str, backends: &str, extra: &str) -> String {
    format!(
        "rules:\n  - {{ listen: {listen}, forwarding: kernel, backends: [{backends}], {extra} }}\n"
    )
}

fn with_setting(setting: &str) -> String {
    kernel_rule("5432", "'10.0.0.11:5432'", setting)
}

#[test]
fn every_key_is_supported_or_explained() {
    let http_keys = Rule::KEYS.iter().filter(|key| key.http_only);
    let http_keys: String = http_keys.map(|key| format!(" {}.*", key.name)).collect();
    let keys = undecided_keys(
        &[SUPPORTED, DEPENDENT, REJECTED_AT_THE_RULE, &http_keys].concat(),
        &restrictions().list,
    );
    assert!(keys.is_empty(), "add {keys:?} to SUPPORTED or to `kernel_keys.rs`");
}

#[test]
fn keys_reach_the_plan_the_summary_and_the_digest() {
    let proxy = load_valid(&with_setting("").replace("kernel", "proxy"));
    let [kernel, preserving] =
        ["", "preserve_client_ip: true"].map(|setting| load_valid(&with_setting(setting)));
    assert_eq!(proxy.plan.rules[0].forwarding, Forwarding::Proxy);
    assert_eq!(kernel.plan.rules[0].forwarding, Forwarding::Kernel { preserve_client_ip: false });
    assert!(preserving.plan.rules[0].forwarding.preserves_client_ip());
    assert_eq!(preserving.warnings, []);
    assert_ne!(proxy.plan.digest, kernel.plan.digest);
    assert_ne!(kernel.plan.digest, preserving.plan.digest);
    let text = summary(&preserving, "lb.yaml");
    assert!(text.contains("; kernel forwarding; preserves client addresses\n"), "{text}");
}

#[test]
fn each_conflict_has_one_error() {
    const UDP: &str = "protocol: udp, health_check: { type: udp }";
    for setting in [
        "protocol: http",
        "tls: { cert: missing.crt }",
        "tls: { mode: passthrough }",
        "backend_tls: { ca: missing.crt }",
        "authorization: { default: deny }",
        "proxy_protocol: { accept: true }",
        "proxy_protocol: { send: v2 }",
        "bandwidth_limit: { client: { upload_per_sec: 1MiB } }",
        "rate_limit: { connections_per_second: 1, key: identity }",
        &format!("{UDP}, udp: {{ balance_each: datagram }}"),
        &format!("{UDP}, udp: {{ responses: 1 }}"),
    ] {
        assert_only_error(
            &with_setting(setting),
            "does not apply to `forwarding: kernel`, because",
        );
    }
    let errors = load_invalid(&kernel_rule("443", "'https://a.test'", "protocol: tcp"));
    assert!(errors.to_string().contains("forwards the bytes unchanged"), "{errors}");
}

#[test]
fn disabled_and_supported_settings_are_no_conflict() {
    for setting in [
        "tls: { enabled: false }",
        "proxy_protocol: { accept: false, send: none }",
        "backend_connection_limit: 5, backend_queue: { size: 1 }",
        "rate_limit: { connections_per_second: 1, action: delay }",
        "health_check: { type: tcp, tls: { insecure_skip_verify: true } }",
        "protocol: udp, udp: { balance_each: flow, max_flows: 10 }",
    ] {
        load_valid(&with_setting(setting));
    }
}

#[test]
fn preserve_client_ip_requires_kernel_forwarding() {
    let text = with_setting("preserve_client_ip: true");
    assert_only_error(&text.replace("kernel", "proxy"), "requires `forwarding: kernel`");
    assert_only_error(&text.replace("kernel", "nat"), "rules[0].forwarding");
}

#[test]
fn unreachable_backends_and_useless_listeners_are_errors() {
    for (listen, backends, expected) in [
        ("80", "'unix:/run/app.sock'", "it is a Unix socket"),
        ("80", "'127.0.0.1:81'", "the node's own host"),
        ("80", "'localhost:81'", "the node's own host"),
        ("80", "'127.0.0.1:80'", "would cause a loop"),
        ("80", "'10.0.0.1:80', '[fd00::1]:80'", "does not listen on this IP version"),
        ("'[::]:80'", "'10.0.0.1:80'", "has IPv6 clients"),
        ("['10.0.0.2:80', '[fd00::2]:80']", "'[fd00::1]:80'", "has IPv4 clients"),
        ("'127.0.0.1:80'", "'10.0.0.1:80'", "only loopback addresses"),
        ("'0.0.0.0:0'", "'10.0.0.1:80'", "needs a fixed port"),
    ] {
        assert_only_error(&kernel_rule(listen, backends, ""), expected);
    }
    for (listen, backends) in [
        ("'[::]:80'", "'10.0.0.1:80', '[fd00::1]:80'"),
        ("'[::]:80'", "'[fd00::1]:80'"),
        ("'[::]:80'", "'app.test:80'"),
        ("['[::1]:80', '10.0.0.2:80']", "'10.0.0.1:80'"),
    ] {
        load_valid(&kernel_rule(listen, backends, ""));
    }
}

#[test]
fn upstream_is_checked_once_for_its_kernel_rules() {
    let text = |backend: &str, settings: &str, last_forwarding: &str| {
        format!(
            "upstreams:\n  - {{ name: db, backends: ['{backend}'], {settings} }}\nrules:\n  \
             - {{ listen: 81, forwarding: kernel, upstream: db }}\n  \
             - {{ listen: 82, forwarding: {last_forwarding}, upstream: db }}\n"
        )
    };
    assert_only_error(&text("127.0.0.1:80", "", "kernel"), "upstreams[0].backends[0].address");
    let limit = "bandwidth_limit: { backend: { upload_per_sec: 1MiB } }";
    let errors = load_invalid(&text("10.0.0.1:80", limit, "proxy"));
    assert!(errors.to_string().contains("give the kernel rule a separate upstream"), "{errors}");
}
