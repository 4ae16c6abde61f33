//! `tls.acme` and the top-level `state_dir`. These tests only parse, and contact no CA.

use tidegate_acme::{
    ChallengeKind, DnsProvider, LETSENCRYPT, LETSENCRYPT_STAGING, MAX_NAMES, TsigAlgorithm,
};

use super::*;
use crate::effective::{ShowOptions, show};

const DNS: &str = "dns: { server: \"127.0.0.1:53\", key_name: acme., key: c2VzYW1lLWRucw== }";
const PLAIN_HTTP: &str = "  - { listen: 80, protocol: http, backends: [\"b:1\"] }\n";

/// A TCP rule on `port` whose `acme` section has `keys`.
fn acme_rule(port: u16, keys: &str) -> String {
    format!("  - {{ listen: {port}, backends: [\"b:1\"], tls: {{ acme: {{ {keys} }} }} }}\n")
}

/// A file with one ACME rule on port 443. More rules can be appended.
fn site(keys: &str) -> String {
    format!("state_dir: state\nrules:\n{}", acme_rule(443, keys))
}

#[track_caller]
fn assert_only_error(text: &str, field: &str, message: &str) {
    let errors = error_lines(text);
    assert!(
        matches!(&errors[..], [error] if error.contains(&format!("{field}: ")) && error.contains(message)),
        "{errors:#?}\n{text}"
    );
}

#[test]
fn names_are_normalized_and_defaults_apply() {
    let loaded = load_valid(&site("domains: [WWW.Example.com., example.com]"));
    assert_eq!(loaded.warnings, []);
    assert!(summary(&loaded, "lb.yaml").contains("TLS termination (2 ACME certificates)"));
    let acme = &loaded.plan.acme;
    assert_eq!(loaded.plan.state_dir.as_deref(), Some(Path::new("/nowhere/state")));
    assert_eq!(loaded.plan.rules[0].acme_names, ["www.example.com", "example.com"]);
    assert_eq!(acme.names["example.com"].directory, LETSENCRYPT);
    let plan = load_valid(&site("domains: \"2001:DB8:0::1\", directory: letsencrypt-staging")).plan;
    assert_eq!(plan.acme.names["2001:db8::1"].directory, LETSENCRYPT_STAGING);
}

#[test]
fn every_key_reaches_the_plan() {
    let keys = format!(
        "domains: [\"*.a.test\"], directory: \"HTTPS://CA.test:443/Dir\", email: a+b@a.test, \
         profile: shortlived, eab: {{ key_id: k1, key: \"-_8\" }}, {DNS}"
    );
    let plan = load_valid(&site(&keys)).plan;
    let issuer = &plan.acme.names["*.a.test"];
    assert_eq!(issuer.directory, "https://ca.test/Dir");
    assert_eq!(issuer.email.as_deref(), Some("a+b@a.test"));
    assert_eq!(issuer.profile.as_deref(), Some("shortlived"));
    assert_eq!(issuer.eab.as_ref().unwrap().key.expose(), [0xfb, 0xff]);
    let dns = issuer.dns.as_ref().unwrap();
    let DnsProvider::Server(server) = &dns.provider else { panic!("{dns:?}") };
    assert_eq!(
        (server.key.expose(), server.algorithm),
        (&b"sesame-dns"[..], TsigAlgorithm::HmacSha256)
    );
    assert_eq!(dns.propagation_delay, Duration::from_secs(10));
}

#[test]
fn default_challenges_are_those_that_can_succeed() {
    use ChallengeKind::{Dns01, Http01, TlsAlpn01};
    for (keys, other_rule, expected) in [
        ("", "", &[TlsAlpn01][..]),
        ("", PLAIN_HTTP, &[Http01, TlsAlpn01]),
        (DNS, PLAIN_HTTP, &[Dns01, Http01, TlsAlpn01]),
        ("challenges: [tls-alpn-01, http-01]", PLAIN_HTTP, &[TlsAlpn01, Http01]),
    ] {
        let plan = load_valid(&(site(&format!("domains: [a.com], {keys}")) + other_rule)).plan;
        assert_eq!(plan.acme.names["a.com"].challenges, expected, "{keys}");
    }
}

#[test]
fn invalid_names_are_explained() {
    for (name, message) in [
        ("example.com:443", "it has a port"),
        ("https://example.com", "a scheme or a path"),
        ("bücher.de", "non-ASCII"),
        ("a.com, b.com", "a comma"),
        ("a.*.com", "entire first label"),
        ("a_b.com", "underscores"),
        ("a..com", "not a valid DNS name"),
        ("0.0.0.0", "cannot connect"),
        ("*.a.com", "requires the dns-01 challenge"),
    ] {
        assert_only_error(&site(&format!("domains: [\"{name}\"]")), "acme.domains[0]", message);
    }
}

