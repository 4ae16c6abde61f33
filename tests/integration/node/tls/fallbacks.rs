//! A certificate that has expired, is not valid yet or has not been issued does not replace a valid one.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::date_time_ymd;
use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::{Certificates, Status};
use tidegate_admin::client::Client;
use tidegate_node::ReloadOutcome;
use tokio::time::{sleep, timeout};

use crate::node::world::{TestNode, unique_host, wait_until, wait_until_released, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::tls::{TLS13, TestCa, TestCert, connect};

fn rule(host: Ipv4Addr, certs: &[&TestCert]) -> String {
    let entries = certs
        .iter()
        .map(|cert| format!("{{ cert: {:?}, key: {:?} }}", cert.cert_file(), cert.key_file()));
    let tls = format!("strict_sni: true, certificates: [{}]", Vec::from_iter(entries).join(", "));
    web_rule(host, &format!("protocol: http, routes: [{{ respond: 200 }}], tls: {{ {tls} }}"))
}

/// Whether a verifying client gets `cert` for `name`.
async fn serves(server: &TestNode, ca: &TestCa, name: &str, cert: &TestCert) -> bool {
    let stream =
        connect(&Arc::new(ca.client_config(TLS13, None)), server.address(8001), name).await;
    stream.is_ok_and(|stream| stream.get_ref().1.peer_certificates().unwrap()[0] == cert.chain[0])
}

#[tokio::test(flavor = "multi_thread")]
async fn fallback_lasts_only_while_its_replacement_is_configured_and_expired() {
    let (ca, host) = (TestCa::new(), unique_host());
    let [old, other] = ["a.shop.test", "other.test"].map(|name| ca.issue(&[name]));
    let expired =
        ca.issue_with(&["*.shop.test"], |params| params.not_after = date_time_ymd(2020, 1, 1));
    let server = TestNode::start(host, &rule(host, &[&other, &old])).await;
    let config = rule(host, &[&expired]);
    for config in [config.clone(), config.replace("name: web", "name: renamed")] {
        assert_eq!(server.reload(&config).await, ReloadOutcome::Applied);
        assert!(serves(&server, &ca, "a.shop.test", &old).await);
        assert!(!serves(&server, &ca, "other.test", &other).await, "it was removed on purpose");
    }
    assert_eq!(server.reload(&rule(host, &[&other])).await, ReloadOutcome::Applied);
    assert!(!serves(&server, &ca, "a.shop.test", &old).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn future_certificate_takes_over_without_a_failed_handshake() {
    let (ca, host) = (TestCa::new(), unique_host());
    let old = ca.issue(&["a.test"]);
    let server = TestNode::start(host, &rule(host, &[&old])).await;
    let start = SystemTime::now() + Duration::from_secs(2);
    let future = ca.issue_with(&["a.test"], |params| params.not_before = start.into());
    fs::copy(future.cert_file(), old.cert_file()).unwrap();
    fs::copy(future.key_file(), old.key_file()).unwrap();
    assert_eq!(server.node.refresh_files().await, ReloadOutcome::Applied);
    let switch = async {
        while serves(&server, &ca, "a.test", &old).await {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TEST_TIMEOUT, switch).await.unwrap();
    assert!(serves(&server, &ca, "a.test", &future).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_does_not_replace_a_valid_one_at_startup() {
    let (ca, state) = (TestCa::new(), tempfile::tempdir().unwrap());
    let valid = ca.issue(&["a.test"]);
    let expired = ca.issue_with(&["a.test"], |params| params.not_after = date_time_ymd(2020, 1, 1));
    let saved = state.path().join("fallback-certificates.json");
    for (configured, saved_keys) in [(&valid, 1), (&expired, 2), (&expired, 2)] {
        let host = unique_host();
        let config = format!("state_dir: {:?}\n{}", state.path(), rule(host, &[configured]));
        let server = TestNode::start(host, &config).await;
        assert!(serves(&server, &ca, "a.test", &valid).await);
        wait_until("the certificates are saved", async || {
            fs::read_to_string(&saved)
                .is_ok_and(|text| text.matches("\"key\"").count() == saved_keys)
        })
        .await;
        drop(server);
        wait_until("the state directory is free", async || {
            !fs::File::open(state.path().join("lock")).is_ok_and(|lock| lock.try_lock().is_err())
        })
        .await;
    }
}

/// A rule whose CA never responds.
fn acme_rule(host: Ipv4Addr, names: &str) -> String {
    let acme = format!("acme: {{ {names}, directory: 'https://{host}:14000/dir' }}");
    rule(host, &[]).replace("certificates: []", &acme)
}

#[tokio::test(flavor = "multi_thread")]
async fn name_keeps_its_certificate_until_acme_issues_one_or_it_is_deleted() {
    let (ca, host, state) = (TestCa::new(), unique_host(), tempfile::tempdir().unwrap());
    let with_state = |rule: String| format!("state_dir: {:?}\n{rule}", state.path());
    let old = ca.issue(&["a.test", "b.test", "removed.test", "*.shop.test"]);
    let server = TestNode::start(host, &with_state(rule(host, &[&old]))).await;
    let config = with_state(acme_rule(host, "domains: [a.test, b.test, www.shop.test]"));
    assert_eq!(server.reload(&config).await, ReloadOutcome::Applied);
    for (name, is_kept) in [
        ("a.test", true),
        ("www.shop.test", true),
        ("removed.test", false),
        ("other.shop.test", false),
    ] {
        assert_eq!(serves(&server, &ca, name, &old).await, is_kept, "{name}");
    }
    let status: Status = server.get_json("/api/v1/status").await;
    assert_eq!(status.acme.unwrap().placeholders, 0);

    let client = Client::new(server.address(9900).to_string().parse().unwrap(), None);
    let (on_demand, fallback) =
        (json!({ "name": "b.test" }), json!({ "name": "b.test", "fallback": true }));
    client.run_command(CommandKind::DeleteCertificate, &on_demand).await.unwrap_err();
    assert!(serves(&server, &ca, "b.test", &old).await);
    client.run_command(CommandKind::DeleteCertificate, &fallback).await.unwrap();
    assert!(!serves(&server, &ca, "b.test", &old).await);
    drop(server);
    wait_until_released(host, state.path()).await;
    let server = TestNode::start(host, &config).await;
    assert!(serves(&server, &ca, "a.test", &old).await);
    assert!(!serves(&server, &ca, "b.test", &old).await);

    let issued = ca.issue(&["a.test"]);
    server.node.managed_certificates().install("a.test", issued.certified_key());
    assert!(serves(&server, &ca, "a.test", &issued).await);
    let list: Certificates = server.get_json("/api/v1/certificates").await;
    let kept = list.certificates.iter().filter(|listed| listed.fallback && listed.serial.is_some());
    assert_eq!(Vec::from_iter(kept.map(|listed| listed.name.as_str())), ["www.shop.test"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_without_sni_gets_the_fallback_until_one_node_deletes_it_everywhere() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    // A client sends no server name for an address.
    let old = ca.issue_with(&["a.test"], |params| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress([192, 0, 2, 1].into()));
    });
    let with_state = |host: Ipv4Addr, rule: String| {
        let rule = rule.replace("strict_sni: true, ", "");
        format!("state_dir: {:?}\n{rule}", dir.path().join(host.to_string()))
    };
    let config = |host| with_state(host, rule(host, &[&old]));
    let nodes = TestNode::start_group(2, dir.path(), config).await;
    for (index, node) in nodes.iter().enumerate() {
        let [first, host] = [&nodes[0], node]
            .map(|node| node.address(0).ip().to_string().parse::<Ipv4Addr>().unwrap());
        let keys = dir.path().join("keys");
        let addresses = format!("bind_addr: '{host}:9090', peers: ['{first}:9090']");
        let cluster =
            format!("cluster: {{ node_name: n{index}, keys_file: {keys:?}, {addresses} }}\n");
        let config = cluster + &with_state(host, acme_rule(host, "domains: [a.test]"));
        assert_eq!(node.reload(&config).await, ReloadOutcome::Applied);
        assert!(serves(node, &ca, "192.0.2.1", &old).await);
    }
    let client = Client::new(nodes[0].address(9900).to_string().parse().unwrap(), None);
    let fallback = json!({ "name": "a.test", "fallback": true });
    client.run_command(CommandKind::DeleteCertificate, &fallback).await.unwrap();
    for node in &nodes {
        assert!(!serves(node, &ca, "a.test", &old).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_gets_the_fallbacks_that_it_needs_and_no_configured_certificate() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    let (old, configured) = (ca.issue(&["a.test", "b.test"]), ca.issue(&["c.test"]));
    let (first, keys) = (unique_host(), dir.path().join("keys"));
    tidegate_cli::setup::keys::generate(&keys).unwrap();
    let config = |host: Ipv4Addr, rule: String| {
        let state = dir.path().join(host.to_string());
        let addresses = format!("bind_addr: '{host}:9090', peers: ['{first}:9090']");
        let cluster = format!("node_name: n{}, keys_file: {keys:?}, {addresses}", host.to_bits());
        format!("state_dir: {state:?}\ncluster: {{ {cluster} }}\n{rule}")
    };
    let running = TestNode::start(first, &config(first, rule(first, &[&old, &configured]))).await;
    let file = format!("cert: {:?}, key: {:?}", configured.cert_file(), configured.key_file());
    let switched = acme_rule(first, "domains: [a.test, b.test]")
        .replace("strict_sni", &format!("{file}, strict_sni"));
    assert_eq!(running.reload(&config(first, switched)).await, ReloadOutcome::Applied);

    let host = unique_host();
    let joining = acme_rule(host, "domains: [a.test, c.test]").replace("name: web", "name: other");
    let joined = TestNode::start(host, &config(host, joining.clone())).await;
    wait_until("the fallback has arrived", async || serves(&joined, &ca, "a.test", &old).await)
        .await;
    assert!(!serves(&joined, &ca, "b.test", &old).await);
    assert!(!serves(&joined, &ca, "c.test", &configured).await);

    // The new node keeps the fallback through a crash without its peer, and through a rename.
    let state = dir.path().join(host.to_string());
    let saved = state.join("fallback-certificates.json");
    let has_chain = || fs::read_to_string(&saved).is_ok_and(|text| text.contains("\"chain\":[\""));
    wait_until("the fallback is saved", async || has_chain()).await;
    drop((running, joined));
    wait_until_released(host, &state).await;
    let renamed = joining.replace("name: other", "name: renamed");
    let restarted = TestNode::start(host, &config(host, renamed)).await;
    assert!(serves(&restarted, &ca, "a.test", &old).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_down_learns_of_a_deletion_from_a_restarted_peer() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    let old = ca.issue(&["a.test", "b.test"]);
    let (first, second, keys) = (unique_host(), unique_host(), dir.path().join("keys"));
    tidegate_cli::setup::keys::generate(&keys).unwrap();
    let state = |host: Ipv4Addr| dir.path().join(host.to_string());
    let config = |host: Ipv4Addr, rule: String| {
        let addresses = format!("bind_addr: '{host}:9090', peers: ['{first}:9090']");
        let cluster = format!("node_name: n{}, keys_file: {keys:?}, {addresses}", host.to_bits());
        format!("state_dir: {:?}\ncluster: {{ {cluster} }}\n{rule}", state(host))
    };
    let switched = |host: Ipv4Addr| config(host, acme_rule(host, "domains: [a.test, b.test]"));
    let running = TestNode::start(first, &config(first, rule(first, &[&old]))).await;
    assert_eq!(running.reload(&switched(first)).await, ReloadOutcome::Applied);
    let stopped = TestNode::start(second, &switched(second)).await;
    let saved = state(second).join("fallback-certificates.json");
    let has_chain = || fs::read_to_string(&saved).is_ok_and(|text| text.contains("\"chain\":[\""));
    wait_until("the fallback is saved", async || has_chain()).await;
    drop(stopped);
    wait_until_released(second, &state(second)).await;

    let client = Client::new(running.address(9900).to_string().parse().unwrap(), None);
    let fallback = json!({ "name": "a.test", "fallback": true });
    // The command may report the stopped node.
    let _ = client.run_command(CommandKind::DeleteCertificate, &fallback).await;
    assert!(!serves(&running, &ca, "a.test", &old).await);
    drop(running);
    wait_until_released(first, &state(first)).await;
    let restarted = TestNode::start(first, &switched(first)).await;
    let returned = TestNode::start(second, &switched(second)).await;
    wait_until("the deletion has arrived", async || !serves(&returned, &ca, "a.test", &old).await)
        .await;
    assert!(serves(&returned, &ca, "b.test", &old).await);
    assert!(!serves(&restarted, &ca, "a.test", &old).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_demand_rule_inherits_only_from_a_rule_with_its_address_at_a_restart() {
    let ca = TestCa::new();
    let old = ca.issue(&["a.test"]);
    for is_renamed in [true, false] {
        let (host, state) = (unique_host(), tempfile::tempdir().unwrap());
        let with_state = |rule: String| format!("state_dir: {:?}\n{rule}", state.path());
        let server = TestNode::start(host, &with_state(rule(host, &[&old]))).await;
        let saved = state.path().join("fallback-certificates.json");
        wait_until("the certificate is saved", async || saved.exists()).await;
        drop(server);
        wait_until_released(host, state.path()).await;
        let host = if is_renamed { host } else { unique_host() };
        let names = format!("domains: [b.test], on_demand: {{ ask: 'http://{host}:14001/' }}");
        let public = acme_rule(host, &names).replace("name: web", "name: public");
        let server = TestNode::start(host, &with_state(public)).await;
        let list: Certificates = server.get_json("/api/v1/certificates").await;
        let is_kept =
            list.certificates.iter().any(|listed| listed.fallback && listed.serial.is_some());
        assert_eq!(is_kept, is_renamed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn name_keeps_its_certificate_until_it_has_an_on_demand_one() {
    let (ca, host) = (TestCa::new(), unique_host());
    let [old, issued] = [(); 2].map(|()| ca.issue(&["a.test"]));
    let server = TestNode::start(host, &format!("state_dir: state\n{}", rule(host, &[&old]))).await;
    let on_demand = acme_rule(
        host,
        &format!("domains: [b.test], on_demand: {{ ask: 'http://{host}:14001/' }}"),
    );
    assert_eq!(
        server.reload(&format!("state_dir: state\n{on_demand}")).await,
        ReloadOutcome::Applied
    );
    assert!(serves(&server, &ca, "a.test", &old).await);
    let managed = server.node.managed_certificates();
    managed.on_demand().install("a.test", Some(issued.certified_key()), u64::MAX);
    assert!(serves(&server, &ca, "a.test", &issued).await);

    // An operator who deletes the fallback too late must not lose its replacement.
    let client = Client::new(server.address(9900).to_string().parse().unwrap(), None);
    let fallback = json!({ "name": "a.test", "fallback": true });
    client.run_command(CommandKind::DeleteCertificate, &fallback).await.unwrap_err();
    assert!(serves(&server, &ca, "a.test", &issued).await);
}
