//! Reloads, `config show` and idle connections must leave memory for requests.

use super::*;
use crate::harness::node::http_get_within;

const SERVICES: usize = 10_000;
const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "release: loads 10,000 services"]
fn reload_and_config_show_need_bounded_memory() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let config = services(free_address(), SERVICES);
    let mut node = Node::launch(Host::local(), "large", &config);
    wait_until("the node is ready", TIMEOUT, || is_ready(&node).then_some(()));
    let usual = node.anonymous_memory();

    for format in ["yaml", "json"] {
        let (admin, path) = (node.admin, format!("/api/v1/config?format={format}"));
        let start = node.cpu_time();
        let show = thread::spawn(move || http_get_within(TIMEOUT, admin, &path).unwrap());
        let (mut peak, mut longest_probe) = (0, Duration::ZERO);
        while !show.is_finished() {
            let before = node.cpu_time();
            assert!(is_ready(&node));
            longest_probe = longest_probe.max(node.cpu_time() - before);
            peak = peak.max(node.anonymous_memory());
            thread::sleep(Duration::from_millis(10));
        }
        let (status, text) = show.join().unwrap();
        report(&format!("config show as {format}: {} to {} MiB", usual / MIB, peak / MIB));
        assert!(status == 200 && text.contains("h9999.test"), "{status}");
        assert!(longest_probe < (node.cpu_time() - start) / 2, "a probe waited for the command");
        assert!(peak < usual * 7 / 4);
    }

    let peak =
        reload(&mut node, &config.replace("health_check", "connect_timeout: 3s, health_check"));
    report(&format!("reload of every upstream: {} to {} MiB", usual / MIB, peak / MIB));
    assert!(peak < 2 * usual * 5 / 4);

    reload(&mut node, &format!("max_memory: {}MiB\n{config}", usual / MIB));
    let (status, text) = http_get_within(TIMEOUT, node.admin, "/api/v1/config").unwrap();
    assert!(status == 503 && text.contains("raise `max_memory`"), "{status}");
}

/// These routes need little memory while they run, so loading them weighs more.
#[test]
#[ignore = "release: variant that runs alone; loads 10,000 routes"]
fn reload_of_routes_with_one_upstream_needs_bounded_memory() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    let config = services(free_address(), 1);
    let mut node = Node::launch(Host::local(), "routes", &config);
    wait_until("the node is ready", TIMEOUT, || is_ready(&node).then_some(()));
    let usual = node.anonymous_memory();
    let peak = reload(&mut node, &config.replace(".test", ".example"));
    report(&format!("reload of every route: {} to {} MiB", usual / MIB, peak / MIB));
    assert!(peak < 2 * usual * 7 / 4);
}

#[test]
#[ignore = "release: variant that runs alone; opens thousands of connections"]
fn unfinished_heads_do_not_lock_out_clients() {
    let Some(_permit) = acquire_permit(&[Requirement::IdleHost]) else { return };
    tidegate_net::raise_descriptor_limit().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (backend, web) = (runtime.block_on(start_backend()), free_address());
    let config = format!(
        "workers: 1\nmax_memory: 48MiB\nrules:\n  - {{ listen: \"{web}\", protocol: http, \
         http: {{ header_timeout: 5m }}, health_check: {{ type: none }}, backends: [\"{backend}\"] }}\n"
    );
    let node = Node::start(Host::local(), "crowded", &config);
    let head = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {}", "a".repeat(30_000));
    let mut clients = Vec::new();
    // The heads add up to almost twice the limit.
    for index in 0..3000 {
        let mut client = TcpStream::connect(web).unwrap();
        client.write_all(head.as_bytes()).unwrap();
        clients.push(client);
        if index % 10 == 0 {
            assert_eq!(http_get(web, "/small").unwrap().0, 200, "with {index} connections");
        }
    }
    wait_until("the oldest connections are closed", DEFAULT_TIMEOUT, || {
        (node.metric("tidegate_memory_closed_idle_connections_total", &[])? > 1000.0).then_some(())
    });
}

fn free_address() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, free_port(Ipv4Addr::LOCALHOST.into())))
}

fn is_ready(node: &Node) -> bool {
    matches!(http_get_within(TIMEOUT, node.admin, "/readyz"), Some((200, _)))
}

/// A configuration with one route for each host name. The routes use the upstreams in turn.
fn services(listen: SocketAddr, upstream_count: usize) -> String {
    let (mut upstreams, mut routes) = (String::new(), String::new());
    for i in 0..upstream_count {
        upstreams += &format!(
            "  - {{ name: u{i}, backends: [\"127.0.0.1:1\"], health_check: {{ type: none }} }}\n"
        );
    }
    for i in 0..SERVICES {
        let upstream = i % upstream_count;
        routes += &format!("      - {{ match: {{ host: h{i}.test }}, upstream: u{upstream} }}\n");
    }
    format!(
        "workers: 1\nupstreams:\n{upstreams}rules:\n  - listen: \"{listen}\"\n    protocol: http\n    routes:\n{routes}"
    )
}

/// Applies `config`, and returns the peak memory of the node in the meantime.
fn reload(node: &mut Node, config: &str) -> u64 {
    let count = |node: &Node| node.log().matches("reloaded").count();
    let (before, mut peak) = (count(node), 0);
    node.replace_config(config);
    wait_until("the reload", TIMEOUT, || {
        peak = node.anonymous_memory().max(peak);
        (count(node) > before).then_some(())
    });
    peak
}
