//! Commands check the backends that gain traffic, and `tidegate split --wait` is a whole deployment.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::splits::responder;
use super::wait_for_convergence;
use crate::node::http::raw_http::{header, http_backend};
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Periodic checks never change a verdict during a test.
const CHECK: &str =
    "health_check: { type: http, path: /healthz, interval: 1m, timeout: 5s, rise: 100, fall: 100 }";
/// The route `shop` shares the groups of the upstream `shop`.
const SHOP: &str = "{ name: shop, upstream: shop }";

/// A backend that sends its name, and never responds to `/hang`.
struct App {
    backend: Backend,
    is_healthy: Arc<AtomicBool>,
    /// The requests other than health checks.
    requests: Arc<AtomicUsize>,
}

impl App {
    async fn start(name: &'static str, is_healthy: bool) -> App {
        let (is_healthy, requests) = (Arc::new(AtomicBool::new(is_healthy)), Arc::default());
        let (health, count) = (Arc::clone(&is_healthy), Arc::<AtomicUsize>::clone(&requests));
        let backend = http_backend(move |head| {
            let path = head.split(' ').nth(1).unwrap();
            count.fetch_add(usize::from(path != "/healthz"), SeqCst);
            let status = if health.load(SeqCst) { 200 } else { 503 };
            match path {
                "/hang" => String::new(),
                _ => format!("HTTP/1.1 {status} X\r\nX-Name: {name}\r\nContent-Length: 0\r\n\r\n"),
            }
        });
        App { backend: backend.await, is_healthy, requests }
    }

    fn set_healthy(&self, is_healthy: bool) {
        self.is_healthy.store(is_healthy, SeqCst);
    }
}

/// Starts `size` nodes with these `routes`. The upstream `shop` sends all traffic to `blue`.
async fn start(size: usize, blue: &[&App], green: &[&App], routes: &str) -> Vec<TestNode> {
    let [blue, green] = [blue, green]
        .map(|apps| Vec::from_iter(apps.iter().map(|app| app.backend.address.to_string())));
    let (hosts, mut nodes) = (Vec::from_iter((0..size).map(|_| unique_host())), Vec::new());
    for (number, host) in (1..).zip(&hosts) {
        let config = format!(
            "upstreams:
  - {{ name: blue, backends: {blue:?}, {CHECK} }}
  - {{ name: green, backends: {green:?}, {CHECK} }}
  - {{ name: shop, groups: [{{ upstream: blue, weight: 1 }}, {{ upstream: green, weight: 0 }}] }}
rules: [{{ name: site, listen: '{host}:8001', protocol: http, routes: [{routes}] }}]
cluster: {{ node_name: n{number}, bind_addr: '{host}:9090', peers: ['{}:9090'] }}
",
            hosts[0]
        );
        nodes.push(TestNode::start(*host, &config).await);
    }
    wait_for_convergence(&nodes).await;
    nodes
}

/// Starts `tidegate` against `node`. The result is its exit status and its output.
fn spawn(node: &TestNode, args: &str) -> tokio::task::JoinHandle<(i32, String)> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.args(args.split(' ')).args(["--admin", &node.address(9900).to_string()]);
    tokio::task::spawn_blocking(move || {
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    })
}

async fn expect(node: &TestNode, args: &str, expected_status: i32, expected: &str) {
    let (status, text) = spawn(node, args).await.unwrap();
    assert!(status == expected_status && text.contains(expected), "{args}: {status}: {text}");
}

async fn expect_responder(nodes: &[TestNode], name: &str) {
    for node in nodes {
        for _ in 0..4 {
            assert_eq!(responder(node, 1, "/", &[]).await, name, "{}", node.host);
        }
    }
}

