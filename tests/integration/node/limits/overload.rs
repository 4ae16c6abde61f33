//! Shedding from a fair queue, abandoned requests, and `backend_connection_limit: auto`.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::node::cluster::start_cluster;
use crate::node::http::raw_http::header;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

const HTTP: &str = "protocol: http, health_check: { type: none }, outlier: { failures: 0 }";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
const FAIR_BY_TENANT: &str =
    "backend_queue: { timeout: 5m, order: fair }, fair_by: 'header:X-Tenant'";
const CLUSTERS: [(usize, &str); 2] = [(1, "node"), (3, "cluster")];

#[tokio::test(flavor = "multi_thread")]
async fn full_fair_queue_sheds_and_lists_the_greedy_client() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let queue = "backend_queue: { size: 1, timeout: 5m, order: fair }";
        let nodes =
            start_cluster(size, &format!("{keys}, {queue}, fair_by: 'header:X-Tenant'")).await;
        let _running = send(&nodes[0], "greedy").await;
        let mut running = accept(&backend, "greedy").await;
        let mut displaced = send(&nodes[0], "greedy").await;
        wait_for_queued(&nodes[0], 1).await;

        let _modest = send(&nodes[0], "modest").await;
        for client in [&mut displaced, &mut send(&nodes[0], "greedy").await] {
            let head = read_head(client).await;
            assert!(head.starts_with("http/1.1 503 ") && head.contains("retry-after: "), "{head}");
        }
        let shed: Value = nodes[0].get_json("/api/v1/limits/clients").await;
        assert_eq!(shed["clients"][0]["client"], "greedy", "{shed}");
        assert_eq!(shed["clients"][0]["counts"], "queued requests");
        running.write_all(OK).await.unwrap();
        accept(&backend, "modest").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shedding_is_reported_by_each_node_and_once_for_the_cluster() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let keys = format!("{keys}, backend_queue: {{ size: 1, timeout: 20ms }}");
        let nodes = start_cluster(size, &keys).await;
        let _running = (send(&nodes[0], "a").await, accept(&backend, "a").await);
        assert!(overloads(&nodes[0]).await.is_empty());
        // Each attempt sheds again, because the problem ends a few seconds after the last shed request.
        wait_until("the overload is reported", || async {
            for node in &nodes {
                assert!(exchange(node, false).await.starts_with("http/1.1 503 "));
                let [text] = &overloads(node).await[..] else { return false };
                assert!(
                    text.starts_with("Rule web is overloaded: the backend queue sheds"),
                    "{text}"
                );
            }
            let overview: Value = nodes[0].get_json("/api/v1/overview").await;
            overload_texts(&overview["verdict"]).len() == 1
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiters_are_served_after_reloads_change_the_order() {
    let (host, (backend, keys)) = (unique_host(), backend_with_one_slot("node").await);
    let config = |order: &str| {
        web_rule(
            host,
            &format!("{keys}, backend_queue: {{ size: 9, timeout: 5m, order: {order} }}"),
        )
    };
    let node = TestNode::start(host, &config("fifo")).await;
    let mut clients = vec![send(&node, "first").await];
    let mut running = accept(&backend, "first").await;
    for order in ["fair", "fifo"] {
        clients.push(send(&node, order).await);
        wait_for_queued(&node, 1).await;
        assert_eq!(node.reload(&config(order)).await, ReloadOutcome::Applied);
        running.write_all(OK).await.unwrap();
        running = accept(&backend, order).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_request_keeps_its_slot_until_the_backend_responds_or_closes() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let keys =
            format!("{keys}, backend_queue: {{ size: 9, timeout: 5m }}, hold_abandoned_for: 5m");
        let nodes = start_cluster(size, &keys).await;
        let mut client = send(&nodes[0], "a").await;
        for (index, responds) in [(1, true), (2, false)] {
            let mut abandoned = accept(&backend, "a").await;
            abandon(client, &mut abandoned).await;
            client = send(&nodes[index % size], "a").await;
            wait_for_queued(&nodes[index % size], 1).await;
            if responds {
                abandoned.write_all(OK).await.unwrap();
            } else {
                abandoned.shutdown().await.unwrap();
            }
            wait_for_queued(&nodes[index % size], 0).await;
        }
        accept(&backend, "a").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_backend_does_not_keep_the_slot_of_an_abandoned_request() {
    for hold in ["", ", hold_abandoned_for: 100ms"] {
        let (host, (backend, keys)) = (unique_host(), backend_with_one_slot("node").await);
        let keys = format!("{keys}, backend_queue: {{ size: 9, timeout: 5m }}{hold}");
        let node = TestNode::start(host, &web_rule(host, &keys)).await;
        let client = send(&node, "a").await;
        let mut abandoned = accept(&backend, "a").await;
        abandon(client, &mut abandoned).await;
        let _next = send(&node, "b").await;
        accept(&backend, "b").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fair_queue_keeps_the_arrival_order_while_it_loses_nothing() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let nodes = start_cluster(size, &format!("{keys}, {FAIR_BY_TENANT}")).await;
        let _running = send(&nodes[size - 1], "running").await;
        let mut running = accept(&backend, "running").await;
        let _old = send(&nodes[0], "old").await;
        wait_for_queued(&nodes[0], 1).await;
        // A long wait alone must not change the order.
        sleep(Duration::from_millis(1100)).await;
        let _new = send(&nodes[0], "new").await;
        wait_for_queued(&nodes[0], 2).await;
        running.write_all(OK).await.unwrap();
        accept(&backend, "old").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn parallel_request_keeps_its_turn_among_many_clients() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_slots(2, scope).await;
        let nodes = start_cluster(size, &format!("{keys}, {FAIR_BY_TENANT}")).await;
        let _first = (send(&nodes[0], "office").await, accept(&backend, "office").await);
        let mut clients = vec![send(&nodes[size - 1], "running").await];
        let mut running = accept(&backend, "running").await;
        let tenants = ["a", "b", "c", "d", "office", "e"];
        for (index, tenant) in tenants.into_iter().enumerate() {
            clients.push(send(&nodes[0], tenant).await);
            wait_for_queued(&nodes[0], index + 1).await;
        }
        for tenant in tenants {
            running.write_all(OK).await.unwrap();
            running = accept(&backend, tenant).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_counts_against_its_client_only_while_it_is_active() {
    const EVENTS: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n";
    let play = async |(size, scope): (usize, &str), is_active: bool| {
        let (backend, keys) = backend_with_slots(2, scope).await;
        let nodes = start_cluster(size, &format!("{keys}, {FAIR_BY_TENANT}")).await;
        let mut subscriber = send(&nodes[0], "member").await;
        let mut stream = accept(&backend, "member").await;
        stream.write_all(EVENTS).await.unwrap();
        read_head(&mut subscriber).await;
        let _running = send(&nodes[0], "running").await;
        let mut running = accept(&backend, "running").await;
        let _member = send(&nodes[0], "member").await;
        wait_for_queued(&nodes[0], 1).await;
        // The stream becomes idle.
        sleep(Duration::from_secs(1)).await;
        let _guest = send(&nodes[0], "guest").await;
        wait_for_queued(&nodes[0], 2).await;
        if is_active {
            // The second event arrives only after the node has completely processed the first.
            for _ in 0..2 {
                stream.write_all(b"data: !\n\n").await.unwrap();
                while subscriber.read_u8().await.unwrap() != b'!' {}
            }
        }
        running.write_all(OK).await.unwrap();
        accept(&backend, if is_active { "guest" } else { "member" }).await;
    };
    for cluster in CLUSTERS {
        tokio::join!(play(cluster, false), play(cluster, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backend_sees_no_disconnect_without_signal_abandoned() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let keys =
            format!("{keys}, {FAIR_BY_TENANT}, hold_abandoned_for: 5m, signal_abandoned: false");
        let nodes = start_cluster(size, &keys).await;
        let client = send(&nodes[0], "a").await;
        let mut abandoned = accept(&backend, "a").await;
        client.set_zero_linger().unwrap();
        drop(client);
        wait_until("the request has ended with 499", || async {
            nodes[0].metrics().await.contains("route=\"\",code=\"4xx\"} 1\n")
        })
        .await;
        let _next = send(&nodes[size - 1], "b").await;
        wait_for_queued(&nodes[size - 1], 1).await;
        assert_eq!(abandoned.try_read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        abandoned.write_all(OK).await.unwrap();
        accept(&backend, "b").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overflowing_sticky_request_keeps_its_cookie() {
    for (size, scope) in CLUSTERS {
        for queue in ["", ", backend_queue: { size: 9, timeout: 50ms }"] {
            let start_backend = || {
                Backend::start(|mut stream| async move {
                    let is_held = read_head(&mut stream).await.contains("x-tenant: held");
                    let endless: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
                    stream.write_all(if is_held { endless } else { OK }).await.unwrap();
                    let _ = stream.read_u8().await;
                })
            };
            let (first, second) = (start_backend().await, start_backend().await);
            let backends = format!("backends: ['{}', '{}']", first.address, second.address);
            let limit = format!("backend_connection_limit: {{ limit: 1, scope: {scope} }}");
            let keys = format!("{HTTP}, sticky: cookie, {backends}, {limit}{queue}");
            let nodes = start_cluster(size, &keys).await;
            let mut held = send(&nodes[0], "held").await;
            let head = read_exact_head(&mut held).await;
            let cookie = header(&head, "set-cookie").unwrap().split(';').next().unwrap();

            let mut client = send(&nodes[size - 1], &format!("a\r\nCookie: {cookie}")).await;
            let head = read_head(&mut client).await;
            assert!(head.starts_with("http/1.1 200 ") && !head.contains("set-cookie"), "{head}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shedding_only_low_priority_is_a_notice() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let queue = "backend_queue: { timeout: 250ms, order: fair }, queue_priority: low";
        let nodes = start_cluster(size, &format!("{keys}, {queue}")).await;
        let shedding = &nodes[size - 1];
        // A response that never ends keeps the only slot.
        let (mut client, mut running) = (send(shedding, "a").await, accept(&backend, "a").await);
        running.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nx").await.unwrap();
        read_head(&mut client).await;
        wait_until("the overview has the notice and the requests", || async {
            assert!(exchange(shedding, false).await.starts_with("http/1.1 503 "));
            assert!(overloads(shedding).await.is_empty());
            let overview: Value = nodes[0].get_json("/api/v1/overview").await;
            overview["rules"][0]["rate"].as_f64() > Some(0.0)
                && overview["verdict"]["text"]
                    .as_str()
                    .unwrap()
                    .ends_with("shedding low priority: web")
        })
        .await;
        assert!(shedding.metrics().await.contains("\ntidegate_low_priority_shed_total{"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shedding_low_priority_is_an_incident_if_no_backend_responds() {
    for (size, scope) in CLUSTERS {
        let (backend, keys) = backend_with_one_slot(scope).await;
        let queue = "backend_queue: { timeout: 500ms, order: fair }, queue_priority: low";
        let nodes = start_cluster(size, &format!("{keys}, {queue}")).await;
        let _running = (send(&nodes[0], "a").await, accept(&backend, "a").await);
        wait_until("the overload is reported", || async {
            assert!(exchange(&nodes[0], false).await.starts_with("http/1.1 503 "));
            !overloads(&nodes[0]).await.is_empty()
        })
        .await;
        assert!(!nodes[0].metrics().await.contains("\ntidegate_low_priority_shed_total{"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responding_group_does_not_hide_the_errors_of_a_silent_group() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let responding = Backend::start(|mut stream| async move {
        read_head(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let _ = stream.read_u8().await;
    })
    .await;
    let groups = [silent.local_addr().unwrap().to_string(), responding.address.to_string()]
        .map(|address| format!("{{ weight: 1, backends: ['{address}'] }}"))
        .join(", ");
    let keys = format!(
        "{HTTP}, backend_connection_limit: 1, backend_queue: {{ timeout: 20ms, order: fair }}, \
         routes: [{{ name: split, queue_priority: low, groups: [{groups}] }}]"
    );
    let nodes = start_cluster(1, &keys).await;
    // One request fills each group, and the other 38 are shed.
    let _clients = join_all((0..40).map(|_| send(&nodes[0], "a"))).await;
    let count = async |series: &str| -> u32 {
        let metrics = nodes[0].metrics().await;
        let value = metrics.lines().find_map(|line| line.strip_prefix(series));
        value.map_or(0, |value| value.trim().parse().unwrap())
    };
    let failed = r#"tidegate_requests_total{rule="web",route="split",code="5xx"}"#;
    let intended = r#"tidegate_low_priority_shed_total{rule="web",route="split"}"#;
    wait_until("both groups are full", || async { count(failed).await == 38 }).await;
    let before = count(intended).await;
    join_all((0..40).map(|_| exchange(&nodes[0], false))).await;
    wait_until("all requests are counted", || async { count(failed).await == 78 }).await;
    let added = count(intended).await - before;
    assert!((1..40).contains(&added), "{added} of 40 requests were shed as intended");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_long_waits_above_low_priority_are_reported_beside_the_notice() {
    let (backend, keys) = backend_with_one_slot("node").await;
    let host = unique_host();
    let config = |priority: &str| {
        let queue = "backend_queue: { size: 1, timeout: 5m, order: fair }";
        web_rule(host, &format!("{keys}, {queue}, queue_priority: {priority}"))
    };
    let node = TestNode::start(host, &config("low")).await;
    let (mut client, mut running) = (send(&node, "a").await, accept(&backend, "a").await);
    running.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nx").await.unwrap();
    read_head(&mut client).await;
    let reports = async |text: &str| {
        assert!(exchange(&node, false).await.starts_with("http/1.1 503 "));
        assert!(overloads(&node).await.is_empty());
        let overview: Value = node.get_json("/api/v1/overview").await;
        overview["rules"][0]["longest_wait_s"].as_f64() >= Some(1.0)
            && overview["verdict"]["text"].as_str().unwrap().contains(text)
    };
    let mut low = send(&node, "a").await;
    wait_for_queued(&node, 1).await;
    wait_until("the overview has only the notice", || reports("shedding low priority")).await;

    assert_eq!(node.reload(&config("normal")).await, ReloadOutcome::Applied);
    let _normal = send(&node, "a").await;
    assert!(read_head(&mut low).await.starts_with("http/1.1 503 "));
    assert_eq!(node.reload(&config("low")).await, ReloadOutcome::Applied);
    wait_until("the overview has the warning", || reports("is queuing clients")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "sends a surge for several seconds"]
async fn auto_moves_the_queue_from_the_backend_to_the_node() {
    assert_queue_moves_to_the_nodes(1, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "sends a surge for several seconds"]
async fn auto_moves_the_queue_from_the_backend_to_three_nodes() {
    assert_queue_moves_to_the_nodes(3, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "sends a surge for several seconds"]
async fn auto_moves_the_queue_of_requests_with_a_body() {
    assert_queue_moves_to_the_nodes(1, true).await;
}

/// The backend has two workers, and receives twice its capacity after a calm start.
async fn assert_queue_moves_to_the_nodes(size: usize, has_body: bool) {
    const WORK: Duration = Duration::from_millis(100);
    let workers = Arc::new(Semaphore::new(2));
    let backend = Backend::start(move |mut stream| {
        let workers = Arc::clone(&workers);
        async move {
            read_head(&mut stream).await;
            if has_body {
                stream.read_u8().await.unwrap();
            }
            let _worker = workers.acquire().await;
            sleep(WORK).await;
            let _ = stream.write_all(OK).await;
        }
    })
    .await;
    let keys = format!("{HTTP}, backends: ['{}'], backend_connection_limit: auto", backend.address);
    let nodes = start_cluster(size, &keys).await;
    for node in nodes.iter().cycle().take(18) {
        assert!(exchange(node, has_body).await.starts_with("http/1.1 200 "));
    }
    assert!(!has_limit(&nodes[0]).await);
    let surge = nodes.iter().cycle().zip(0..320).map(|(node, index)| async move {
        sleep(WORK / 4 * index).await;
        exchange(node, has_body).await
    });
    let heads = join_all(surge).await;
    let count = |start: &str| heads.iter().filter(|head| head.starts_with(start)).count();
    let (served, shed) = (count("http/1.1 200 "), count("http/1.1 503 "));
    assert!(served > 0 && shed > 0 && served + shed == heads.len(), "{served} and {shed}");
    assert!(join_all(nodes.iter().map(has_limit)).await.contains(&true));
    let problems = join_all(nodes.iter().map(overloads)).await.concat();
    assert!(problems.iter().any(|text| text.contains("limit is lowered")), "{problems:?}");
    for node in &nodes {
        wait_until("the overload has ended", || async { overloads(node).await.is_empty() }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_limits_a_backend_whose_clients_give_up() {
    const CLIENT_TIMEOUT: Duration = Duration::from_millis(600);
    for size in [1, 3] {
        let backend = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = backend.local_addr().unwrap();
        let keys = format!("{HTTP}, backends: ['{address}'], backend_connection_limit: auto");
        let nodes = start_cluster(size, &keys).await;
        let (mut clients, mut at_backend) = (Vec::new(), Vec::new());
        for node in nodes.iter().cycle().take(8 * size) {
            clients.push(send(node, "a").await);
            at_backend.push(accept(&backend, "a").await);
        }
        sleep(CLIENT_TIMEOUT).await;
        assert!(!has_limit(&nodes[0]).await);
        for (client, stream) in clients.into_iter().zip(&mut at_backend) {
            abandon(client, stream).await;
        }
        for node in &nodes {
            assert!(has_limit(node).await, "{size} nodes");
        }
    }
}

async fn backend_with_one_slot(scope: &str) -> (TcpListener, String) {
    backend_with_slots(1, scope).await
}

/// Returns the backend and the keys of its rule.
async fn backend_with_slots(slots: u32, scope: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let limit = format!("backend_connection_limit: {{ limit: {slots}, scope: {scope} }}");
    (listener, format!("{HTTP}, backends: ['{address}'], {limit}"))
}

async fn send(node: &TestNode, tenant: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.address(8001)).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nX-Tenant: {tenant}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Returns the head of the response. A body is sent separately from the headers.
async fn exchange(node: &TestNode, has_body: bool) -> String {
    if !has_body {
        return read_head(&mut send(node, "a").await).await;
    }
    let mut stream = TcpStream::connect(node.address(8001)).await.unwrap();
    stream.write_all(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n").await.unwrap();
    sleep(Duration::from_millis(20)).await;
    stream.write_all(b"x").await.unwrap();
    read_head(&mut stream).await
}

/// Receives the next request, which must come from `tenant`.
async fn accept(backend: &TcpListener, tenant: &str) -> TcpStream {
    let (mut stream, _) = timeout(TEST_TIMEOUT, backend.accept()).await.unwrap().unwrap();
    let head = read_head(&mut stream).await;
    assert!(head.contains(&format!("x-tenant: {tenant}\r")), "{head}");
    stream
}

/// Resets the client's connection, and waits until the backend sees a disconnect.
async fn abandon(client: TcpStream, at_backend: &mut TcpStream) {
    client.set_zero_linger().unwrap();
    drop(client);
    timeout(TEST_TIMEOUT, at_backend.read_u8()).await.unwrap().unwrap_err();
}

/// Returns the start line and the headers in lowercase.
async fn read_head(stream: &mut TcpStream) -> String {
    read_exact_head(stream).await.to_ascii_lowercase()
}

async fn read_exact_head(stream: &mut TcpStream) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let byte = timeout(TEST_TIMEOUT, stream.read_u8()).await.unwrap().unwrap();
        head.push(byte.into());
    }
    head
}

async fn has_limit(node: &TestNode) -> bool {
    node.metrics().await.contains("\ntidegate_backend_connection_limit{")
}

async fn overloads(node: &TestNode) -> Vec<String> {
    overload_texts(&node.get_json("/api/v1/status").await)
}

fn overload_texts(view: &Value) -> Vec<String> {
    let problems = view["problems"].as_array().into_iter().flatten();
    let texts = problems.filter_map(|problem| problem["text"].as_str());
    texts.filter(|text| text.contains("is overloaded")).map(str::to_owned).collect()
}

async fn wait_for_queued(node: &TestNode, count: usize) {
    let line = format!("\ntidegate_queued_connections{{rule=\"web\"}} {count}\n");
    wait_until(line.trim(), || async { node.metrics().await.contains(&line) }).await;
}
