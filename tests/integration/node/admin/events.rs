//! Any node serves the events of the whole cluster and the views of all nodes.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use tidegate_admin::api_types::{Backends, Event, Events, NodeResponses, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::backends::backend_down::health_endpoint;
use crate::node::cluster::start_cluster;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// A client that follows the event log and can switch between nodes.
#[derive(Default)]
struct EventFollower {
    cursor: String,
    /// The events received so far, as (kind, subject, observers).
    events: Vec<(String, String, Vec<String>)>,
}

impl EventFollower {
    /// Reads until an event of `kind` for `subject` arrives. Returns the nodes that observed it.
    async fn wait_for_event(&mut self, node: &TestNode, kind: &str, subject: &str) -> Vec<String> {
        let poll = async {
            loop {
                if let Some(index) =
                    self.events.iter().position(|event| (&*event.0, &*event.1) == (kind, subject))
                {
                    return self.events[index].2.clone();
                }
                let path = format!("/api/v1/events?after={}&wait=1s", self.cursor);
                let page: Events = node.get_json(&path).await;
                let times: Vec<&String> = page.events.iter().map(|event| &event.time).collect();
                assert!(times.is_sorted(), "{times:?}");
                self.cursor = page.next;
                let events = page.events.into_iter();
                self.events.extend(events.map(|event| (event.kind, event.subject, event.seen_by)));
            }
        };
        timeout(TEST_TIMEOUT, poll)
            .await
            .unwrap_or_else(|_| panic!("no such event: {kind} {subject}"))
    }

    fn count(&self, kind: &str, subject: &str) -> usize {
        self.events.iter().filter(|event| (&*event.0, &*event.1) == (kind, subject)).count()
    }
}

