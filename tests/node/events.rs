//! Any node serves the events of the whole cluster and the views of all nodes.

use tidegate::admin::api_types::{Backends, Event, Events, FromNodes, Status};
use tidegate::cli::certs::{self, CertsOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::cluster;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{World, host, until, web_rule};

/// A client that follows the event log and can switch between nodes.
#[derive(Default)]
struct Follower {
    next: String,
    told: Vec<(String, String, Vec<String>)>,
}

impl Follower {
    /// Reads until an event of `kind` for `subject` arrives. Returns the nodes that observed it.
    async fn hears(&mut self, node: &World, kind: &str, subject: &str) -> Vec<String> {
        let heard = async {
            loop {
                if let Some(at) =
                    self.told.iter().position(|of| (&*of.0, &*of.1) == (kind, subject))
                {
                    return self.told[at].2.clone();
                }
                let path = format!("/api/v1/events?after={}&wait=1s", self.next);
                let read: Events = node.view(&path).await;
                let times: Vec<&String> = read.events.iter().map(|event| &event.time).collect();
                assert!(times.is_sorted(), "{times:?}");
                self.next = read.next;
                let told = read.events.into_iter();
                self.told.extend(told.map(|event| (event.kind, event.subject, event.seen_by)));
            }
        };
        timeout(SOON, heard).await.unwrap_or_else(|_| panic!("never told: {kind} {subject}"))
    }

    fn count(&self, kind: &str, subject: &str) -> usize {
        self.told.iter().filter(|of| (&*of.0, &*of.1) == (kind, subject)).count()
    }
}

async fn post(node: &World, path: &str, body: &str) {
    let mut admin = TcpStream::connect(node.at(9900)).await.unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    admin.write_all((head + body).as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(SOON, admin.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_happens_in_a_cluster_is_told_once_at_whichever_node_it_is_read() {
    let backend = Backend::echo().await;
    let address = backend.address;
    let check = "health_check: { interval: 100ms, timeout: 100ms, rise: 1, fall: 1 }";
    let mut nodes = cluster(3, &format!("backends: [\"{address}\"], {check}")).await;
    let mut follower = Follower::default();
    follower.hears(&nodes[0], "node_started", "n3").await;

    // A ban applies on all nodes but is a single event. Issue it on one node and read it on
    // another.
    post(&nodes[1], "/api/v1/bans", r#"{"client": "203.0.113.7", "for": "10m"}"#).await;
    assert_eq!(follower.hears(&nodes[0], "client_banned", "203.0.113.7").await, ["n2"]);
    post(&nodes[0], "/api/v1/bans/lift", r#"{"client": "203.0.113.7"}"#).await;
    follower.hears(&nodes[2], "client_unbanned", "203.0.113.7").await;

    // A change that every node detects independently is also a single event.
    drop(backend);
    let subject = format!("web/{address}");
    assert!(!follower.hears(&nodes[2], "backend_down", &subject).await.is_empty());

    // A node shuts down gracefully, and the follower continues on another node.
    let last = nodes.pop().unwrap();
    last.node.drain().await;
    drop(last);
    follower.hears(&nodes[0], "node_stopping", "n3").await;
    follower.hears(&nodes[0], "node_left", "n3").await;

    let refused = nodes[1].reload("rules: no").await;
    assert_eq!(refused, tidegate::node::Reload::Refused);
    assert_eq!(follower.hears(&nodes[0], "config_refused", "n2").await, ["n2"]);
    for (kind, subject) in [
        ("client_banned", "203.0.113.7"),
        ("client_unbanned", "203.0.113.7"),
        ("backend_down", &*subject),
        ("node_stopping", "n3"),
        ("node_left", "n3"),
    ] {
        assert_eq!(follower.count(kind, subject), 1, "{kind}: {:?}", follower.told);
    }

    // A later query returns the same events, filtered by kind.
    let all: Events = nodes[1].view("/api/v1/events?kind=client_banned,node_left").await;
    let kinds: Vec<&str> = all.events.iter().map(|event| &*event.kind).collect();
    assert_eq!(kinds, ["client_banned", "node_left"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_follows_a_node_hears_from_it_that_it_ends() {
    let host = host();
    // The result must not depend on whether the request or the shutdown comes first.
    let text = web_rule(host, "backends: [\"127.0.0.1:1\"]") + "drain_delay: 1s\n";
    let node = World::start(host, &text).await;
    let mut follower = Follower::default();
    follower.hears(&node, "node_started", "local").await;
    let path = format!("/api/v1/events?after={}&wait=20s", follower.next);
    let (last, _) = tokio::join!(node.view::<Events>(&path), node.node.drain());
    let kinds: Vec<&str> = last.events.iter().map(|event| &*event.kind).collect();
    assert_eq!(kinds, ["node_stopping"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_configuration_is_told_once_and_so_is_that_it_is_mended() {
    let host = host();
    let text = web_rule(host, "backends: [\"127.0.0.1:1\"]");
    let node = World::start(host, &text).await;
    for file in ["rules: no", "rules: no", &text, &text, "rules: no", "rules: none", &text] {
        node.reload(file).await;
    }
    let mut follower = Follower::default();
    follower.hears(&node, "config_reloaded", "local").await;
    let told = follower.told.iter().map(|told| &*told.0).filter(|kind| kind.starts_with("config"));
    let wanted = [
        "config_refused",
        "config_reloaded",
        "config_refused",
        "config_refused",
        "config_reloaded",
    ];
    assert_eq!(told.collect::<Vec<_>>(), wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_streamed_as_they_come() {
    let backend = Backend::echo().await;
    let nodes = cluster(2, &format!("backends: [\"{}\"]", backend.address)).await;
    let mut stream = TcpStream::connect(nodes[0].at(9900)).await.unwrap();
    let request =
        "GET /api/v1/events/stream?kind=client_banned HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    let mut read_until = async |what: &str| {
        let reading = async {
            while !text.contains(what) {
                let mut bytes = [0; 4096];
                let length = stream.read(&mut bytes).await.unwrap();
                assert!(length > 0, "it ended: {text}");
                text += std::str::from_utf8(&bytes[..length]).unwrap();
            }
        };
        timeout(SOON, reading).await.unwrap_or_else(|_| panic!("never sent: {what}"));
    };
    read_until("id: ").await;
    post(&nodes[1], "/api/v1/bans", r#"{"client": "203.0.113.7"}"#).await;
    read_until("data: {").await;
    read_until("client_banned").await;
    assert!(text.contains("text/event-stream"));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_view_of_every_node_is_shown_at_any_of_them() {
    let backend = Backend::echo().await;
    let mut nodes = cluster(3, &format!("backends: [\"{}\"]", backend.address)).await;
    let all: FromNodes<Status> = nodes[1].view("/api/v1/status?nodes=all").await;
    let names: Vec<(&str, &str)> =
        all.nodes.iter().map(|of| (&*of.node, &*of.answer.node)).collect();
    assert_eq!(names, [("n2", "n2"), ("n1", "n1"), ("n3", "n3")]);
    assert!(all.missing.is_empty(), "{:?}", all.missing);
    let all: FromNodes<Backends> = nodes[0].view("/api/v1/backends?nodes=all").await;
    assert!(all.nodes.len() == 3 && all.nodes.iter().all(|of| of.answer.backends.len() == 1));

    // A crashed node is reported as missing until the other nodes declare it failed.
    drop(nodes.pop());
    let all: FromNodes<Status> = nodes[0].view("/api/v1/status?nodes=all").await;
    let missing: Vec<&str> = all.missing.iter().map(|of| &*of.node).collect();
    assert!(all.nodes.len() == 2 && (missing == ["n3"] || missing.is_empty()), "{missing:?}");
    until("it is known to have failed", || async {
        let all: FromNodes<Status> = nodes[0].view("/api/v1/status?nodes=all").await;
        all.missing.is_empty()
    })
    .await;
    let seen_by = Follower::default().hears(&nodes[1], "node_failed", "n3").await;
    assert!(!seen_by.contains(&"n3".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_ends_within_days_is_told_at_start_and_at_a_reload() {
    let (dir, host) = (tempfile::tempdir().unwrap(), crate::world::host());
    let rule = |name: &str, port: u16, days: u32| {
        let dir = dir.path().join(name);
        let wanted = CertsOptions {
            dir: dir.clone(),
            clients: 0,
            server_names: vec!["localhost".to_owned()],
            days,
            wrong_ca: false,
            force: false,
        };
        certs::make(&wanted).unwrap();
        let dir = dir.display();
        let tls = format!("tls: {{ cert: {dir}/server.crt, key: {dir}/server.key }}");
        format!(
            "  - {{ name: {name}, listen: \"{host}:{port}\", {tls}, backends: [\"{host}:1\"] }}\n"
        )
    };
    let subject =
        |name: &str| format!("the certificate {}/{name}/server.crt", dir.path().display());

    let rules = format!("rules:\n{}{}", rule("lasting", 8001, 365), rule("ending", 8002, 5));
    let node = World::start(host, &rules).await;
    let mut follower = Follower::default();
    follower.hears(&node, "certificate_expiring", &subject("ending")).await;

    let more = rules + &rule("added", 8003, 5);
    assert_eq!(node.reload(&more).await, tidegate::node::Reload::Applied);
    follower.hears(&node, "certificate_expiring", &subject("added")).await;

    let all: Events = node.view("/api/v1/events?kind=certificate_expiring").await;
    for Event { subject: whose, text, .. } in &all.events {
        assert_ne!(*whose, subject("lasting"));
        assert!(text.starts_with(&format!("{whose} expires on ")), "{text}");
        assert!(text.ends_with(", in 4 days"), "five, less a moment: {text}");
    }
}
