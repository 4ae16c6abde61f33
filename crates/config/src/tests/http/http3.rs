//! The `http3` key: defaults, requirements and UDP port conflicts.

use tidegate_proxy::plan::http_plan::Http3Plan;

use super::*;

fn https_rule(extra: &str) -> String {
    rule(&format!("protocol: http\ntls: {{ cert: a.crt, key: a.key }}\n{extra}"))
}

fn parse_with_certificate(text: &str) -> Result<Loaded, ConfigErrors> {
    let dir = tempfile::tempdir().unwrap();
    certs::write(&dir.path().join("a"), &["a.test"]);
    parse(text, "lb.yaml", dir.path())
}

fn with_udp_rule(listen: &str) -> String {
    let udp =
        format!("  - {{ name: vpn, listen: '{listen}', protocol: udp, backends: ['a:1'] }}\n");
    https_rule("http3: true") + &udp
}

#[test]
fn settings_apply_to_the_rule_and_its_routes() {
    let plan = |advertise_port, seconds| {
        Some(Http3Plan { advertise_port, advertise_for: Duration::from_secs(seconds) })
    };
    for (value, expected) in [
        ("true", plan(None, 3600)),
        ("{ advertise_port: 443, advertise_for: 1m }", plan(Some(443), 60)),
        ("{ enabled: false, advertise_port: 443 }", None),
    ] {
        let route = "{ match: { path: /a }, respond: 200, http: { max_body: 1KiB } }";
        let text = https_rule(&format!("http3: {value}\nroutes: [{route}]"));
        let loaded = parse_with_certificate(&text).unwrap();
        let options = loaded.plan.rules[0].http.as_ref().unwrap().all_options();
        assert_eq!(options.map(|options| options.http3).collect::<Vec<_>>(), [expected; 2]);
    }
}

#[test]
fn disabled_section_needs_no_tls_and_keeps_the_digest() {
    for protocol in ["protocol: tcp", "protocol: http"] {
        let digest = |extra| load_valid(&rule(&format!("{protocol}\n{extra}"))).plan.digest.clone();
        assert_eq!(digest("http3: false"), digest(""));
    }
}

#[test]
fn unusable_combinations_are_rejected() {
    let accepts_proxy = https_rule("http3: true\nproxy_protocol: { accept: true }");
    for (text, expected) in [
        (rule("http3: true"), "not supported on a TCP rule"),
        (rule("protocol: http\nhttp3: true"), "requires TLS"),
        (accepts_proxy + "trusted_proxies: [10.0.0.0/8]", "no PROXY header"),
        (https_rule("http3: true").replace(":8080", ":0"), "port 0"),
        (with_udp_rule("127.0.0.1:8080"), "127.0.0.1:8080/udp conflicts with rule `vpn`"),
        (with_udp_rule("[::]:8080"), "conflicts with rule `vpn` ([::]:8080)"),
        (
            https_rule("http3: true") + "cluster: { bind_addr: '0.0.0.0:8080' }",
            "`cluster.bind_addr`",
        ),
    ] {
        let Err(errors) = parse_with_certificate(&text) else { panic!("accepted:\n{text}") };
        let error = errors.iter().find(|error| error.field == "rules[0].http3");
        assert!(error.is_some_and(|error| error.message.contains(expected)), "{errors}");
    }
}

#[test]
fn udp_rule_may_use_the_same_port_on_another_address() {
    let loaded = parse_with_certificate(&with_udp_rule("127.0.0.2:8080")).unwrap();
    assert!(loaded.plan.rules[0].has_http3());
}
