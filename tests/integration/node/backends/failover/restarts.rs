//! Backends that refuse connections.

use super::*;

const PROTOCOLS: [&str; 2] = ["protocol: http", "protocol: tcp"];

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_fails_no_request() {
    for keys in ["protocol: http", "protocol: tcp", "protocol: http, circuit_breaker: {}"] {
        let (mut first, mut second) = (App::running().await, App::running().await);
        let keys = format!("{keys}, {NO_FURTHER_CHECKS}, connect_retry_for: 0");
        let node = start_node(&[&first, &second], &keys).await;
        first.stop().await;
        for _ in 0..12 {
            assert_eq!(get(&node).await, 200, "{keys}");
        }
        assert_eq!(backend_of(&node, &first).await.state, "ejected", "{keys}");
        first.start().await;
        second.stop().await;
        for _ in 0..12 {
            assert_eq!(get(&node).await, 200, "{keys}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_refusal_ejects_a_backend_unless_failures_is_set() {
    for (keys, refusals) in [("", 1), ("outlier: { failures: 5 }", 5)] {
        let (dead, live) = (App::stopped(), App::running().await);
        let keys = format!("protocol: http, health_check: {{ type: none }}, {keys}");
        let node = start_node(&[&dead, &live], &keys).await;
        wait_until("the backend is ejected", || async {
            assert_eq!(get(&node).await, 200);
            backend_of(&node, &dead).await.state == "ejected"
        })
        .await;
        assert_eq!(backend_of(&node, &dead).await.connect_failures, refusals, "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_use_up_attempts_only_if_connect_attempts_is_set() {
    let (dead, backup) = ([(); 4].map(|()| App::stopped()), App::running().await);
    let primaries = dead.each_ref().map(|app| format!("'{}'", app.address)).join(", ");
    for (keys, expected) in [("", 200), ("connect_attempts: 3", 502)] {
        let keys = format!(
            "protocol: http, health_check: {{ type: none }}, \
             backends: [{primaries}, {{ address: '{}', backup: true }}], {keys}",
            backup.address
        );
        let host = unique_host();
        assert_eq!(get(&TestNode::start(host, &web_rule(host, &keys)).await).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_waits_for_the_only_backend_and_is_sent_once() {
    for protocol in PROTOCOLS {
        let mut app = App::running().await;
        let node = start_node(&[&app], &format!("{protocol}, connect_retry_for: 1m")).await;
        app.stop().await;
        let restart = async {
            wait_for_rounds(&node, &app).await;
            app.start().await;
        };
        let (response, ()) =
            tokio::join!(send(&node, 1, "POST /", &["Content-Length: 0"]), restart);
        assert_eq!((status(&response), app.page_count()), (200, 1), "{protocol}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_ends_with_connect_retry_for_or_the_request_timeout() {
    for (keys, waits) in [
        ("connect_retry_for: 0", false),
        ("connect_retry_for: 500ms", true),
        ("connect_retry_for: 1h, http: { request_timeout: 500ms }", true),
    ] {
        let app = App::stopped();
        let all_keys = format!("protocol: http, health_check: {{ type: none }}, {keys}");
        let node = start_node(&[&app], &all_keys).await;
        assert!([502, 504].contains(&get(&node).await), "{keys}");
        assert_eq!(backend_of(&node, &app).await.connect_failures > 1, waits, "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_request_follows_a_reload() {
    for protocol in PROTOCOLS {
        let (old, new, host) = (App::stopped(), App::running().await, unique_host());
        let keys = format!("{protocol}, connect_retry_for: 1m");
        let node = TestNode::start(host, &web_rule(host, &rule_keys(&[&old], &keys))).await;
        let reload = async {
            wait_for_rounds(&node, &old).await;
            node.reload(&web_rule(host, &rule_keys(&[&new], &keys))).await
        };
        assert_eq!(tokio::join!(get(&node), reload).0, 200, "{protocol}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_disconnects_stops_waiting() {
    for protocol in PROTOCOLS {
        let app = App::stopped();
        let node = start_node(&[&app], &format!("{protocol}, connect_retry_for: 1h")).await;
        let mut client = tokio::net::TcpStream::connect(node.address(8001)).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut client, b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            .await
            .unwrap();
        wait_for_rounds(&node, &app).await;
        client.set_zero_linger().unwrap();
        drop(client);
        wait_until("the client is gone", || async {
            let metrics = node.metrics().await;
            metrics.lines().any(|line| line.contains("client_gone") && line.ends_with(" 1"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_group_is_preferred_to_waiting() {
    let (dead, live, host) = (App::stopped(), App::running().await, unique_host());
    let keys = format!(
        "protocol: http, health_check: {{ type: none }}, connect_retry_for: 1h, \
         routes: [{{ groups: [{{ weight: 99, backends: ['{}'] }}, {{ weight: 1, backends: ['{}'] }}] }}]",
        dead.address, live.address
    );
    assert_eq!(get(&TestNode::start(host, &web_rule(host, &keys)).await).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_backend_returns_after_its_first_response() {
    for (node_count, protocol) in [(1, "tcp"), (1, "http"), (3, "http")] {
        let (mut app, other) = (App::running().await, App::running().await);
        let keys = format!("protocol: {protocol}, {NO_FURTHER_CHECKS}");
        let nodes = start_nodes(node_count, &rule_keys(&[&app, &other], &keys)).await;
        for node in &nodes {
            let reaches = async |app: &App, state: &str| {
                assert_eq!(get(node).await, 200);
                backend_of(node, app).await.state == state
            };
            app.stop().await;
            wait_until("the backend is ejected", || reaches(&app, "ejected")).await;
            app.start().await;
            let earlier = app.page_count();
            wait_until("the backend is back", || reaches(&app, "up")).await;
            assert!(app.page_count() > earlier, "{protocol}");
        }
    }
}
