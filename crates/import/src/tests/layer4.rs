//! Port ranges and the affinity of TCP services.

use super::{Importer, active, complete, from_haproxy};
use crate::{haproxy, nginx};

#[test]
fn range_is_one_rule_that_keeps_the_port_unless_the_backend_has_one() {
    let section = "listen ftp\n bind :21,:30000-30999\n server a app@\n";
    let stream = "stream { server { listen 21; listen 30000-30999; proxy_pass app@; } }";
    for (import, text, port) in [
        (haproxy::import as Importer, section, ""),
        (haproxy::import, section, ":21"),
        (nginx::import, stream, ":$server_port"),
        (nginx::import, stream, ":21"),
    ] {
        let yaml = active(&complete(import, &text.replace('@', port)));
        assert_eq!(yaml.matches("listen:").count(), 1, "{yaml}");
        assert!(yaml.contains("0.0.0.0:30000-30999") && yaml.contains("app:21"), "{yaml}");
        assert_eq!(yaml.contains("keep_port: true"), port != ":21", "{yaml}");
    }
}

#[test]
fn port_offset_needs_a_rule_for_each_port() {
    let yaml = active(&complete(haproxy::import, "listen a\n bind :81-83\n server a app:+1000\n"));
    assert_eq!(yaml.matches("listen:").count(), 3, "{yaml}");
    assert!(yaml.contains("app:1083") && !yaml.contains("keep_port"), "{yaml}");
}

#[test]
fn invalid_and_overlapping_ranges_are_reported() {
    for range in ["90-85", "0-5", "90-", "90-65536", "80-82"] {
        let text = format!(
            "listen a\n bind :81\n server a a:1\nlisten b\n bind :{range}\n server b b:1\n"
        );
        let findings = from_haproxy(&text).findings;
        assert!(findings.iter().any(|line| line.starts_with("in:5: ")), "{range}: {findings:?}");
    }
}

#[test]
fn affinity_by_source_ignores_ports_and_affinity_by_destination_keeps_one_server() {
    for (line, expected) in [
        ("balance source", "hash_ignore_port: true"),
        ("stick on src", "hash_ignore_port: true"),
        ("balance source\n stick on dst", "balance: active_standby"),
    ] {
        let text =
            format!("listen db\n bind :81\n {line}\n server a a:1 check\n server b b:1 check\n");
        let yaml = active(&complete(haproxy::import, &text));
        assert!(yaml.contains(expected), "{yaml}");
        assert_eq!(yaml.contains("hash"), expected.contains("hash"), "{yaml}");
    }
}

#[test]
fn affinity_by_destination_is_reported_if_the_table_has_several_entries() {
    for (bind, key, size, has_one_entry) in [
        (":81,:82", "dst", 9, true),
        (":81,:82", "dst_port", 9, false),
        ("127.0.0.1:81,127.0.0.2:81", "dst_port", 9, true),
        ("127.0.0.1:81,127.0.0.2:81", "dst", 9, false),
        ("127.0.0.1:81,127.0.0.2:81", "dst", 1, true),
    ] {
        let text = format!(
            "listen db\n bind {bind}\n stick-table type ip size {size}\n stick on {key}\n server a a:1 check\n"
        );
        let translation = from_haproxy(&text);
        assert_eq!(active(&translation.yaml).contains("active_standby"), has_one_entry, "{text}");
        let is_reported = translation.findings.iter().any(|line| line.starts_with("in:4: "));
        assert_ne!(is_reported, has_one_entry, "{text}");
    }
}
