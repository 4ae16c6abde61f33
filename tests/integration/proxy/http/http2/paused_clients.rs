//! Graceful closes while the end of a response is still in the proxy's socket, in both HTTP versions.

use std::time::Duration;

use tidegate_proxy::AccessLogFormat;
use tokio::net::TcpSocket;

use super::alpn::{alpn_client_config, with_tls};
use super::frames::*;
use super::*;
use crate::support::wait_until;

/// Fits into the proxy's send buffer, but not into the client's receive buffer.
const BODY_LEN: usize = 24_000;
const HTTP1_GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// A rule that closes each connection right after its first response.
async fn closing_plan() -> RuleSpec {
    let backend = Backend::with_handler(|_| ok(&"x".repeat(BODY_LEN))).await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).keep_alive = Duration::from_millis(1);
    plan
}

/// Connects with a small receive buffer. The future resolves when the proxy's FIN is queued behind
/// the response.
async fn connect(proxy: &Proxy) -> (TcpStream, impl Future<Output = ()>) {
    const FIN_WAIT_1: &str = "04";
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let stream = socket.connect(proxy.address).await.unwrap();
    let (local, remote) = (proxy.address.port(), stream.local_addr().unwrap().port());
    let row = format!(":{local:04X} 0100007F:{remote:04X} {FIN_WAIT_1} ");
    let is_closing = move || std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&row);
    (stream, wait_until("the proxy starts to close", is_closing))
}

#[tokio::test]
async fn http2_connection_stays_open_until_its_response_is_delivered() {
    let proxy = Proxy::start(closing_plan().await).await;
    let (stream, closing) = connect(&proxy).await;
    let mut client = RawH2Client::handshake(stream).await;
    client.send_request(1, END_STREAM, &[]).await;
    closing.await;
    assert_eq!(proxy.outcome_count("ok"), 0);
    client.send(&frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])).await;
    assert_eq!(client.read_response().await.1.len(), BODY_LEN);
    proxy.wait_for_outcome("ok", 1).await;
}

#[tokio::test]
async fn late_input_does_not_truncate_an_http1_response() {
    for request in [HTTP1_GET, "GET / HTTP/1.0\r\n\r\n"] {
        let proxy = Proxy::start(closing_plan().await).await;
        let (stream, closing) = connect(&proxy).await;
        let mut client = Client(stream);
        client.send(request).await;
        closing.await;
        assert!(client.request(request).await.len() > BODY_LEN);
        proxy.wait_for_outcome("ok", 1).await;
    }
}

#[tokio::test]
async fn late_input_does_not_truncate_a_tls_response() {
    let ca = TestCa::new();
    let proxy = Proxy::start(with_tls(closing_plan().await, &ca, &DEFAULT_ALPN)).await;
    let (stream, closing) = connect(&proxy).await;
    let config = alpn_client_config(&ca, &[b"http/1.1"]);
    let mut client = Client(connect_over(&config, stream, "localhost").await.unwrap());
    client.send(HTTP1_GET).await;
    closing.await;
    assert!(client.request(HTTP1_GET).await.len() > BODY_LEN);
    assert!(client.closes_cleanly().await);
}

#[tokio::test]
async fn client_that_never_resumes_ends_with_idle_timeout() {
    let plan = RuleSpec { idle_timeout: Duration::from_millis(300), ..closing_plan().await };
    let dir = tempfile::tempdir().unwrap();
    let proxy = metrics::start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = Client(connect(&proxy).await.0);
    client.send(HTTP1_GET).await;
    proxy.wait_for_outcome("idle_timeout", 1).await;
    let log = || std::fs::read_to_string(dir.path().join("access.log")).unwrap();
    wait_until("the lost response is logged", || log().contains("idle_timeout")).await;
}
