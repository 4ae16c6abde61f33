//! Port ranges and `keep_port`.

use tidegate_base::balance::HashBalanceFactor;

use super::*;

fn listening_on(listen: &str) -> String {
    format!("rules:\n  - {{ listen: {listen}, backends: ['127.0.0.2:21'] }}\n")
}

#[test]
fn range_is_one_rule_with_an_address_for_each_port() {
    for (listen, name, ports) in [
        ("30000-39999", "0.0.0.0:30000-39999", 10_000),
        ("'[::1]:65534-65535'", "[::1]:65534-65535", 2),
        ("'localhost:80-80', keep_port: true", "127.0.0.1:80", 1),
        ("':80-82', protocol: udp", "0.0.0.0:80-82-udp", 3),
    ] {
        let plan = load_valid(&listening_on(listen)).plan;
        assert_eq!((&*plan.rules[0].name.0, plan.rules[0].listen.len()), (name, ports));
    }
}

#[test]
fn each_mistake_has_one_error() {
    for (listen, expected) in [
        ("81-80", "invalid port range"),
        ("0-80", "invalid port range"),
        ("80-65536", "invalid port range"),
        ("'my-host:80'", "not a valid listen address"),
        ("[100-200, 150-250]", "listen[1]: 0.0.0.0:150 appears twice"),
        ("9000-9999", "conflicts with `admin.listen`"),
        ("20-30", "own listener 0.0.0.0:20-30"),
        ("['127.0.0.3:1-65535', '127.0.0.4:1-2']", "65537 ports, but the maximum is 65536"),
        ("80-90, keep_port: true", "would cause a loop"),
        ("80-90, keep_port: true, protocol: udp", "would cause a loop"),
        ("80-90, keep_port: true, protocol: http", "not supported on an HTTP rule"),
    ] {
        let errors = error_lines(&listening_on(listen));
        assert!(matches!(&errors[..], [error] if error.contains(expected)), "{listen}: {errors:?}");
    }
}

#[test]
fn keep_port_removes_only_the_default_load_bound() {
    for (keys, expected) in [
        ("keep_port: false", None),
        ("keep_port: true", Some(HashBalanceFactor::UNBOUNDED)),
        ("keep_port: true, hash_balance_factor: 2", HashBalanceFactor::new(2.0)),
    ] {
        let text = listening_on(&format!("'127.0.0.1:21', balance: consistent_hash, {keys}"));
        assert_eq!(load_valid(&text).plan.rules[0].pool.hash_factor, expected);
    }
}

#[test]
fn keep_port_rejects_unix_sockets() {
    let text = listening_on("80, keep_port: true").replace("127.0.0.2:21", "unix:/nowhere/a");
    assert!(error_lines(&text)[0].contains("has no port"));
}

#[test]
fn loop_between_udp_rules_is_found_on_the_kept_port() {
    let text = listening_on("'127.0.0.1:80-90', keep_port: true, protocol: udp")
        + "  - { listen: '127.0.0.2:85', protocol: udp, backends: ['127.0.0.1:85'] }\n";
    assert!(error_lines(&text)[0].contains("leads back to rule"));
}
