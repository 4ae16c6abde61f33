//! The memory limit, with usage that the tests control.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::{Request, Response};
use serde_json::Value;
use tidegate_node::{MemorySample, MemorySource, ReloadOutcome};
use tidegate_test_support::grpc::GrpcClient;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::node::world::{EchoClient, TestNode, is_served, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;
use crate::support::http3::H3Client;
use crate::support::tls::{TLS13, TestCa};

mod idle;

const MIB: u64 = 1024 * 1024;

/// Reports whatever the test stores in it, in MiB.
#[derive(Clone, Default)]
pub(super) struct FakeUsage(pub(super) Arc<AtomicU64>);

impl MemorySource for FakeUsage {
    fn sample(&mut self, _: Instant) -> MemorySample {
        MemorySample {
            process: self.0.load(SeqCst) * MIB,
            capacity: Some(1000 * MIB),
            ..MemorySample::default()
        }
    }
}

/// A node with `max_memory: 100MiB`, an HTTP rule on port 8001 and a TCP rule on port 8002.
struct Fixture {
    node: TestNode,
    usage: FakeUsage,
    rules: String,
    _backends: [Backend; 2],
}

impl Fixture {
    async fn start() -> Fixture {
        let (host, usage) = (unique_host(), FakeUsage::default());
        let (site, echo) = (Backend::start(serve_text).await, Backend::echo().await);
        let rules = format!(
            "rules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: http, compression: true, \
             http: {{ request_buffer: 8MiB, header_timeout: 60s }}, \
             health_check: {{ type: none }}, backends: [\"{}\"] }}\n  \
             - {{ name: tcp, listen: \"{host}:8002\", backends: [\"{}\"] }}\n",
            site.address, echo.address
        );
        let config = format!("max_memory: 100MiB\n{rules}");
        let node = TestNode::start_with_memory(host, &config, Some(Box::new(usage.clone()))).await;
        Fixture { node, usage, rules, _backends: [site, echo] }
    }

    async fn start_with_http3() -> (Fixture, TestCa) {
        let (fixture, ca) = (Fixture::start().await, TestCa::new());
        let cert = ca.issue(&["localhost"]);
        let files = format!("cert: {:?}, key: {:?}", cert.cert_file(), cert.key_file());
        let keys = format!("http3: true, tls: {{ {files}, handshake_timeout: 60s }}");
        let config =
            format!("max_memory: 100MiB\n{}", fixture.rules.replace("compression: true", &keys));
        assert_eq!(fixture.node.reload(&config).await, ReloadOutcome::Applied);
        (fixture, ca)
    }

    /// The value of the series `tidegate_memory_SERIES`.
    async fn metric(&self, series: &str) -> u64 {
        let (text, prefix) = (self.node.metrics().await, format!("tidegate_memory_{series} "));
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or_else(|| panic!("no {prefix}")).parse().unwrap()
    }

    async fn wait_for_step(&self, step: &str, is_active: bool) {
        let series = format!("pressure{{step=\"{step}\"}}");
        wait_until(&series, || async { self.metric(&series).await == u64::from(is_active) }).await;
    }

    async fn connect(&self) -> SendRequest<Bytes> {
        let socket = TcpStream::connect(self.node.address(8001)).await.unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        client
    }

    /// Opens a connection with `count` responses that stay incomplete.
    async fn open_streams(&self, count: usize) -> Vec<Response<RecvStream>> {
        let (client, mut responses) = (self.connect().await, Vec::new());
        for _ in 0..count {
            responses.push(get(&client, "/endless").await);
        }
        responses
    }
}

/// Responds with 2000 bytes of text. For `/endless`, they are the start of a much longer body.
/// `/socket` switches protocols and echoes. `/upload` waits for a body that ends with an empty line.
async fn serve_text(socket: TcpStream) {
    let mut socket = BufReader::new(socket);
    let mut head = String::new();
    while let Ok(1..) = socket.read_line(&mut head).await {
        if head.ends_with("\r\n\r\n") {
            if head.starts_with("GET /socket") {
                let response =
                    b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
                let _ = socket.write_all(response).await;
                let (mut reader, mut writer) = socket.get_mut().split();
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
                return;
            }
            if head.starts_with("POST /upload") {
                head.clear();
                let _ = socket.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await;
                continue;
            }
            let length =
                if std::mem::take(&mut head).contains("/endless") { 1 << 30 } else { 2000 };
            let response = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nETag: \"1\"\r\n\
                 Content-Length: {length}\r\n\r\n{}",
                "a".repeat(2000)
            );
            let _ = socket.write_all(response.as_bytes()).await;
        }
    }
}

async fn get(client: &SendRequest<Bytes>, path: &str) -> Response<RecvStream> {
    let request = Request::get(format!("http://a{path}")).header("accept-encoding", "gzip");
    let mut client = client.clone().ready().await.unwrap();
    client.send_request(request.body(()).unwrap(), true).unwrap().0.await.unwrap()
}

