//! RFC 9114 requirements for requests and responses (section 4).

use http::{HeaderMap, Request};
use tidegate_proxy::AccessLogFormat;
use tidegate_test_support::grpc::Server;

use super::*;
use crate::support::http3::read_response;
use crate::support::{random_bytes, wait_until};

const MALFORMED: Result<u16, u64> = Err(ErrorCode::Message as u64);

#[tokio::test]
async fn malformed_requests_reach_no_backend_and_keep_the_connection() {
    let backend = Backend::echo().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    let [method, scheme, authority, path] = GET;
    let long = "/".repeat(200_000);
    let cases = [
        (MALFORMED, headers(&[scheme, authority, path], &[])),
        (MALFORMED, headers(&[method, scheme, path], &[])),
        (MALFORMED, headers(&[method, scheme, ("x", "y"), authority, path], &[])),
        (MALFORMED, headers(&[method, scheme, authority, (":path", "/a b")], &[])),
        (MALFORMED, headers(&GET, &[path])),
        (MALFORMED, headers(&GET, &[(":status", "200")])),
        (MALFORMED, headers(&GET, &[("transfer-encoding", "chunked")])),
        (MALFORMED, headers(&GET, &[("te", "gzip")])),
        (MALFORMED, headers(&GET, &[("x", "a\r\nb: c")])),
        (MALFORMED, headers(&GET, &[("content-length", "5")])),
        (MALFORMED, headers(&GET, &[("content-length", "0"), ("content-length", "1")])),
        // An uppercase name.
        (MALFORMED, encode(kind::HEADERS, b"\0\0\xd1\xd7\xc1\x50\x01a\x21X\x01y")),
        (Err(ErrorCode::RequestIncomplete as u64), Vec::new()),
        (Ok(400), headers(&GET, &[("host", "b")])),
        (Ok(414), headers(&[method, scheme, authority, (":path", &long)], &[])),
        (Ok(431), headers(&GET, &[("x", &long)])),
    ];
    for (index, (expected, request)) in cases.into_iter().enumerate() {
        assert_eq!(client.send(&request).await.outcome().await, expected, "case {index}");
    }
    assert_eq!(backend.connections(), 0);
    assert_eq!(client.send(&headers(&GET, &[])).await.outcome().await, Ok(200));
}

#[tokio::test]
async fn upload_that_contradicts_its_length_is_never_complete() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    for (body, rest) in [(&b"hello"[..], encode(kind::DATA, b"!")), (b"hell", Vec::new())] {
        let start = [headers(&POST, &[("content-length", "5")]), encode(kind::DATA, body)];
        let mut stream = client.open(&start.concat()).await;
        let mut upstream = backend.accept().await;
        upstream.read_until("\r\n\r\nhell").await;
        stream.send.write_all(&rest).await.unwrap();
        stream.send.finish().unwrap();
        assert_eq!(stream.outcome().await, MALFORMED);
        assert_eq!(read_until_closed(&mut upstream).await, b"");
    }
}

