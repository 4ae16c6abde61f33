//! Upstreams with `groups`, which routes and rules share.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tidegate_admin::api_types::{Backends, Status};
use tidegate_admin::overview::Overview;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::site::{Site, expect_backends};
use super::splits::{expect_output, responder};
use super::wait_for_convergence;
use crate::node::http::raw_http::{header, http_backend, send};
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::{Backend, closed_address};
use crate::support::tls::TestCa;

/// The upstream `shop`, which sends everything to `blue`. Both groups get the `keys`.
fn shop(blue: impl ToString, green: impl ToString, keys: &str) -> String {
    format!(
        "upstreams:
  - {{ name: shop, groups: [{{ upstream: blue, weight: 100 }}, {{ upstream: green, weight: 0 }}] }}
  - {{ name: blue, backends: ['{}'], {keys} }}
  - {{ name: green, backends: ['{}'], {keys} }}
",
        blue.to_string(),
        green.to_string()
    )
}

/// An HTTP rule with `keys`, whose default backends and two routes use `shop`.
fn web(host: Ipv4Addr, keys: &str) -> String {
    format!(
        "rules:
  - {{ name: web, listen: '{host}:8001', protocol: http, upstream: shop, {keys} routes: [
      {{ name: x, match: {{ path_prefix: /x }}, upstream: shop, routes: [{{ match: {{ path: /x/1 }} }}] }},
      {{ name: y, match: {{ path: /y }}, upstream: shop }}] }}
"
    )
}

/// Sends a request on an open connection, and returns the name of the backend.
async fn request_on(stream: &mut TcpStream) -> String {
    stream.write_all(b"GET /x HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap());
    }
    header(&String::from_utf8(head).unwrap(), "x-name").unwrap().to_owned()
}

