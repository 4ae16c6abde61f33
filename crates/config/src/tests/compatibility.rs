//! Configurations that earlier releases have stored in revisions, last-good copies and backups.

use super::*;

#[test]
fn disabled_http_sections_are_valid_on_a_tcp_rule() {
    let digest = load_valid(&rule("")).plan.digest;
    for section in [
        "compression: { enabled: false }",
        "compression: { enabled: False, algorithms: [deflate], level: 5, min_size: 1k }",
        "compression:",
        "compression: false",
        "cache: { enabled: false, size: 1G }",
        "auth: { enabled: false }",
    ] {
        let loaded = load_valid(&rule(section));
        assert_eq!((&loaded.plan.digest, &loaded.warnings), (&digest, &Vec::new()), "{section}");
    }
    assert!(error_lines(&rule("compression: {}"))[0].contains("not supported on a TCP rule"));
}

#[test]
fn only_the_keepalive_idle_time_can_be_zero() {
    let config = |key: &str| format!("tcp: {{ keepalive: {{ {key}: 0s }} }}\n{}", rule(""));
    assert!(load_valid(&config("idle")).plan.tcp.keepalive.idle.is_zero());
    assert!(error_lines(&config("interval"))[0].contains("out of range"));
}