#[tokio::test]
async fn failed_handshake_is_logged_as_quic() {
    for (format, expected) in
        [(AccessLogFormat::Json, r#""protocol":"QUIC""#), (AccessLogFormat::Combined, "\"QUIC ")]
    {
        let (dir, backend) = (tempfile::tempdir().unwrap(), Backend::echo().await);
        let (mut plan, ca) = (http_plan(&[backend.address]), TestCa::new());
        enable_http3(&mut plan, &ca);
        let proxy = metrics::start_with_access_log(plan, dir.path(), format).await;
        let trusts_other_ca = TestCa::new().client_config(TLS13, None);
        assert!(H3Client::try_connect(proxy.address, trusts_other_ca).await.is_err());
        let log = || std::fs::read_to_string(dir.path().join("access.log")).unwrap_or_default();
        wait_until("the handshake is logged", || log().contains(expected)).await;
    }
}

#[tokio::test]
async fn request_is_translated_and_logged() {
    let (dir, backend, ca) = (tempfile::tempdir().unwrap(), Backend::echo().await, TestCa::new());
    let mut plan = http_plan(&[backend.address]);
    enable_http3(&mut plan, &ca);
    let proxy = metrics::start_with_access_log(plan, dir.path(), AccessLogFormat::Json).await;
    let mut client = H3Client::connect(proxy.address, ca.client_config(TLS13, None)).await;
    let request =
        Request::get("https://a:8443/b?c").header("cookie", "a=1").header("cookie", "b=2");
    let text = client.request(request.body(()).unwrap()).await.unwrap().body;
    assert!(text.starts_with("GET /b?c HTTP/1.1\r\nHost: a:8443\r\n"), "{text}");
    assert!(text.contains("cookie: a=1; b=2\r\n") && !text.contains("chunked"), "{text}");
    assert!(text.contains("X-Forwarded-Proto: https\r\n"), "{text}");
    let log = || std::fs::read_to_string(dir.path().join("access.log")).unwrap_or_default();
    wait_until("the request is logged", || log().contains(r#""protocol":"HTTP/3.0""#)).await;
}

#[tokio::test]
async fn forwards_interim_responses_and_trailers() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let mut client = site.client().await;
    let request = Request::post("https://a/").header("expect", "100-continue").body(()).unwrap();
    let mut stream = client.start_request(request).await.unwrap();
    let mut upstream = backend.accept().await;
    assert!(upstream.read_head().await.contains("Transfer-Encoding: chunked\r\n"));
    for status in [103_u16, 100] {
        upstream.send(&format!("HTTP/1.1 {status} Interim\r\n\r\n")).await;
        let response = timeout(TEST_TIMEOUT, stream.recv_response()).await.unwrap().unwrap();
        assert_eq!(response.status(), status);
    }
    let trailers = HeaderMap::from_iter([("x-sum".parse().unwrap(), "1".parse().unwrap())]);
    stream.send_data("hello".into()).await.unwrap();
    stream.send_trailers(trailers.clone()).await.unwrap();
    stream.finish().await.unwrap();
    let body = "5\r\nhello\r\n0\r\nx-sum: 1\r\n\r\n";
    upstream.read_until(body).await;
    upstream.send(&format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{body}")).await;
    let response = read_response(&mut stream).await.unwrap();
    assert_eq!((&*response.body, response.trailers), ("hello", Some(trailers)));
}

#[tokio::test]
async fn grpc_status_reaches_the_client() {
    let server = Server::start().await;
    let mut plan = http_plan(&[server.address]);
    plan.pool.protocol = tidegate_proxy::upstream::BackendProtocol::Http2;
    let site = Site::with_plan(plan).await;
    let mut client = site.client().await;
    let request =
        Request::post("https://a/test.Echo/Echo").header("content-type", "application/grpc");
    let mut stream = client.start_request(request.body(()).unwrap()).await.unwrap();
    stream.send_data("\0\0\0\0\x02hi".into()).await.unwrap();
    stream.finish().await.unwrap();
    let response = read_response(&mut stream).await.unwrap();
    assert_eq!(response.body, "\0\0\0\0\x02hi");
    assert_eq!(response.trailers.unwrap()["grpc-status"], "0");
}

#[tokio::test]
async fn concurrent_large_bodies_stay_intact() {
    let backend = Backend::echo().await;
    let site = Site::start(backend.address).await;
    let (mut client, mut transfers) = (site.client().await, tokio::task::JoinSet::new());
    for seed in [1, 3, 5] {
        let letters =
            random_bytes(1_200_000, seed).into_iter().map(|byte| char::from(b'a' + byte % 26));
        let body = String::from_iter(letters);
        let request = Request::put("https://a/").header("content-length", body.len());
        let mut stream = client.start_request(request.body(()).unwrap()).await.unwrap();
        transfers.spawn(async move {
            stream.send_data(body.clone().into()).await.unwrap();
            stream.finish().await.unwrap();
            let response = read_response(&mut stream).await.unwrap();
            assert!(response.head.status() == 200 && response.body.ends_with(&body));
        });
    }
    timeout(TEST_TIMEOUT, transfers.join_all()).await.expect("a transfer stalled");
}

#[tokio::test]
async fn truncated_response_resets_the_stream() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    for rest in ["Content-Length: 9\r\n\r\nhello", "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n"] {
        let mut stream = client.send(&headers(&GET, &[])).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        upstream.send(&format!("HTTP/1.1 200 OK\r\n{rest}")).await;
        drop(upstream);
        assert_eq!(stream.outcome().await, Err(ErrorCode::Internal as u64));
    }
}

/// Chromium repeats a POST whose stream is reset without a response.
#[tokio::test]
async fn head_of_a_truncated_response_arrives_before_the_reset() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    // With this window, the head takes several round trips.
    let mut transport = quinn::TransportConfig::default();
    transport.stream_receive_window(500_u32.into());
    let client = site.raw_client_with(transport).await;
    let mut stream = client.send(&headers(&POST, &[])).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    let padding = "~".repeat(2500);
    upstream.send(&format!("HTTP/1.1 200 OK\r\nA: {padding}\r\nContent-Length: 9\r\n\r\na")).await;
    drop(upstream);
    let mut head = vec![0; padding.len()];
    timeout(TEST_TIMEOUT, stream.receive.read_exact(&mut head)).await.unwrap().unwrap();
    assert_eq!(stream.outcome().await, Err(ErrorCode::Internal as u64));
}

/// Chromium reads no response until it has sent its whole request.
#[tokio::test]
async fn upload_can_finish_before_a_truncated_response_is_reset() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    let mut stream = client.open(&headers(&POST, &[("content-length", "2000000")])).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\na").await;
    drop(upstream);
    timeout(TEST_TIMEOUT, stream.receive.read_u8()).await.unwrap().unwrap();
    let body = encode(kind::DATA, &vec![0; 2_000_000]);
    timeout(TEST_TIMEOUT, stream.send.write_all(&body)).await.unwrap().unwrap();
    stream.send.finish().unwrap();
    assert_eq!(stream.outcome().await, Err(ErrorCode::Internal as u64));
}

#[tokio::test]
async fn early_response_stops_the_upload_without_an_error() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    let mut stream = client.open(&headers(&POST, &[])).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 413 No\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno").await;
    assert_eq!(stream.outcome().await, Ok(413));
    let code = timeout(TEST_TIMEOUT, stream.send.stopped()).await.unwrap().unwrap();
    assert_eq!(code.map(u64::from), Some(ErrorCode::NoError as u64));
}

#[tokio::test]
async fn cancelling_either_direction_closes_the_backend_connection() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let (client, code) = (site.raw_client().await, ErrorCode::RequestCancelled as u32);
    for resets_upload in [true, false] {
        let mut stream = client.open(&headers(&POST, &[])).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        match resets_upload {
            true => stream.send.reset(code.into()).unwrap(),
            false => stream.receive.stop(code.into()).unwrap(),
        }
        assert_eq!(read_until_closed(&mut upstream).await, b"");
    }
}