#[test]
fn invalid_settings_are_explained() {
    for (keys, field, message) in [
        ("directory: \"http://ca.test/dir\"", "directory", "does not use HTTPS"),
        ("directory: zerossl", "directory", "is not a URL"),
        ("email: \"a@a.com,b@a.com\"", "email", "not an email address"),
        ("ca: missing.crt", "ca", "missing.crt"),
        ("eab: { key_id: k, key: \"not base64!\" }", "eab.key", "not valid Base64"),
        ("dns: { server: \"b:53\", key_name: k, key: \"=\" }", "dns.key", "not valid Base64"),
        ("challenges: [dns-01]", "challenges[0]", "requires `dns`"),
        ("challenges: [tls-alpn-01, tls-alpn-01]", "challenges[1]", "appears twice"),
    ] {
        let text = site(&format!("domains: [a.com], {keys}"));
        assert_only_error(&text, &format!("acme.{field}"), message);
    }
    let text = site(&format!("domains: [192.0.2.1], challenges: [dns-01], {DNS}"));
    assert_only_error(&text, "domains[0]", "dns-01 cannot validate");
}

#[test]
fn missing_prerequisites_are_explained() {
    let valid = site("domains: [a.com]");
    assert_only_error(&valid.replace("state_dir: state", ""), "tls.acme", "requires `state_dir`");
    assert_only_error(
        &(valid.clone() + "cluster: { insecure: true }"),
        "tls.acme",
        "requires `cluster.keys_file`",
    );
    assert_only_error(&valid.replace("acme:", "mode: passthrough, acme:"), "acme", "passthrough");
    load_valid(&(valid + "cluster: { enabled: false }"));
}

#[test]
fn rules_must_agree_on_shared_names_and_accounts() {
    let two_rules = |second: &str| site("domains: [a.com]") + &acme_rule(8443, second);
    assert_eq!(load_valid(&two_rules("domains: [b.com, A.com]")).plan.acme.names.len(), 2);
    load_valid(&two_rules("domains: [b.com], directory: letsencrypt-staging, email: a@a.com"));
    let text = two_rules("domains: [a.com], profile: tlsserver");
    assert_only_error(&text, "rules[1].tls.acme.domains[0]", "settings in rules[0]");
    let text = two_rules("domains: [a.com], email: a@a.com");
    assert_only_error(&text, "rules[1].tls.acme.email", "differs from rules[0]");
}

#[test]
fn number_of_names_is_limited_across_rules() {
    let names: Vec<_> = (0..MAX_NAMES).map(|index| format!("n{index}.com")).collect();
    let text = site(&format!("domains: [{}]", names.join(",")))
        + &acme_rule(444, "domains: [n0.com]")
        + &acme_rule(445, "domains: [extra.com]");
    assert_only_error(&text, "rules[2].tls.acme.domains", "more than 20000 names");
}

#[test]
fn warns_if_the_ca_cannot_validate_a_name() {
    let on_8443 = |keys: &str| site(&format!("domains: [a.com], {keys}")).replace("443", "8443");
    for (text, expected) in [
        (on_8443(""), Some("no rule terminates TLS on port 443")),
        (on_8443("") + &PLAIN_HTTP.replace("80", "8080"), Some("port 80 or terminates TLS")),
        (on_8443("") + PLAIN_HTTP, None),
        (on_8443(DNS), None),
        (site("domains: [a.com], challenges: [tls-alpn-01, http-01]"), Some("without `tls`")),
        (site(&format!("domains: [a.com], challenges: [tls-alpn-01], {DNS}")), Some("no effect")),
        (site("domains: [a.com, A.com]"), Some("appears twice")),
        (site("domains: [db.internal]"), Some("is not public")),
        (site("domains: [db.internal], directory: \"https://ca.internal/\""), None),
        (site("domains: [203.0.113.7]"), Some("short-lived")),
    ] {
        let warnings = load_valid(&text).warnings;
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{warnings:?}\n{text}");
        let is_expected = |warning: &ConfigError| warning.message.contains(expected.unwrap());
        assert!(warnings.iter().all(is_expected), "{warnings:?}");
    }
}

#[test]
fn keys_are_never_displayed_or_hashed() {
    const KEY: &str = "c2VzYW1lLWVhYi1rZXktMDEyMzQ1Njc4OQ";
    let text = site(&format!("domains: [a.com], eab: {{ key_id: k1, key: {KEY} }}, {DNS}"));
    let plan = load_valid(&text).plan;
    let shown = show(&plan, &ShowOptions { changed: false, rule: None }, &[]).unwrap().to_yaml();
    assert!(shown.contains("hidden-00001") && shown.contains("hidden-00002"), "{shown}");
    let invalid = load_invalid(&text.replace(KEY, &format!("{KEY}!")));
    let misplaced = load_invalid(&site(&format!("domains: [a.com], eab: {KEY}")));
    for output in [shown, format!("{plan:?}"), invalid.to_string(), misplaced.to_string()] {
        assert!(!output.contains("c2VzYW1l"), "{output}");
    }
    assert_eq!(load_valid(&text.replace("c2VzYW1l", "b3RoZXJz")).plan.digest, plan.digest);
    assert_ne!(load_valid(&text.replace("a.com", "b.com")).plan.digest, plan.digest);
}

