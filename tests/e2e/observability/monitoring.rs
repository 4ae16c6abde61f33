//! Tests deploy/prometheus and deploy/grafana against a real Prometheus.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::certs::Certs;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::test_cluster::TestCluster;
use crate::harness::{
    Requirement, acquire_permit, free_port, load, repo_root, report, run, wait_until,
};

const PROMETHEUS: Requirement = Requirement::Tool("prometheus", "prometheus");

#[test]
#[ignore = "release: needs prometheus, and simulates days"]
fn alert_rules_pass_promtool_checks_and_tests() {
    let Some(_permit) = acquire_permit(&[PROMETHEUS]) else { return };
    let rules = repo_root().join("deploy/prometheus");
    // The tests evaluate every rule for days of simulated time, which is slow on a busy host.
    let timeout = Duration::from_secs(600);
    for command in [
        &["check", "rules", "rules.yaml"][..],
        &["check", "config", "--syntax-only", "prometheus.yaml"],
        &["test", "rules", "rules.test.yaml"],
    ] {
        run(Command::new("promtool").args(command).current_dir(&rules), timeout);
    }
}

/// Additional rules that give every panel data: routes, every status class, a cache and a certificate.
fn extra_rules(certs: &Certs, ports: [u16; 2], backend: &str) -> String {
    let [site, tls] = ports;
    format!(
        "  - name: site\n    listen: \"127.0.0.1:{site}\"\n    protocol: http\n    retries: {{}}\n    circuit_breaker: {{}}\n    \
         cache: true\n    \
         routes:\n      - {{ name: app, match: {{ path_prefix: /app }}, backends: [\"{backend}\"] }}\n      \
         - {{ name: cached, match: {{ path_prefix: /max-age }}, backends: [\"{backend}\"] }}\n      \
         - {{ name: ill, match: {{ path: /ill }}, respond: 500 }}\n  \
         - {{ name: tls, listen: \"127.0.0.1:{tls}\", backends: [\"{backend}\"], tls: {{ {} }} }}\n",
        certs.yaml_pair("server")
    )
}

#[test]
#[ignore = "release: variant that runs alone; needs prometheus and curl"]
fn every_grafana_panel_has_data_from_a_real_cluster() {
    let Some(_permit) =
        acquire_permit(&[PROMETHEUS, Requirement::Tool("curl", "curl"), Requirement::IdleHost])
    else {
        return;
    };
    let certs = Certs::generate();
    let mut cluster = TestCluster::start(&["rate_limit: { connections_per_second: 20 }"]);
    let backend = cluster.backends[0].address().to_string();
    let ip = [127, 0, 0, 1].into();
    let mut sites: Vec<SocketAddr> = Vec::new();
    for node in &mut cluster.nodes {
        let ports = [free_port(ip), free_port(ip)];
        let extra = extra_rules(&certs, ports, &backend);
        let config_text = node.config_text().replace("cluster:\n", &format!("{extra}cluster:\n"));
        node.rewrite_config(&config_text);
        sites.push((ip, ports[0]).into());
    }
    for site in &sites {
        wait_until("the new rules serve", DEFAULT_TIMEOUT, || {
            load::send_request(*site, "/app").ok()
        });
    }

    let (address, directory) = (free_loopback_addr(), temp_dir());
    let targets: Vec<String> =
        cluster.nodes.iter().map(|node| format!("\"{}\"", node.admin)).collect();
    let config = format!(
        "global: {{ scrape_interval: 500ms }}\nscrape_configs:\n  - job_name: tidegate\n    \
         static_configs: [{{ targets: [{}] }}]\n",
        targets.join(", ")
    );
    let path_of = |name: &str| path_string(&directory.path().join(name));
    fs::write(path_of("prometheus.yaml"), config).unwrap();
    let mut command = Command::new("prometheus");
    command.arg(format!("--config.file={}", path_of("prometheus.yaml")));
    command.arg(format!("--storage.tsdb.path={}", path_of("data")));
    command.arg(format!("--web.listen-address={address}"));
    let _prometheus = Server::launch(command, address, directory);
    wait_until("Prometheus is ready", DEFAULT_TIMEOUT, || {
        http_get(address, "/-/ready").filter(|(status, _)| *status == 200)
    });

    let dashboard = fs::read_to_string(repo_root().join("deploy/grafana/tidegate.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    // The dashboard's variable values when all nodes and rules are selected.
    let variables =
        [("$__rate_interval", "3s"), ("$job", "tidegate"), ("$node", ".*"), ("$rule", ".*")];
    let mut pending: Vec<String> = targets
        .map(|target| {
            let expression = target["expr"].as_str().unwrap().to_owned();
            variables.iter().fold(expression, |text, (name, value)| text.replace(name, value))
        })
        .collect();
    let count = pending.len();
    assert!(count > 25, "only {count} expressions");
    let query = format!("http://{address}/api/v1/query");
    let has_data = |expression: &str| {
        let parameter = format!("query={expression}");
        let mut curl = Command::new("curl");
        curl.args(["--silent", &query, "--data-urlencode", &parameter]);
        let response: Value = serde_json::from_str(&run(&mut curl, DEFAULT_TIMEOUT)).unwrap();
        assert_eq!(response["status"], "success", "{expression}: {response}");
        let series = response["data"]["result"].as_array().unwrap();
        series.iter().any(|sample| sample["value"][1] != "NaN")
    };
    let start = Instant::now();
    while !pending.is_empty() {
        let timed_out = start.elapsed() > Duration::from_secs(30);
        assert!(!timed_out, "no data for:\n{}", pending.join("\n"));
        for (site, web) in sites.iter().zip(&cluster.web) {
            let _ = (load::send_request(*site, "/app"), load::send_request(*site, "/ill"));
            let _ = load::send_request(*site, "/max-age/60");
            // Exceed the rate limit.
            (0..20).for_each(|_| drop(load::send_request(*web, "/")));
        }
        pending.retain(|expression| !has_data(expression));
    }
    report(&format!("board: {count} expressions have data after {:.1?}", start.elapsed()));
}