async fn read_until_closed(mut client: TcpStream) -> String {
    let mut response = String::new();
    let _ = timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn split_and_reset_reject_a_group_that_has_just_failed() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let nodes = start(2, &[&blue], &[&green], SHOP).await;
    green.set_healthy(false);
    let failure = "n1 (also n2) has no available backend in group green (backend";
    expect(&nodes[0], "split shop blue=0 green=1", 1, failure).await;
    // The share of a group that is marked down goes to the others.
    expect(&nodes[0], "split shop blue=1 green=1", 0, "no backend is available in group").await;
    expect_responder(&nodes, "blue").await;
    assert_eq!(green.requests.load(SeqCst), 0);

    green.set_healthy(true);
    expect(&nodes[0], "split shop blue=0 green=1", 0, "is split").await;
    blue.set_healthy(false);
    expect(&nodes[0], "split shop --reset", 1, "in group blue").await;
    expect_responder(&nodes, "green").await;
    expect(&nodes[0], "split shop --reset --force", 0, "uses its configured weights").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_rejects_a_larger_share_for_a_failed_canary_that_is_still_marked_up() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let nodes = start(1, &[&blue], &[&green], SHOP).await;
    expect(&nodes[0], "split shop blue=9 green=1", 0, "is split").await;
    green.set_healthy(false);
    expect(&nodes[0], "split shop blue=1 green=1", 1, "in group green").await;
    expect(&nodes[0], "split shop blue=99 green=1", 0, "is split").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failed_backend_or_an_outage_of_both_groups_blocks_nothing() {
    let blue = App::start("blue", true).await;
    let (green, broken) = (App::start("green", true).await, App::start("broken", true).await);
    let nodes = start(1, &[&blue], &[&green, &broken], SHOP).await;
    broken.set_healthy(false);
    expect(&nodes[0], "split shop blue=0 green=1 --wait", 0, "is split").await;
    expect_responder(&nodes, "green").await;
    assert_eq!(broken.requests.load(SeqCst), 0);

    [&blue, &green].iter().for_each(|app| app.set_healthy(false));
    expect(&nodes[0], "split shop --reset", 0, "no backend is available in group blue").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_moves_traffic_only_when_a_starting_group_is_usable_on_every_node() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", false).await);
    let nodes = start(3, &[&blue], &[&green], SHOP).await;
    for weights in ["blue=0 green=1", "blue=9 green=1"] {
        let args = format!("split shop {weights} --wait --timeout 1ms");
        expect(&nodes[0], &args, 1, "n3 has no available backend in group green").await;
    }
    expect_responder(&nodes, "blue").await;

    let command = spawn(&nodes[0], "split shop blue=0 green=1 --wait --timeout 30s");
    green.set_healthy(true);
    let (status, text) = command.await.unwrap();
    assert!(status == 0 && !text.contains("warning"), "{text}");
    expect_responder(&nodes, "green").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_covers_the_requests_of_peers_and_nodes_that_do_not_respond() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let mut nodes = start(3, &[&blue], &[&green], SHOP).await;
    let mut client = TcpStream::connect(nodes[1].address(8001)).await.unwrap();
    client.write_all(b"POST /hang HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    wait_until("the request is in flight", async || blue.requests.load(SeqCst) == 1).await;
    let split = "split shop blue=0 green=1";
    let busy = "n2 has 1 connection in group blue\nThe split was not undone";
    expect(&nodes[0], &format!("{split} --wait --timeout 1ms"), 1, busy).await;
    expect(&nodes[0], &format!("{split} --cut-after 10ms"), 0, "no group with weight 0 has").await;
    assert!(!read_until_closed(client).await.contains(" 200 "));

    drop(nodes.pop());
    expect(&nodes[0], "split shop --reset --wait --timeout 1ms", 1, "\n  n3 ").await;
    expect_responder(&nodes, "green").await;
    expect(&nodes[0], &format!("{split} --wait --force --timeout 1ms"), 1, "\n  n3 ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_that_was_routed_before_the_split_does_not_reach_the_old_group() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let route = "{ name: shop, upstream: shop, http: { request_buffer: 1MiB } }";
    let nodes = start(1, &[&blue], &[&green], route).await;
    let mut client = TcpStream::connect(nodes[0].address(8001)).await.unwrap();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 1\r\n";
    client.write_all(format!("{head}Expect: 100-continue\r\n\r\n").as_bytes()).await.unwrap();
    // The interim response shows that the request has a route.
    timeout(TEST_TIMEOUT, client.read(&mut [0; 100])).await.unwrap().unwrap();
    expect(&nodes[0], "split shop blue=0 green=1 --wait", 0, "is split").await;
    client.write_all(b"x").await.unwrap();
    assert_eq!(header(&read_until_closed(client).await, "x-name"), Some("green"));
    assert_eq!(blue.requests.load(SeqCst), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_accepts_a_group_that_another_route_uses_and_never_cuts_it() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let routes = format!("{{ name: old, match: {{ path: /old }}, upstream: blue }}, {SHOP}");
    let nodes = start(1, &[&blue], &[&green], &routes).await;
    let split = "split shop blue=0 green=1";
    expect(&nodes[0], &format!("{split} --wait"), 0, "because site/old uses it too").await;
    expect_responder(&nodes, "green").await;
    expect(&nodes[0], "split shop --reset --wait", 0, "uses its configured weights").await;

    let mut client = TcpStream::connect(nodes[0].address(8001)).await.unwrap();
    client.write_all(b"POST /hang HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    wait_until("the request is in flight", async || blue.requests.load(SeqCst) == 1).await;
    // The repeated command still waits for the old group.
    let cut = format!("{split} --cut-after 1ms --timeout 1ms");
    for _ in 0..2 {
        expect(&nodes[0], &cut, 1, "n1 has 1 connection in group blue").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the failure detector"]
async fn allow_missing_deploys_without_a_failed_node_but_needs_a_majority() {
    let (blue, green) = (App::start("blue", true).await, App::start("green", true).await);
    let mut nodes = start(3, &[&blue], &[&green], SHOP).await;
    drop(nodes.pop());
    let split = "split shop blue=0 green=1 --wait";
    expect(&nodes[0], &format!("{split} --timeout 1ms"), 1, "`--allow-missing`").await;
    let allowed = format!("{split} --allow-missing --timeout 1m");
    expect(&nodes[0], &allowed, 0, "every reachable node uses").await;
    expect_responder(&nodes, "green").await;

    drop(nodes.pop());
    let reset = "split shop --reset --wait --allow-missing --timeout 15s";
    expect(&nodes[0], reset, 1, "Nothing was changed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_working_backend_stays_if_the_other_has_just_failed() {
    let (a, b) = (App::start("a", true).await, App::start("b", true).await);
    let nodes = start(1, &[&a, &b], &[&App::start("green", true).await], SHOP).await;
    b.set_healthy(false);
    let address = a.backend.address;
    for command in [
        format!("drain {address}"),
        format!("backend remove {address}"),
        format!("backend weight {address} 0"),
    ] {
        expect(&nodes[0], &command, 1, "is the last available backend").await;
    }
    b.set_healthy(true);
    expect(&nodes[0], &format!("drain {address}"), 0, "is drained").await;
}
