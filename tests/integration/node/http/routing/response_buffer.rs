//! `http.response_buffer`. An HTTP/2 client that does not read stalls after exactly one window, so
//! these tests do not depend on the size of socket buffers.

use std::io::Read as _;
use std::sync::atomic::Ordering::SeqCst;

use h2::RecvStream;
use tokio::time::timeout;

use super::site::{Site, VERSIONS, connect_http2, rule_keys};
use crate::node::http::raw_http::{http_backend, send, status};
use crate::node::memory::FakeUsage;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;

const BUFFER: &str = "APP, http: { response_buffer: 1MiB }";
const ONE_SLOT: &str = "backend_connection_limit: { limit: 1, scope: cluster }";
const FITS: usize = 600_000;
const EXCEEDS: usize = 2_000_000;

fn content(length: usize) -> String {
    "abcdefghijklmnopqrstuvw".repeat(length / 23 + 1)[..length].to_owned()
}

/// Responds to `GET /FRAMING/LENGTH`.
fn respond(request: &str) -> String {
    let words = Vec::from_iter(request.split([' ', '/']));
    let length: usize = words[3].parse().unwrap();
    let body = content(length);
    let chunk = format!("Transfer-Encoding: chunked\r\n\r\n{length:x}\r\n{body}\r\n");
    let rest = match words[2] {
        "chunked" => chunk + "0\r\nX-Sum: 7\r\n\r\n",
        "broken" => chunk + "invalid\r\n",
        "endless" => chunk,
        _ => format!("Content-Length: {length}\r\n\r\n{body}"),
    };
    format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n{rest}")
}

async fn start(keys: &str) -> Site {
    Site::with_backend(http_backend(respond).await, &format!("{BUFFER}, {keys}")).await
}

async fn start_download(node: &TestNode, framing: &str, length: usize) -> RecvStream {
    let request = http::Request::get(format!("http://a/{framing}/{length}")).body(()).unwrap();
    let (response, _) =
        connect_http2(node.address(8001)).await.send_request(request, true).unwrap();
    timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().into_body()
}

/// Reads at least `length` bytes, and checks them.
async fn expect_content(body: &mut RecvStream, length: usize) {
    let mut received = Vec::new();
    while received.len() < length {
        let data = timeout(TEST_TIMEOUT, body.data()).await.unwrap().unwrap().unwrap();
        let _ = body.flow_control().release_capacity(data.len());
        received.extend_from_slice(&data);
    }
    assert!(received == content(received.len()).as_bytes(), "the content differs");
}

async fn has_free_slot(node: &TestNode) -> bool {
    status(&send(node, 1, "GET /sized/1", &[]).await) == 200
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_does_not_occupy_the_backend() {
    let backend = http_backend(respond).await;
    for (size, cache) in [(1, ""), (3, ""), (1, "cache: true")] {
        let keys =
            format!("{BUFFER}, {ONE_SLOT}, backend_queue: {{ size: 9, timeout: 20s }}, {cache}");
        let (dir, keys) = (tempfile::tempdir().unwrap(), rule_keys(&backend, &keys));
        let nodes = TestNode::start_group(size, dir.path(), |host| web_rule(host, &keys)).await;
        let mut body = start_download(&nodes[0], "chunked", FITS).await;
        assert!(has_free_slot(&nodes[size - 1]).await, "{size} nodes, {cache}");
        expect_content(&mut body, FITS).await;
        let trailers = timeout(TEST_TIMEOUT, body.trailers()).await.unwrap().unwrap();
        assert_eq!(trailers.unwrap()["x-sum"], "7");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_buffer_and_memory_pressure_fall_back_to_streaming() {
    let backend = http_backend(respond).await;
    let keys = format!("{BUFFER}, {ONE_SLOT}, backend_queue: {{ size: 9, timeout: 500ms }}");
    for (is_under_pressure, length) in [(0, EXCEEDS), (1, FITS)] {
        let (host, usage) = (unique_host(), FakeUsage::default());
        usage.0.store(72 * is_under_pressure, SeqCst);
        let config = format!("max_memory: 100MiB\n{}", web_rule(host, &rule_keys(&backend, &keys)));
        let node = TestNode::start_with_memory(host, &config, Some(Box::new(usage))).await;
        let series = format!("pressure{{step=\"stop_compressing\"}} {is_under_pressure}");
        wait_until(&series, async || node.metrics().await.contains(&series)).await;
        let mut body = start_download(&node, "sized", length).await;
        assert!(!has_free_slot(&node).await);
        expect_content(&mut body, length).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_bandwidth_limit_does_not_slow_down_the_backend() {
    let site =
        start(&format!("{ONE_SLOT}, bandwidth_limit: {{ client: {{ download_per_sec: 4KiB }} }}"))
            .await;
    let _body = start_download(&site.node, "sized", FITS).await;
    let is_served = async || status(&send(&site.node, 2, "GET /sized/1", &[]).await) == 200;
    wait_until("the backend is free", is_served).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_arrives_before_the_response_ends_or_fails() {
    let site = start("").await;
    expect_content(&mut start_download(&site.node, "endless", FITS).await, FITS).await;
    let mut body = start_download(&site.node, "broken", FITS).await;
    // The read that contains the invalid chunk is discarded.
    expect_content(&mut body, FITS / 3).await;
    while let Ok(data) = timeout(TEST_TIMEOUT, body.data()).await.unwrap().expect("a reset") {
        let _ = body.flow_control().release_capacity(data.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_are_intact_with_every_framing_and_with_compression() {
    let site = start("compression: true").await;
    for version in VERSIONS {
        for framing in ["sized", "chunked"] {
            let line = format!("GET /{framing}/{EXCEEDS}");
            let plain = site.request(version, &line, "").await.body;
            let compressed = site.request(version, &line, "accept-encoding: gzip").await.body;
            let mut decoded = Vec::new();
            flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut decoded).unwrap();
            assert!(plain == content(EXCEEDS).as_bytes() && decoded == plain, "{version:?} {line}");
        }
    }
}