/// Starts a response that stays incomplete. Without an encoder, it holds little memory.
async fn start_small_stream(client: &SendRequest<Bytes>) -> Response<RecvStream> {
    let request = Request::get("http://a/endless").body(()).unwrap();
    let mut client = client.clone().ready().await.unwrap();
    client.send_request(request, true).unwrap().0.await.unwrap()
}

/// Whether the response is compressed. Its other headers must match that.
fn is_compressed(response: &Response<RecvStream>) -> bool {
    let headers = response.headers();
    let is_compressed = headers.contains_key("content-encoding");
    assert_eq!(response.status(), 200);
    assert_eq!(headers["vary"], "Accept-Encoding");
    assert_eq!(headers["etag"], if is_compressed { "W/\"1\"" } else { "\"1\"" });
    assert!(is_compressed || headers.contains_key("content-length"));
    is_compressed
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_gets_encoders_up_to_its_own_limit() {
    let fixture = Fixture::start().await;
    let client = fixture.connect().await;
    let mut responses = Vec::new();
    for _ in 0..30 {
        responses.push(get(&client, "/endless").await);
    }
    let compressed = responses.iter().filter(|response| is_compressed(response)).count() as u64;
    assert!((16..=22).contains(&compressed), "{compressed}");
    let skipped = fixture.metric("uncompressed_responses_total{limit=\"connection\"}").await;
    assert_eq!(skipped, 30 - compressed);
    assert!(
        is_compressed(&get(&fixture.connect().await, "/").await),
        "other clients are unaffected"
    );

    drop(responses);
    wait_until("the encoders are freed", || async {
        is_compressed(&get(&client, "/endless").await)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_apply_in_order_and_end_when_usage_falls() {
    let fixture = Fixture::start().await;
    let client = fixture.connect().await;
    let mut idle = EchoClient::connect(fixture.node.address(8002)).await.unwrap();
    assert!(is_compressed(&get(&client, "/").await) && idle.echoes().await);
    let _keeps_client_busy = start_small_stream(&client).await;
    let mut large = fixture.open_streams(10).await;

    fixture.usage.0.store(72, SeqCst);
    fixture.wait_for_step("stop_compressing", true).await;
    assert!(!is_compressed(&get(&client, "/").await));
    assert_eq!(fixture.metric("uncompressed_responses_total{limit=\"node\"}").await, 1);
    assert_eq!(fixture.metric("used_bytes").await, 72 * MIB);
    assert_eq!(fixture.metric("closed_connections_total").await, 0);

    fixture.usage.0.store(85, SeqCst);
    while let Some(Ok(_)) = large[0].body_mut().data().await {}
    wait_until("the cut is counted", || async {
        fixture.node.metrics().await.contains("reason=\"memory_cut\"")
    })
    .await;
    assert_eq!(get(&client, "/").await.status(), 200);
    assert_eq!(fixture.metric("rejected_requests_total").await, 0);

    fixture.usage.0.store(96, SeqCst);
    fixture.wait_for_step("reject_requests", true).await;
    let rejected = get(&client, "/").await;
    assert!(rejected.status() == 503 && rejected.headers()["retry-after"] == "1");
    let mut http1 = TcpStream::connect(fixture.node.address(8001)).await.unwrap();
    http1.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    let mut response = String::new();
    http1.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    let mut grpc = GrpcClient::connect(fixture.node.address(8001)).await;
    let status = grpc.unary("Echo", Bytes::new()).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(!is_served(fixture.node.address(8002)).await);
    assert_eq!(fixture.metric("rejected_requests_total").await, 4);
    assert!(idle.echoes().await && fixture.node.node.check_ready().is_ok());

    fixture.usage.0.store(10, SeqCst);
    fixture.wait_for_step("stop_compressing", false).await;
    assert!(is_compressed(&get(&client, "/").await) && is_served(fixture.node.address(8002)).await);
    assert_eq!(fixture.metric("closed_connections_total").await, 1);
    assert_eq!(fixture.metric("steps_total{step=\"reject_requests\"}").await, 1);
    wait_until("the events are listed", || async {
        let events = fixture.node.get_json::<Value>("/api/v1/events").await.to_string();
        events.contains("memory_pressure") && events.contains("memory_recovered")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http1_client_that_reads_nothing_is_closed() {
    let (host, usage) = (unique_host(), FakeUsage::default());
    let backend = Backend::start(|mut socket: TcpStream| async move {
        let _ = socket.read(&mut [0; 4096]).await;
        let _ = socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
        while socket.write_all(&[0; 8192]).await.is_ok() {}
    })
    .await;
    let keys = format!("protocol: http, backends: [\"{}\"]", backend.address);
    let config = crate::node::world::web_rule(host, &keys);
    let node = TestNode::start_with_memory(host, &config, Some(Box::new(usage.clone()))).await;
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    client.read_exact(&mut [0]).await.unwrap();
    // The automatic limit is 900 MiB. Below 95% of it, one small connection is not worth closing.
    usage.0.store(860, SeqCst);
    wait_until("it is closed", || async { node.metrics().await.contains("reason=\"memory_cut\"") })
        .await;
    assert!(client.read_to_end(&mut Vec::new()).await.is_err(), "truncation must be visible");
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_changes_the_limit_but_not_the_digest() {
    let fixture = Fixture::start().await;
    let digest = fixture.node.node.plan().digest.clone();
    fixture.usage.0.store(200, SeqCst);
    fixture.wait_for_step("reject_requests", true).await;
    for (setting, limit, is_rejecting) in
        [("off", 0, false), ("150MiB", 150, true), ("auto", 900, false), ("2GiB", 1000, false)]
    {
        let outcome =
            fixture.node.reload(&format!("max_memory: {setting}\n{}", fixture.rules)).await;
        assert_eq!(outcome, ReloadOutcome::Applied);
        wait_until(setting, || async { fixture.metric("limit_bytes").await == limit * MIB }).await;
        fixture.wait_for_step("reject_requests", is_rejecting).await;
        assert_eq!(fixture.node.node.plan().digest, digest);
    }
}

#[tokio::test]
async fn buffered_request_body_is_charged_to_its_connection() {
    let fixture = Fixture::start().await;
    let mut uploader = TcpStream::connect(fixture.node.address(8001)).await.unwrap();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 8000000\r\n\r\n";
    uploader.write_all(head.as_bytes()).await.unwrap();
    uploader.write_all(&vec![b'a'; 4_000_000]).await.unwrap();
    // The socket's buffers must not be the reason for closing the connection.
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    fixture.usage.0.store(85, SeqCst);
    wait_until("the uploader is closed", || async {
        fixture.metric("closed_connections_total").await == 1
    })
    .await;
}

/// Acts as a distant HTTP/2 backend that sends 2 MiB. Records the largest window that it gets.
async fn serve_distant_download(socket: TcpStream, max_window: Arc<AtomicU64>) {
    socket.set_nodelay(true).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    let mut connection = h2::server::handshake(socket).await.unwrap();
    let (_, mut respond) = connection.accept().await.unwrap().unwrap();
    tokio::spawn(async move { connection.accept().await });
    let response = Response::builder().header("cache-control", "max-age=60").body(()).unwrap();
    let mut stream = respond.send_response(response, false).unwrap();
    let mut remaining = 2 * MIB as usize;
    stream.reserve_capacity(remaining);
    while remaining > 0 {
        let window = std::future::poll_fn(|cx| stream.poll_capacity(cx)).await.unwrap().unwrap();
        max_window.fetch_max(window as u64, SeqCst);
        remaining -= window;
        stream.send_data(vec![0; window].into(), remaining == 0).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_fill_keeps_a_small_window_under_pressure() {
    let (fixture, max_window) = (Fixture::start().await, Arc::<AtomicU64>::default());
    let recorded = Arc::clone(&max_window);
    let backend =
        Backend::start(move |socket| serve_distant_download(socket, Arc::clone(&recorded))).await;
    let keys = format!(
        "protocol: http, cache: {{ max_size: 32MiB }}, http: {{ backend_protocol: h2 }}, \
         health_check: {{ type: none }}, backends: [\"{}\"]",
        backend.address
    );
    let rule = web_rule(fixture.node.host, &keys);
    fixture.node.reload(&format!("max_memory: 100MiB\n{rule}")).await;
    fixture.usage.0.store(72, SeqCst);
    fixture.wait_for_step("stop_compressing", true).await;
    let mut body = get(&fixture.connect().await, "/").await.into_body();
    while let Some(data) = body.data().await {
        let _ = body.flow_control().release_capacity(data.unwrap().len());
    }
    assert!((1..=MIB / 4).contains(&max_window.load(SeqCst)), "{max_window:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn http3_streams_and_handshakes_count_toward_the_limit() {
    let (fixture, ca) = Fixture::start_with_http3().await;
    let connect =
        || H3Client::try_connect(fixture.node.address(8001), ca.client_config(TLS13, None));
    let (mut client, mut streams) = (connect().await.unwrap(), Vec::new());
    for _ in 0..50 {
        let request = Request::get("https://localhost/endless").body(()).unwrap();
        let mut stream = client.start_request(request).await.unwrap();
        stream.finish().await.unwrap();
        stream.recv_response().await.unwrap();
        streams.push(stream);
    }
    fixture.usage.0.store(96, SeqCst);
    fixture.wait_for_step("reject_requests", true).await;
    assert!(connect().await.is_err());
    wait_until("the cut", async || fixture.metric("closed_connections_total").await == 1).await;
}