/// The sorted first bytes that 40 connections receive after sending `first`. A closed one gives `-`.
async fn greetings(node: &TestNode, port: u16, first: &[u8]) -> String {
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        let mut stream = TcpStream::connect(node.address(port)).await.unwrap();
        let _ = stream.write_all(first).await;
        seen.insert(timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().map_or('-', char::from));
    }
    String::from_iter(seen)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_split_moves_all_routes_and_rules_on_three_nodes() {
    let (site, dir) = (Site::new().await, tempfile::tempdir().unwrap());
    let config = |host| {
        let tcp = format!("  - {{ name: tcp, listen: '{host}:8002', upstream: shop }}\n");
        site.expand(&shop("$a", "$b", "")) + &web(host, "") + &tcp
    };
    let nodes = TestNode::start_group(3, dir.path(), config).await;
    wait_for_convergence(&nodes).await;
    let mut kept_alive = TcpStream::connect(nodes[2].address(8001)).await.unwrap();
    assert_eq!(request_on(&mut kept_alive).await, "a");
    for (command, name) in [("split shop blue=0 green=100", "b"), ("split shop --reset", "a")] {
        expect_output(&nodes[0], command, "upstream:shop").await;
        assert_eq!(request_on(&mut kept_alive).await, name);
        for node in &nodes {
            for path in ["/", "/x", "/x/1", "/y"] {
                assert_eq!(responder(node, 1, path, &[]).await, name, "{path}");
            }
            let mut tcp = TcpStream::connect(node.address(8002)).await.unwrap();
            assert_eq!(request_on(&mut tcp).await, name);
            let status: Status = node.get_json("/api/v1/status").await;
            assert_eq!(status.overlay.len(), usize::from(name == "b"));
        }
    }
    expect_output(&nodes[1], "split shop blue=1 green=3", "is split").await;
    expect_output(&nodes[2], "split", "upstream:shop green 75.0% 3 0").await;
    expect_output(&nodes[2], "split web/x 0 1", "run `tidegate split shop`").await;
    expect_output(&nodes[2], &format!("explain tcp://{}:8002", nodes[2].host), "upstream:green")
        .await;
    expect_output(&nodes[2], "backend add 127.0.0.1:1 --rule tcp", "has several groups").await;
    let line = r#"tidegate_upstream_group_weight{upstream="shop",group="green"} 3"#;
    assert!(nodes[2].metrics().await.contains(line));
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_rules_and_tls_routes_fail_over_only_to_groups_with_a_weight() {
    let (blue, green) = (Backend::greeting("b").await, Backend::greeting("g").await);
    let host = unique_host();
    let config = |blue: &str| {
        shop(blue, green.address, "health_check: { type: none }, connect_retry_for: 0s")
            + &format!(
                "rules:
  - {{ name: tcp, listen: '{host}:8001', upstream: shop }}
  - {{ name: sni, listen: '{host}:8002',
      tls: {{ mode: passthrough, routes: [{{ server_name: shop.test, upstream: shop }}] }}, backends: ['127.0.0.1:1'] }}"
            )
    };
    let client = Arc::new(TestCa::new().client_config(rustls::DEFAULT_VERSIONS, None));
    let mut client =
        rustls::ClientConnection::new(client, "shop.test".try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();

    let node = TestNode::start(host, &config(&blue.address.to_string())).await;
    let expect = async |names: &str| {
        assert_eq!(greetings(&node, 8001, b"").await, names);
        assert_eq!(greetings(&node, 8002, &hello).await, names);
    };
    expect("b").await;
    expect_output(&node, "split shop 1 1", "is split").await;
    expect("bg").await;
    assert_eq!(node.reload(&config(&closed_address().to_string())).await, ReloadOutcome::Applied);
    expect("g").await;
    expect_output(&node, "split shop --reset --force", "configured weights").await;
    expect("-").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_flow_leaves_a_group_without_weight() {
    let mut addresses = Vec::new();
    for name in [b"b", b"g"] {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        addresses.push(socket.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((_, from)) = socket.recv_from(&mut [0; 8]).await {
                socket.send_to(name, from).await.unwrap();
            }
        });
    }
    let host = unique_host();
    let rule = format!("rules: [{{ listen: '{host}:8001', protocol: udp, upstream: shop }}]");
    let node = TestNode::start(host, &(shop(addresses[0], addresses[1], "") + &rule)).await;
    let exchange = async |client: &UdpSocket| {
        client.send_to(b"?", node.address(8001)).await.unwrap();
        let mut name = [0];
        timeout(TEST_TIMEOUT, client.recv(&mut name)).await.unwrap().unwrap();
        char::from(name[0])
    };
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    assert_eq!(exchange(&client).await, 'b');
    expect_output(&node, "split shop 0 1", "is split").await;
    assert_eq!(exchange(&client).await, 'g');
    expect_output(&node, "split shop 1 1", "is split").await;
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        assert_eq!(exchange(&client).await, 'g');
        seen.insert(exchange(&UdpSocket::bind("127.0.0.1:0").await.unwrap()).await);
    }
    assert_eq!(String::from_iter(seen), "bg");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_cookie_keeps_a_client_in_its_group_on_all_routes() {
    let (site, host) = (Site::new().await, unique_host());
    let config = site.expand(&shop("$a", "$b", "")) + &web(host, "sticky: cookie,");
    let node = TestNode::start(host, &config).await;
    let visit = async |path: &str, cookie: &str| {
        let response =
            send(&node, 1, &format!("GET {path}"), &[&format!("Cookie: {cookie}")]).await;
        let set = header(&response, "set-cookie").and_then(|value| value.split(';').next());
        (header(&response, "x-name").unwrap().to_owned(), set.map(str::to_owned))
    };
    let blue = visit("/x", "a=b").await.1.unwrap();
    expect_output(&node, "split shop 1 65535", "is split").await;
    for path in ["/", "/x", "/y"] {
        assert_eq!(visit(path, &blue).await, ("a".to_owned(), None), "{path}");
    }
    expect_output(&node, "split shop 0 1", "is split").await;
    let (name, green) = visit("/y", &blue).await;
    assert_eq!(name, "b");
    expect_output(&node, "split shop 65535 1", "is split").await;
    for path in ["/", "/x", "/y"] {
        assert_eq!(visit(path, green.as_ref().unwrap()).await, ("b".to_owned(), None), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_serves_only_the_current_deployment() {
    let (version, dir) = (Arc::new(AtomicUsize::new(1)), tempfile::tempdir().unwrap());
    let versioned = |name: &'static str| {
        let version = Arc::clone(&version);
        http_backend(move |_| {
            let headers = "Cache-Control: max-age=600\r\nContent-Length: 0";
            format!(
                "HTTP/1.1 200 OK\r\nX-Name: {name}{}\r\n{headers}\r\n\r\n",
                version.load(SeqCst)
            )
        })
    };
    let (blue, green) = (versioned("blue").await, versioned("green").await);
    let (keys, hosts) = (dir.path().join("keys"), [(); 3].map(|()| unique_host()));
    tidegate_cli::setup::keys::generate(&keys).unwrap();
    let config = |host: Ipv4Addr| {
        shop(blue.address, green.address, "")
            + &web(host, "cache: true,")
            + &format!(
                "cluster: {{ node_name: '{host}', bind_addr: '{host}:9090', cache_addr: '{host}:0', \
                 peers: ['{}:9090'], keys_file: {keys:?} }}",
                hosts[0]
            )
    };
    let mut nodes = Vec::new();
    for host in hosts {
        nodes.push(TestNode::start(host, &config(host)).await);
    }
    wait_for_convergence(&nodes).await;
    let expect = async |nodes: &[TestNode], name: &str| {
        for node in nodes {
            for path in ["/", "/x", "/y"] {
                assert_eq!(responder(node, 1, path, &[]).await, name, "{path}");
            }
        }
    };
    expect(&nodes, "blue1").await;
    version.store(2, SeqCst);
    expect(&nodes, "blue1").await;
    expect_output(&nodes[0], "split shop 0 100", "is split").await;
    expect(&nodes, "green2").await;
    version.store(3, SeqCst);
    expect_output(&nodes[1], "split shop 100 0", "configured weights").await;
    expect(&nodes, "blue3").await;

    // Weights in the configuration have the same effect.
    let node = nodes.remove(0);
    let alone = config(node.host).replace("cache: true", "cache: { scope: node }");
    let swapped = alone.replace("weight: 0", "weight: 1").replace("weight: 100", "weight: 0");
    for (number, edited, name) in
        [(4, &swapped, "green4"), (5, &alone, "blue5"), (6, &swapped, "green6")]
    {
        version.store(number, SeqCst);
        assert_eq!(node.reload(edited).await, ReloadOutcome::Applied);
        expect(std::slice::from_ref(&node), name).await;
    }
    expect_output(&node, "split shop 1 1", "the cache mixes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_group_is_a_problem_only_while_it_has_a_weight() {
    let (site, dir, stopped) = (Site::new().await, tempfile::tempdir().unwrap(), closed_address());
    let config = |host| {
        let tcp = format!("  - {{ name: tcp, listen: '{host}:8002', upstream: shop }}\n");
        site.expand(&shop(stopped, "$b", "")) + &web(host, "") + &tcp
    };
    let nodes = TestNode::start_group(3, dir.path(), config).await;
    wait_for_convergence(&nodes).await;
    let wait_for_problem = async |is_expected: bool| {
        wait_until(&format!("a problem is listed: {is_expected}"), async || {
            let overview: Overview = nodes[1].get_json("/api/v1/overview").await;
            let mut problems = overview.verdict.problems.iter();
            problems.any(|problem| problem.text.contains(&stopped.to_string())) == is_expected
        })
        .await;
    };
    wait_for_problem(true).await;
    expect_output(&nodes[0], "split shop 0 1", "is split").await;
    wait_for_problem(false).await;
    expect_backends(&nodes[1], "x", "b").await;
    let status: Status = nodes[1].get_json("/api/v1/status").await;
    assert!(status.ready && status.unserved.is_empty(), "{status:?}");
    assert_eq!(nodes[1].get_json::<Backends>("/api/v1/backends").await.down_summary(), None);
    assert!(nodes[1].metrics().await.contains(r#"tidegate_group_idle{rule="upstream:blue"} 1"#));
    let overview: Overview = nodes[1].get_json("/api/v1/overview").await;
    let groups = overview.upstreams[0].groups.iter();
    let groups =
        Vec::from_iter(groups.map(|group| (&*group.upstream, group.share, group.backends_up)));
    assert_eq!(groups, [("blue", 0.0, 0), ("green", 1.0, 1)]);
}
