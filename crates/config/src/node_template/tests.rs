use super::*;
use crate::load::parse_with_env;

const RULES: &str = "rules: [{ listen: '0.0.0.0:80', backends: ['10.0.1.1:80'] }]\n";

fn render(settings: &str) -> (String, Vec<String>) {
    let node = NewNode {
        member_ip: [10, 0, 0, 1].into(),
        ip: [10, 0, 0, 2].into(),
        peers: vec![([10, 0, 0, 1], 9090).into()],
        settings: vec![("cluster.node_name", "lb2".to_owned()), ("cluster.zone", "b".to_owned())],
    };
    NodeTemplate::parse(settings).unwrap().render(&node)
}

#[test]
fn copied_settings_have_the_same_effect_without_the_environment() {
    let text = RULES.to_owned()
        + "drain_delay: ${DELAY}
access_log: { output: stdout, redact_query: key, only: { status: [404, 5xx] } }
tracing: { endpoint: 'http://10.0.2.1:4318', sample: 0.5%, headers: { x-key: '${KEY}' } }
notify: [{ url: 'https://example.com/alerts' }]
cluster: { label: '007', profile: wan, traffic_cap: 1MiB, node_name: lb2, insecure: true }";
    let environment = |name: &str| match name {
        "DELAY" => Some("3s".into()),
        "KEY" => Some("a${b}: #".into()),
        _ => None,
    };
    let member = parse_with_env(&text, "a", Path::new(""), &environment).unwrap().plan;
    let (text, warnings) = render(&export_settings(&member).unwrap());
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(text.contains("https://example.com/alerts"), "{text}");
    let joined = parse_with_env(&(text + RULES), "b", Path::new(""), &|_| None).unwrap().plan;
    assert_eq!(joined.digest, member.digest);
    assert_eq!(joined.access_log, member.access_log);
    assert_eq!(joined.access_log_options, member.access_log_options);
    assert_eq!(joined.tracing, member.tracing);
}

#[test]
fn hooks_and_host_settings_are_left_out_with_a_warning() {
    let (text, warnings) = render(
        "workers: 8
dns_hooks: { dns: /bin/hook }
floating_ips: [{ address: 10.0.0.100, on_change: /bin/hook }, { address: 10.0.0.101, interface: a }]
admin: { listen: '10.0.0.1:9900', health_endpoint: '192.168.0.1:80' }
cluster: { zone: a, cache_addr: '0.0.0.0:9091', node_name: lb1 }",
    );
    let expected = "floating_ips: [{ address: 10.0.0.101 }]
admin: { listen: '10.0.0.2:9900' }
cluster: { zone: b, cache_addr: '0.0.0.0:9091', node_name: lb2, peers: ['10.0.0.1:9090'] }";
    let parse = |text: &str| serde_yaml::from_str::<Yaml>(text).unwrap();
    assert_eq!(parse(&text), parse(expected));
    let subjects = ["dns_hooks", "on_change", "interface", "workers", "health_endpoint"];
    assert_eq!(warnings.len(), subjects.len(), "{warnings:?}");
    for (warning, subject) in warnings.iter().zip(subjects) {
        assert!(warning.contains(subject), "{warning}");
    }
}

#[test]
fn required_paths_are_those_that_joining_does_not_create() {
    let paths = |settings: &str| NodeTemplate::parse(settings).unwrap().required_paths();
    assert_eq!(paths("geoip: { asn: asn.mmdb }"), [Path::new("asn.mmdb")]);
    assert_eq!(paths("access_log: { output: /srv/log/access }"), [Path::new("/srv/log")]);
    for settings in [
        "access_log: { output: stdout }",
        "access_log: { output: 'syslog:/dev/log' }",
        "{ state_dir: a, admin: { token_file: b }, dns_hooks: { c: d } }",
    ] {
        assert!(paths(settings).is_empty(), "{settings}");
    }
}