#[test]
fn ca_file_is_watched_and_saved_but_its_path_is_node_local() {
    let dir = tempfile::tempdir().unwrap();
    let load = |stem: &str| {
        certs::write(&dir.path().join(stem), &["ca"]);
        let text = site(&format!("domains: [a.com, b.com], ca: {stem}.crt"));
        parse(&text, "lb.yaml", dir.path()).unwrap()
    };
    let Loaded { plan, fingerprints, .. } = load("one");
    let file = dir.path().join("one.crt");
    // The last good configuration saves these contents.
    assert!(fingerprints.contents().unwrap().unwrap().contains_key(&file));
    assert_eq!(plan.material_files(), [file]);
    assert_eq!(plan.digest, load("two").plan.digest);
    let renewed = load("one").plan;
    assert_ne!(renewed.acme, plan.acme);
    assert_eq!(plan.reload_material().0.acme, renewed.acme);
}

#[test]
fn top_level_state_dir_is_node_local_and_serves_the_cluster() {
    let load = |keys: &str| load_valid(&(rule("") + keys)).plan;
    let digest = load("cluster: {}").digest;
    for keys in [
        "state_dir: a\ncluster: {}",
        "cluster: { state_dir: a }",
        "state_dir: ./a\ncluster: { state_dir: /nowhere/a/ }",
    ] {
        let plan = load(keys);
        assert_eq!(plan.state_dir.as_deref(), Some(Path::new("/nowhere/a")), "{keys}");
        assert_eq!(plan.node.cluster.unwrap().state_dir, plan.node.state_dir);
        assert_eq!(plan.digest, digest);
    }
    let text = rule("") + "state_dir: a\ncluster: { state_dir: b }";
    assert_only_error(&text, "cluster.state_dir", "differs from the top-level");
    let text = rule("") + "state_dir: a\ncluster: { shared_config: true, insecure: true }";
    assert_only_error(&text, "cluster.shared_config", "requires cluster keys");
}

#[test]
fn hook_is_a_name_that_the_node_declares() {
    let file = |dns: &str, program: &str| {
        site(&format!("domains: [\"*.a.com\"], dns: {{ {dns} }}"))
            + &format!("dns_hooks: {{ api: {program} }}\n")
    };
    let [missing, present] = ["hook", "/bin/true"].map(|path| load_valid(&file("hook: api", path)));
    let expected = DnsProvider::Hook { name: "api".into(), program: "/nowhere/hook".into() };
    assert_eq!(missing.plan.acme.names["*.a.com"].dns.as_ref().unwrap().provider, expected);
    assert_eq!([missing.warnings.len(), present.warnings.len()], [1, 0]);
    assert_eq!(missing.plan.digest, present.plan.digest);
    for (dns, message) in [
        ("hook: other", "is not declared"),
        ("hook: /bin/true", "is not a hook name"),
        ("hook: api, server: \"b:53\"", "cannot be combined"),
    ] {
        assert_only_error(&file(dns, "/bin/true"), "dns.hook", message);
    }
}

#[test]
fn on_demand_requires_ask_and_the_same_settings_in_all_rules() {
    let keys = |name: &str, extra: &str| {
        format!("domains: [{name}], on_demand: {{ ask: \"http://127.0.0.1:1/ok\"{extra} }}")
    };
    let first = site(&keys("a.com", ""));
    let plan = load_valid(&(first.clone() + &acme_rule(8443, &keys("b.com", "")))).plan;
    assert!(plan.rules[1].acme_on_demand);
    let settings = plan.acme.on_demand.unwrap();
    assert_eq!((settings.order_limits.per_hour, settings.max_names), (60, 50_000));
    for second in [keys("b.com", ", max_names: 1"), keys("b.com", "") + ", profile: other"] {
        let text = first.clone() + &acme_rule(8443, &second);
        assert_only_error(&text, "rules[1].tls.acme.on_demand", "different `acme` settings");
    }
    assert!(error_lines(&site("domains: [a.com], on_demand: { max_names: 1 }"))[0].contains("ask"));
}

#[test]
fn warns_about_more_names_in_a_domain_than_lets_encrypt_issues_in_a_week() {
    for (count, domain, keys, expected) in [
        (51, "example.co.uk", "", 1),
        (50, "example.co.uk", "", 0),
        (51, "co.uk", "", 0),
        (51, "example.com", ", directory: 'https://ca.test/'", 0),
    ] {
        let names = Vec::from_iter((0..count).map(|index| format!("site{index}.{domain}")));
        let loaded = load_valid(&site(&format!("domains: {names:?}{keys}")));
        let warnings = format!("{:?}", loaded.warnings);
        assert_eq!(warnings.matches("per domain and week").count(), expected, "{warnings}");
    }
}
