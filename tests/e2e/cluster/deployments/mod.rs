//! Blue-green deployments of a service with ten routes on three nodes, under load.

mod app;
mod clients;

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use self::app::App;
use self::clients::{Clients, HTTP_ROUTES, exchange, open_websocket};
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::free_loopback_addr;
use crate::harness::test_cluster::{Gossip, TestCluster};
use crate::harness::{acquire_permit, paced, report, wait_until};
use crate::observability::alerts::PROMTOOL;
use crate::observability::alerts::replay::Timeline;

/// The addresses of the two backends of `blue`, and of those of `green`.
type Groups = [[SocketAddr; 2]; 2];

#[test]
#[ignore = "needs promtool: run with cargo test --test e2e -- --ignored"]
fn three_deployments_go_unnoticed() {
    deploy_repeatedly(3);
}

#[test]
#[ignore = "release: expensive variant; needs promtool"]
fn fifty_deployments_go_unnoticed() {
    deploy_repeatedly(50);
}

/// Deploys the versions 1 to `count`. Even versions run in `blue`, and odd ones in `green`.
fn deploy_repeatedly(count: usize) {
    let Some(_permit) = acquire_permit(&[PROMTOOL]) else { return };
    let groups: Groups = [(); 2].map(|()| [(); 2].map(|()| free_loopback_addr()));
    let start = |version: usize, is_healthy| {
        groups[version % 2].map(|address| App::start(address, version, is_healthy))
    };
    let mut running = start(0, true);
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut cluster = start_cluster(groups, webhook.local_addr().unwrap());
    let nodes = Vec::from_iter(&cluster.nodes);
    let clients = Clients::start(&cluster.web);
    clients.expect_version(0);
    let (mut timeline, mut durations) = (Timeline::from_healthy(&nodes), Vec::new());

    for version in 1..=count {
        let node = nodes[version % nodes.len()];
        if version % 10 == 3 {
            reject_broken_version(node, version, &start(version, false), &clients);
        }
        let next = start(version, true);
        if version % 10 == 2 {
            deploy_with_open_websocket(node, version, cluster.web[0]);
        } else {
            durations.push(deploy(node, version, "--wait"));
        }
        let served = running.each_ref().map(App::requests);
        clients.expect_version(version);
        assert_eq!(running.each_ref().map(App::requests), served, "version {version}");
        running = next;
        for node in &nodes {
            let status = node.api_view("status");
            assert!(status["ready"] == true && status["problems"].is_null(), "{status:#}");
        }
        timeline.record(&nodes);
    }

    let requests = clients.stop();
    for node in &nodes {
        let hits = node.metric("tidegate_cache_requests_total", &[r#"result="hit""#]);
        assert!(hits > Some(0.0), "the cache of {} was not used", node.name);
    }
    timeline.finish_steady(&nodes).assert_silent();
    assert_no_message(&webhook);
    let _next = start(count + 1, true);
    let idle = deploy(nodes[0], count + 1, "--wait");
    durations.sort();
    let (median, max) = (durations[durations.len() / 2], durations[durations.len() - 1]);
    report(&format!(
        "{requests} requests; `split --wait` took {median:.2?} (median) and up to {max:.2?} under \
         load, and {idle:.2?} without load"
    ));

    restart_each_node(&mut cluster);
    for node in &cluster.nodes {
        wait_until(
            "every deployment has its record",
            DEFAULT_TIMEOUT,
            paced(|| {
                let view = node.api_view("events?changes=true&kind=backend_changed");
                (view["events"].as_array()?.len() == count + 1).then_some(())
            }),
        );
    }
}

fn start_cluster(groups: Groups, webhook: SocketAddr) -> TestCluster {
    let ips = [1, 2, 3].map(|number| Ipv4Addr::new(127, 0, 0, number));
    let mut cluster: TestCluster = TestCluster::without_nodes(&ips, Gossip::Encrypted, Vec::new());
    // Listeners on different ports would count as configuration drift.
    let port = cluster.web[0].port();
    for address in &mut cluster.web {
        address.set_port(port);
    }
    let [blue, green] = groups.map(|group| group.map(|address| address.to_string()));
    let check = "health_check: { type: http, path: /healthz, interval: 500ms, timeout: 5s }";
    let mut routes = String::new();
    for route in 0..HTTP_ROUTES {
        routes += &format!("      - {{ match: {{ path_prefix: /r{route} }}, upstream: shop }}\n");
    }
    cluster.launch(|listen, cluster_section| {
        format!(
            "workers: 1
drain_delay: 0s
state_dir: state
notify: [{{ url: 'http://{webhook}/', after: 1s }}]
upstreams:
  - {{ name: blue, backends: {blue:?}, {check} }}
  - {{ name: green, backends: {green:?}, {check} }}
  - {{ name: shop, groups: [{{ upstream: blue, weight: 100 }}, {{ upstream: green, weight: 0 }}] }}
rules:
  - name: web
    listen: '{listen}'
    protocol: http
    sticky: cookie
    cache: true
    routes:
      - {{ match: {{ path: /ws }}, upstream: shop }}
{routes}      - {{ match: {{ path_prefix: /test.Echo }}, upstream: shop, http: {{ backend_protocol: h2 }} }}
{cluster_section}"
        )
    });
    cluster
}

fn split_command(version: usize) -> &'static str {
    ["split shop blue=100 green=0", "split shop blue=0 green=100"][version % 2]
}

/// Moves the traffic to `version`, and returns the duration of the command.
#[track_caller]
fn deploy(node: &Node, version: usize, options: &str) -> Duration {
    let started_at = Instant::now();
    let output = node.cli(&format!("{} {options}", split_command(version))).unwrap();
    assert!(!output.contains("warning"), "version {version}: {output}");
    started_at.elapsed()
}

/// Deploys while a client keeps a WebSocket to the previous version open.
fn deploy_with_open_websocket(node: &Node, version: usize, web: SocketAddr) {
    let mut socket = open_websocket(web).unwrap();
    assert_eq!(exchange(&mut socket).unwrap(), version - 1);
    deploy(node, version, "--cut-after 3s");
    assert!(exchange(&mut socket).is_err(), "the WebSocket is still open");
}

fn reject_broken_version(node: &Node, version: usize, broken: &[App], clients: &Clients) {
    for options in ["", " --wait --timeout 500ms"] {
        let error = node.cli(&format!("{}{options}", split_command(version))).unwrap_err();
        assert!(error.contains("failed its health check"), "{error}");
    }
    clients.expect_version(version - 1);
    assert!(broken.iter().all(|app| app.requests() == 0));
}

fn assert_no_message(webhook: &TcpListener) {
    webhook.set_nonblocking(true).unwrap();
    // A node without a majority tests the connection, and sends nothing.
    while let Ok((mut stream, _)) = webhook.accept() {
        let mut message = Vec::new();
        stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let _ = stream.read_to_end(&mut message);
        assert_eq!(String::from_utf8_lossy(&message), "");
    }
}

fn restart_each_node(cluster: &mut TestCluster) {
    for index in 0..cluster.nodes.len() {
        let node = &mut cluster.nodes[index];
        node.signal(libc::SIGTERM);
        node.wait_exit(DEFAULT_TIMEOUT);
        node.restart();
        cluster.wait_ready(DEFAULT_TIMEOUT);
    }
}
