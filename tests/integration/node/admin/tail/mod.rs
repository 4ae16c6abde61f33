//! The tail API of one node.

mod command;

use serde_json::{Value, json};
use tidegate_admin::api::tail::TailRequest;
use tidegate_admin::operations::Tail;
use tidegate_admin::{Client, ClientError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use crate::node::http::raw_http::{send, status};
use crate::node::world::{EchoClient, TestNode, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

const ROUTES: &str = "protocol: http, routes: [\
    { name: bad, match: { path_prefix: /bad }, respond: 503 }, { name: good, respond: 200 }]";

struct Reader {
    client: Client,
    request: TailRequest,
    entries: Vec<Value>,
    dropped: u64,
    warning: Option<String>,
}

impl Reader {
    async fn start(node: &TestNode, filter: Value) -> Result<Reader, ClientError> {
        let client = Client::new(node.address(9900).to_string().parse().unwrap(), None);
        let client = client.with_timeout(crate::support::TEST_TIMEOUT);
        let request = serde_json::from_value(json!({ "filter": filter })).unwrap();
        let mut reader = Reader { client, request, entries: Vec::new(), dropped: 0, warning: None };
        reader.poll().await.map(|()| reader)
    }

    async fn poll(&mut self) -> Result<(), ClientError> {
        let (_, batch) = self.client.call_with::<Tail>("", &self.request).await?;
        self.request.after = Some(batch.next);
        self.warning = batch.filter_warning;
        self.dropped += batch.dropped.values().sum::<u64>();
        for entry in batch.entries {
            self.entries.push(serde_json::from_str(entry.get()).unwrap());
        }
        Ok(())
    }

    /// Waits until `count` entries have arrived or were dropped.
    async fn take(&mut self, count: u64) -> Vec<Value> {
        wait_until("the entries arrive", async || {
            self.poll().await.unwrap();
            self.entries.len() as u64 + self.dropped >= count
        })
        .await;
        std::mem::take(&mut self.entries)
    }
}

async fn start_node(rule: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &web_rule(host, rule)).await
}

/// Returns the first connection that sends data. Health checks send nothing.
async fn accept_request(backend: &TcpListener) -> TcpStream {
    loop {
        let mut stream = backend.accept().await.unwrap().0;
        if stream.read(&mut [0; 4096]).await.unwrap_or(0) > 0 {
            return stream;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_select_requests() {
    let node = start_node(ROUTES).await;
    for filter in [
        json!({ "status": "404,5XX", "rule": "web", "host": "LOCALHOST" }),
        json!({ "route": "bad" }),
        json!({ "client": "127.0.0.2/31" }),
        json!({ "method": "delete" }),
        json!({ "path": "/bad" }),
    ] {
        let mut reader = Reader::start(&node, filter.clone()).await.unwrap();
        send(&node, 1, "GET /", &[]).await;
        send(&node, 2, "DELETE /b%61d", &[]).await;
        let entries = reader.take(1).await;
        assert!(entries.len() == 1 && entries[0]["status"] == 503, "{filter}: {entries:?}");
    }
    let others = [
        ("rule", "x"),
        ("host", "x"),
        ("backend", "x"),
        ("reason", "banned"),
        ("slower_than", "1h"),
    ];
    let selects_nothing = async |(name, value): (&str, &str)| {
        let mut reader = Reader::start(&node, json!({ name: value })).await.unwrap();
        send(&node, 1, "GET /", &[]).await;
        assert!(reader.take(0).await.is_empty(), "{name}");
    };
    futures_util::future::join_all(others.map(selects_nothing)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_follow_reloaded_redaction_and_have_the_trace_id() {
    let node = start_node(ROUTES).await;
    let mut reader = Reader::start(&node, json!({})).await.unwrap();
    let config = format!(
        "access_log: {{ output: none, redact_query: [code], add_fields: {{ a: '{{header:Cookie}}' }} }}\n\
         tracing: {{ endpoint: 'http://{}' }}\n{}",
        node.address(4318),
        web_rule(node.host, ROUTES)
    );
    node.reload(&config).await;
    let trace_id = "ab".repeat(16);
    let parent = format!("traceparent: 00-{trace_id}-0000000000000001-00");
    let headers = ["Cookie: hunter2", "Referer: http://u:hunter2@a/?code=hunter2", &parent];
    send(&node, 1, "GET /?code=hunter2", &headers).await;
    let entry = &reader.take(1).await[0];
    assert!(entry["a"].is_string() && !entry.to_string().contains("hunter2"), "{entry}");
    assert_eq!(entry["trace_id"], trace_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_opened_before_the_tail_appears() {
    let backend = Backend::echo().await;
    let node =
        start_node(&format!("backends: [{{ name: blue, address: '{}' }}]", backend.address)).await;
    for name in ["blue".to_owned(), backend.address.to_string()] {
        let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(client.echoes().await);
        let mut reader = Reader::start(&node, json!({ "backend": name })).await.unwrap();
        assert_eq!(reader.warning, None);
        drop(client);
        assert_eq!(reader.take(1).await[0]["bytes_up"], 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_started_before_the_tail_appears_as_partial() {
    let backend = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = backend.local_addr().unwrap();
    let node = start_node(&format!("protocol: http, backends: ['{address}']")).await;
    let respond = async {
        let mut stream = accept_request(&backend).await;
        let reader = Reader::start(&node, json!({ "slower_than": "1ms" })).await.unwrap();
        stream.write_all(b"HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        reader
    };
    let (_, mut reader) = tokio::join!(send(&node, 1, "GET /slow", &[]), respond);
    let entry = &reader.take(1).await[0];
    assert_eq!(
        json!([entry["path"], entry["status"], entry["partial"]]),
        json!(["/slow", 201, true])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_flows_and_malformed_requests_appear() {
    let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let rule =
        format!("protocol: udp, backends: ['{}'], idle_timeout: 1s", peer.local_addr().unwrap());
    let node = start_node(&rule).await;
    let mut reader = Reader::start(&node, json!({})).await.unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.send_to(b"ping", node.address(8001)).await.unwrap();
    assert_eq!(reader.take(1).await[0]["protocol"], "UDP");

    node.reload(&web_rule(node.host, ROUTES)).await;
    send(&node, 1, "GET /", &["not a header"]).await;
    assert_eq!(reader.take(1).await[0]["status"], 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_of_a_burst_is_delivered_or_counted() {
    let node = start_node(ROUTES).await;
    let mut reader = Reader::start(&node, json!({})).await.unwrap();
    // Escaping doubles the size, so 200 entries exceed the buffer at any request rate.
    let text = "\\".repeat(7000);
    let headers = [format!("User-Agent: {text}"), format!("Referer: {text}")];
    for _ in 0..200 {
        assert_eq!(status(&send(&node, 1, "GET /", &[&headers[0], &headers[1]]).await), 200);
    }
    let (received, dropped) = (reader.take(200).await.len() as u64, reader.dropped);
    assert!(dropped > 0 && received + dropped == 200, "{received} + {dropped}");
    assert!(node.metrics().await.contains(&format!("\ntidegate_tail_dropped_total {dropped}\n")));
}

#[tokio::test(flavor = "multi_thread")]
async fn tails_beyond_the_limit_are_rejected_until_one_closes() {
    let node = start_node(ROUTES).await;
    let start = || Reader::start(&node, json!({}));
    let mut readers = futures_util::future::try_join_all((0..32).map(|_| start())).await.unwrap();
    assert!(start().await.is_err_and(|error| error.to_string().contains("32 concurrent tails")));
    readers[0].request.close = true;
    readers[0].poll().await.unwrap();
    assert!(start().await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reasons_of_the_access_log_are_accepted() {
    let node = start_node(ROUTES).await;
    for reason in ["ok", "bad_method", "bad_trailer", "token_expired", "no_answer"] {
        Reader::start(&node, json!({ "reason": reason })).await.unwrap();
    }
    let result = Reader::start(&node, json!({ "reason": "rate_limitd" })).await;
    assert!(result.is_err_and(|error| error.to_string().contains("did you mean `rate_limited`")));
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_warning_follows_the_running_rules() {
    let node = start_node(ROUTES).await;
    for (filter, expected) in [
        (json!({ "rule": "wbe" }), "no rule `wbe`; did you mean `web`?"),
        (json!({ "rule": "web", "route": "god" }), "route `god`; did you mean `good`?"),
        (json!({ "backend": "blue" }), "no backend `blue`"),
    ] {
        let warning = Reader::start(&node, filter).await.unwrap().warning.unwrap();
        assert!(warning.contains(expected), "{warning}");
    }
    let mut reader = Reader::start(&node, json!({ "rule": "web", "status": "5xx" })).await.unwrap();
    assert_eq!(reader.warning, None);
    let tcp = format!("backends: ['{}']", node.address(8002));
    for (rule, has_warning) in [(tcp.as_str(), true), (ROUTES, false)] {
        node.reload(&web_rule(node.host, rule)).await;
        wait_until("the warning changes", async || {
            reader.poll().await.unwrap();
            reader.warning.is_some() == has_warning
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn path_filter_matches_every_spelling_that_a_route_matches() {
    let node = start_node(ROUTES).await;
    for (prefix, target) in [
        ("/b%61d", "/bad"),
        ("/café", "/caf%c3%a9/1"),
        ("/@me", "/%40me"),
        ("/%40me", "/@me"),
        ("/.", "/%2Eenv"),
        ("/100%", "/100%"),
        ("/bad", "http://localhost/bad"),
    ] {
        let mut reader = Reader::start(&node, json!({ "path": prefix })).await.unwrap();
        send(&node, 1, "GET /other", &[]).await;
        send(&node, 1, &format!("PUT {target}"), &[]).await;
        assert_eq!(reader.take(1).await[0]["method"], "PUT", "{prefix}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_abandoned_during_a_cache_fill_has_its_backend() {
    let backend = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = backend.local_addr().unwrap();
    let node = start_node(&format!("protocol: http, cache: true, backends: ['{address}']")).await;
    let mut reader = Reader::start(&node, json!({})).await.unwrap();
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let _fill = accept_request(&backend).await;
    client.set_zero_linger().unwrap();
    drop(client);
    let entry = &reader.take(1).await[0];
    assert_eq!(
        json!([entry["status"], entry["backend"], entry["attempts"]]),
        json!([499, address, 1])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_to_a_removed_backend_appears() {
    let backend = Backend::echo().await;
    let name = format!("localhost:{}", backend.address.port());
    let node = start_node(&format!("backends: ['{name}']")).await;
    let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(client.echoes().await);
    let mut reader = Reader::start(&node, json!({ "backend": name })).await.unwrap();
    let other = Backend::echo().await;
    node.reload(&web_rule(node.host, &format!("backends: ['{}']", other.address))).await;
    wait_until("the tail notices the removal", async || {
        reader.poll().await.unwrap();
        reader.warning.is_some()
    })
    .await;
    drop(client);
    assert_eq!(reader.take(1).await[0]["bytes_up"], 4);
}