/// Sends a POST request to the admin API of `node`, and asserts that the response is a 200.
async fn post(node: &TestNode, path: &str, body: &str) {
    let mut admin = TcpStream::connect(node.address(9900)).await.unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{}Content-Length: {}\r\n\r\n",
        node.authorization().await,
        body.len()
    );
    admin.write_all((head + body).as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, admin.read_to_string(&mut response)).await.unwrap().unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_events_are_reported_once_on_any_node() {
    let healthy = Arc::new(AtomicBool::new(true));
    let backend = health_endpoint(&healthy).await;
    let address = backend.address;
    let check = "health_check: { type: http, interval: 100ms, timeout: 5s, rise: 1, fall: 1 }";
    let mut nodes = start_cluster(3, &format!("backends: [\"{address}\"], {check}")).await;
    let mut follower = EventFollower::default();
    follower.wait_for_event(&nodes[0], "node_started", "n3").await;

    // A ban applies on all nodes but is a single event. Issue it on one node and read it on
    // another.
    post(&nodes[1], "/api/v1/bans", r#"{"client": "203.0.113.7", "for": "10m"}"#).await;
    assert_eq!(follower.wait_for_event(&nodes[0], "client_banned", "203.0.113.7").await, ["n2"]);
    post(&nodes[0], "/api/v1/bans/lift", r#"{"client": "203.0.113.7"}"#).await;
    follower.wait_for_event(&nodes[2], "client_unbanned", "203.0.113.7").await;

    // A change that every node detects independently is also a single event, if the cause is the
    // same. Closing the listener would reset a check in flight, and refuse the other checks.
    healthy.store(false, Relaxed);
    let subject = format!("web/{address}");
    assert!(!follower.wait_for_event(&nodes[2], "backend_down", &subject).await.is_empty());

    // A node shuts down gracefully, and the follower continues on another node.
    let last = nodes.pop().unwrap();
    last.node.drain().await;
    drop(last);
    follower.wait_for_event(&nodes[0], "node_stopping", "n3").await;
    follower.wait_for_event(&nodes[0], "node_left", "n3").await;

    let outcome = nodes[1].reload("rules: no").await;
    assert_eq!(outcome, tidegate_node::ReloadOutcome::Rejected);
    assert_eq!(follower.wait_for_event(&nodes[0], "config_refused", "n2").await, ["n2"]);
    for (kind, subject) in [
        ("client_banned", "203.0.113.7"),
        ("client_unbanned", "203.0.113.7"),
        ("backend_down", &*subject),
        ("node_stopping", "n3"),
        ("node_left", "n3"),
    ] {
        assert_eq!(follower.count(kind, subject), 1, "{kind}: {:?}", follower.events);
    }

    // A later query returns the same events, filtered by kind.
    let all: Events = nodes[1].get_json("/api/v1/events?kind=client_banned,node_left").await;
    let kinds: Vec<&str> = all.events.iter().map(|event| &*event.kind).collect();
    assert_eq!(kinds, ["client_banned", "node_left"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_receives_node_stopping_event() {
    let host = unique_host();
    // The result must not depend on whether the request or the shutdown comes first.
    let text = web_rule(host, "backends: [\"127.0.0.1:1\"]") + "drain_delay: 1s\n";
    let node = TestNode::start(host, &text).await;
    let mut follower = EventFollower::default();
    follower.wait_for_event(&node, "node_started", "local").await;
    let path = format!("/api/v1/events?after={}&wait=20s", follower.cursor);
    let (last, _) = tokio::join!(node.get_json::<Events>(&path), node.node.drain());
    let kinds: Vec<&str> = last.events.iter().map(|event| &*event.kind).collect();
    assert_eq!(kinds, ["node_stopping"]);
}

/// Reloading the same invalid or valid file again adds no event, but a different error does.
#[tokio::test(flavor = "multi_thread")]
async fn config_rejection_and_recovery_are_each_reported_once() {
    let host = unique_host();
    let text = web_rule(host, "backends: [\"127.0.0.1:1\"]");
    let node = TestNode::start(host, &text).await;
    for file in ["rules: no", "rules: no", &text, &text, "rules: no", "rules: none", &text] {
        node.reload(file).await;
    }
    let mut follower = EventFollower::default();
    follower.wait_for_event(&node, "config_reloaded", "local").await;
    let config_events =
        follower.events.iter().map(|event| &*event.0).filter(|kind| kind.starts_with("config"));
    let expected = [
        "config_refused",
        "config_reloaded",
        "config_refused",
        "config_refused",
        "config_reloaded",
    ];
    assert_eq!(config_events.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_events_as_they_occur() {
    let backend = Backend::echo().await;
    let nodes = start_cluster(2, &format!("backends: [\"{}\"]", backend.address)).await;
    let mut stream = TcpStream::connect(nodes[0].address(9900)).await.unwrap();
    let request =
        "GET /api/v1/events/stream?kind=client_banned HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    let mut read_until = async |expected: &str| {
        let reading = async {
            while !text.contains(expected) {
                let mut bytes = [0; 4096];
                let length = stream.read(&mut bytes).await.unwrap();
                assert!(length > 0, "it ended: {text}");
                text += std::str::from_utf8(&bytes[..length]).unwrap();
            }
        };
        timeout(TEST_TIMEOUT, reading).await.unwrap_or_else(|_| panic!("never sent: {expected}"));
    };
    read_until("id: ").await;
    post(&nodes[1], "/api/v1/bans", r#"{"client": "203.0.113.7"}"#).await;
    read_until("data: {").await;
    read_until("client_banned").await;
    assert!(text.contains("text/event-stream"));
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_serves_views_of_all_nodes() {
    let backend = Backend::echo().await;
    let mut nodes = start_cluster(3, &format!("backends: [\"{}\"]", backend.address)).await;
    let all: NodeResponses<Status> = nodes[1].get_json("/api/v1/status?nodes=all").await;
    let names: Vec<(&str, &str)> =
        all.nodes.iter().map(|entry| (&*entry.node, &*entry.answer.node)).collect();
    assert_eq!(names, [("n2", "n2"), ("n1", "n1"), ("n3", "n3")]);
    assert!(all.missing.is_empty(), "{:?}", all.missing);
    let all: NodeResponses<Backends> = nodes[0].get_json("/api/v1/backends?nodes=all").await;
    assert!(all.nodes.len() == 3 && all.nodes.iter().all(|entry| entry.answer.backends.len() == 1));

    // A crashed node is reported as missing until the other nodes declare it failed.
    drop(nodes.pop());
    let all: NodeResponses<Status> = nodes[0].get_json("/api/v1/status?nodes=all").await;
    let missing: Vec<&str> = all.missing.iter().map(|entry| &*entry.node).collect();
    assert!(all.nodes.len() == 2 && (missing == ["n3"] || missing.is_empty()), "{missing:?}");
    wait_until("it is known to have failed", || async {
        let all: NodeResponses<Status> = nodes[0].get_json("/api/v1/status?nodes=all").await;
        all.missing.is_empty()
    })
    .await;
    let seen_by = EventFollower::default().wait_for_event(&nodes[1], "node_failed", "n3").await;
    assert!(!seen_by.contains(&"n3".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_expiring_certificate_at_startup_and_reload() {
    let (dir, host) = (tempfile::tempdir().unwrap(), crate::node::world::unique_host());
    let rule = |name: &str, port: u16, [age_days, days_left]: [u32; 2]| {
        let dir = dir.path().join(name);
        let (day, now) = (Duration::from_secs(86_400), SystemTime::now());
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_before = (now - age_days * day).into();
        params.not_after = (now + days_left * day).into();
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("server.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(dir.join("server.key"), key.serialize_pem()).unwrap();
        let dir = dir.display();
        let tls = format!("tls: {{ cert: {dir}/server.crt, key: {dir}/server.key }}");
        format!(
            "  - {{ name: {name}, listen: \"{host}:{port}\", {tls}, backends: [\"{host}:1\"] }}\n"
        )
    };
    let subject =
        |name: &str| format!("the certificate {}/{name}/server.crt", dir.path().display());

    let rules =
        format!("rules:\n{}{}", rule("short-lived", 8001, [1, 5]), rule("ending", 8002, [85, 5]));
    let node = TestNode::start(host, &rules).await;
    let mut follower = EventFollower::default();
    follower.wait_for_event(&node, "certificate_expiring", &subject("ending")).await;

    let extended_rules = rules + &rule("added", 8003, [85, 5]);
    assert_eq!(node.reload(&extended_rules).await, tidegate_node::ReloadOutcome::Applied);
    follower.wait_for_event(&node, "certificate_expiring", &subject("added")).await;

    let all: Events = node.get_json("/api/v1/events?kind=certificate_expiring").await;
    for Event { subject: event_subject, text, .. } in &all.events {
        assert_ne!(*event_subject, subject("short-lived"));
        assert!(text.starts_with(&format!("{event_subject} expires on ")), "{text}");
        assert!(text.ends_with(", in 4 days"), "just under five days: {text}");
    }
}
