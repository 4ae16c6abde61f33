//! Tests deploy/prometheus and deploy/grafana against a real Prometheus.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::certs::Certs;
use crate::harness::node::SOON;
use crate::harness::server::{Server, directory, loopback, text};
use crate::harness::trio::Trio;
use crate::harness::{Need, free_port, load, report, repository, run, turn, until};

const PROMETHEUS: Need = Need::Tool("prometheus", "prometheus");

#[test]
#[ignore = "needs prometheus: run with cargo test --test e2e -- --ignored"]
fn the_alerts_fire_when_they_should_and_let_people_sleep() {
    let Some(_turn) = turn(&[PROMETHEUS]) else { return };
    let rules = repository().join("deploy/prometheus");
    let limit = Duration::from_secs(60);
    for command in [
        &["check", "rules", "rules.yaml"][..],
        &["check", "config", "--syntax-only", "prometheus.yaml"],
        &["test", "rules", "rules.test.yaml"],
    ] {
        run(Command::new("promtool").args(command).current_dir(&rules), limit);
    }
}

/// Additional rules that give every panel data: routes, every status class and a certificate.
fn more_rules(certs: &Certs, ports: [u16; 2], backend: &str) -> String {
    let [site, tls] = ports;
    format!(
        "  - name: site\n    listen: \"127.0.0.1:{site}\"\n    protocol: http\n    retries: {{}}\n    circuit_breaker: {{}}\n    \
         routes:\n      - {{ name: app, match: {{ path_prefix: /app }}, backends: [\"{backend}\"] }}\n      \
         - {{ name: ill, match: {{ path: /ill }}, respond: 503 }}\n  \
         - {{ name: tls, listen: \"127.0.0.1:{tls}\", backends: [\"{backend}\"], tls: {{ {} }} }}\n",
        certs.pair("server")
    )
}

#[test]
#[ignore = "needs prometheus and curl: run with cargo test --test e2e -- --ignored"]
fn every_panel_of_the_board_shows_something_of_three_nodes() {
    let Some(_turn) = turn(&[PROMETHEUS, Need::Tool("curl", "curl")]) else { return };
    let certs = Certs::make();
    let mut trio = Trio::start(&["rate_limit: { connections_per_second: 20 }"]);
    let backend = trio.backends[0].address().to_string();
    let ip = [127, 0, 0, 1].into();
    let mut sites: Vec<SocketAddr> = Vec::new();
    for node in &mut trio.nodes {
        let ports = [free_port(ip), free_port(ip)];
        let more = more_rules(&certs, ports, &backend);
        let body = node.body().replace("cluster:\n", &format!("{more}cluster:\n"));
        node.rewrite(&body);
        sites.push((ip, ports[0]).into());
    }
    for site in &sites {
        until("the new rules serve", SOON, || load::ask(*site, "/app").ok());
    }

    let (address, directory) = (loopback(), directory());
    let targets: Vec<String> =
        trio.nodes.iter().map(|node| format!("\"{}\"", node.admin)).collect();
    let config = format!(
        "global: {{ scrape_interval: 500ms }}\nscrape_configs:\n  - job_name: tidegate\n    \
         static_configs: [{{ targets: [{}] }}]\n",
        targets.join(", ")
    );
    let at = |name: &str| text(&directory.path().join(name));
    fs::write(at("prometheus.yaml"), config).unwrap();
    let mut command = Command::new("prometheus");
    command.arg(format!("--config.file={}", at("prometheus.yaml")));
    command.arg(format!("--storage.tsdb.path={}", at("data")));
    command.arg(format!("--web.listen-address={address}"));
    let _prometheus = Server::launch(command, address, directory);

    let board = fs::read_to_string(repository().join("deploy/grafana/tidegate.json")).unwrap();
    let board: Value = serde_json::from_str(&board).unwrap();
    let panels = board["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    // The dashboard's variable values when all nodes and rules are selected.
    let chosen =
        [("$__rate_interval", "3s"), ("$job", "tidegate"), ("$node", ".*"), ("$rule", ".*")];
    let mut waiting: Vec<String> = targets
        .map(|target| {
            let expression = target["expr"].as_str().unwrap().to_owned();
            chosen.iter().fold(expression, |all, (name, value)| all.replace(name, value))
        })
        .collect();
    let count = waiting.len();
    assert!(count > 25, "only {count} expressions");
    let query = format!("http://{address}/api/v1/query");
    let shown = |expression: &str| {
        let asked = format!("query={expression}");
        let mut curl = Command::new("curl");
        curl.args(["--silent", &query, "--data-urlencode", &asked]);
        let answer: Value = serde_json::from_str(&run(&mut curl, SOON)).unwrap();
        assert_eq!(answer["status"], "success", "{expression}: {answer}");
        let series = answer["data"]["result"].as_array().unwrap();
        series.iter().any(|one| one["value"][1] != "NaN")
    };
    let start = Instant::now();
    while !waiting.is_empty() {
        let late = start.elapsed() > Duration::from_secs(30);
        assert!(!late, "nothing is shown of:\n{}", waiting.join("\n"));
        for (site, web) in sites.iter().zip(&trio.web) {
            let _ = (load::ask(*site, "/app"), load::ask(*site, "/ill"));
            // Exceed the rate limit.
            (0..20).for_each(|_| drop(load::ask(*web, "/")));
        }
        waiting.retain(|expression| !shown(expression));
    }
    report(&format!("board: {count} expressions have data after {:.1?}", start.elapsed()));
}
