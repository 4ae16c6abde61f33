//! Connection errors, limits, timeouts and graceful shutdown.

use std::time::Duration;

use futures_util::FutureExt as _;
use tidegate_http::h3::control::{MAX_REQUEST_ID, goaway};
use tidegate_proxy::AccessLogFormat;

use super::*;
use crate::support::wait_until;

#[tokio::test]
async fn protocol_violations_close_the_connection() {
    let site = Site::with_plan(http_plan(&[])).await;
    for (request, expected) in [
        (encode(kind::DATA, b"a"), ErrorCode::FrameUnexpected),
        (encode(kind::HEADERS, b"\x01\0\x80"), ErrorCode::QpackDecompression),
        (b"\x01\x09\0".to_vec(), ErrorCode::Frame),
    ] {
        let client = site.raw_client().await;
        let _stream = client.send(&request).await;
        assert_eq!(client.close_code().await, expected as u64);
    }
    for (frame, expected) in
        [(&b"\x04\0"[..], ErrorCode::FrameUnexpected), (b"", ErrorCode::ClosedCriticalStream)]
    {
        let mut client = site.raw_client().await;
        client.control.write_all(frame).await.unwrap();
        client.control.finish().unwrap();
        assert_eq!(client.close_code().await, expected as u64);
    }
    site.proxy.wait_for_outcome("http3_broken", 5).await;
}

#[tokio::test]
async fn unknown_streams_are_stopped() {
    let site = Site::with_plan(http_plan(&[])).await;
    let client = site.raw_client().await;
    let mut stream = client.connection.open_uni().await.unwrap();
    stream.write_all(b"\x21grease").await.unwrap();
    let code = timeout(TEST_TIMEOUT, stream.stopped()).await.unwrap().unwrap();
    assert_eq!(code.map(u64::from), Some(ErrorCode::StreamCreation as u64));
    assert_eq!(client.send(&headers(&GET, &[])).await.outcome().await, Ok(404));
}

#[tokio::test]
async fn frame_floods_close_the_connection() {
    let site = Site::with_plan(http_plan(&[])).await;
    let flood = encode(0x21, &[]).repeat(10_000);
    let client = site.raw_client().await;
    let _stream = client.open(&flood).await;
    assert_eq!(client.close_code().await, ErrorCode::ExcessiveLoad as u64);
    let mut client = site.raw_client().await;
    let _ = client.control.write_all(&flood).await;
    assert_eq!(client.close_code().await, ErrorCode::ExcessiveLoad as u64);
    site.proxy.wait_for_outcome("http3_flood", 2).await;
}

#[tokio::test]
async fn ended_streams_do_not_count_toward_the_stream_limit() {
    let backend = Backend::echo().await;
    let site = Site::with_options(backend.address, |options| options.max_streams = 2).await;
    let client = site.raw_client().await;
    for _ in 0..5 {
        client.open(&headers(&POST, &[])).await.send.reset(0_u32.into()).unwrap();
        drop(client.send(&headers(&GET, &[])).await);
        assert!(client.open(&headers(&[], &[])).await.outcome().await.is_err());
        assert_eq!(client.send(&headers(&GET, &[])).await.outcome().await, Ok(200));
    }
}

#[tokio::test]
async fn last_free_stream_is_reusable_while_all_others_stay_open() {
    // A connection starts with at most 100 streams, and gets the rest on demand.
    for max_streams in [8, 100, 101, 256] {
        let mut plan = http_plan(&[]);
        let options = options_mut(&mut plan);
        (options.max_streams, options.header_timeout) = (max_streams, Duration::from_secs(3600));
        let site = Site::with_plan(plan).await;
        let (client, request) = (site.raw_client().await, headers(&GET, &[]));
        let ((start, rest), mut streams) = (request.split_at(5), Vec::new());
        for _ in 1..max_streams {
            streams.push(client.open(start).await);
        }
        for _ in 0..3 {
            assert_eq!(client.send(&request).await.outcome().await, Ok(404));
        }
        streams.push(client.open(start).await);
        assert!(client.connection.open_bi().now_or_never().is_none(), "over {max_streams} streams");
        for stream in &mut streams {
            stream.send.write_all(rest).await.unwrap();
            stream.send.finish().unwrap();
        }
        for stream in &mut streams {
            assert_eq!(stream.outcome().await, Ok(404));
        }
    }
}

#[tokio::test]
async fn incomplete_head_times_out_alone() {
    let (backend, limit) = (Backend::echo().await, Duration::from_millis(100));
    let site = Site::with_options(backend.address, |options| options.header_timeout = limit).await;
    let (client, request) = (site.raw_client().await, headers(&GET, &[]));
    let outcome = client.open(&request[..5]).await.outcome().await;
    assert_eq!(outcome, Err(ErrorCode::RequestRejected as u64));
    assert_eq!(client.send(&request).await.outcome().await, Ok(200));
}

#[tokio::test]
async fn paused_stream_does_not_block_others() {
    let backend = Backend::with_handler(|_| ok(&"x".repeat(100_000))).await;
    let site = Site::start(backend.address).await;
    let mut transport = quinn::TransportConfig::default();
    transport.stream_receive_window(8000_u32.into()).receive_window(20_000_u32.into());
    let client = site.raw_client_with(transport).await;
    let mut paused = client.send(&headers(&GET, &[])).await;
    assert_eq!(client.send(&headers(&GET, &[])).await.outcome().await, Ok(200));
    assert_eq!(paused.outcome().await, Ok(200));
}

#[tokio::test]
async fn unread_response_is_logged_as_an_idle_timeout() {
    let mut plan = RuleSpec { idle_timeout: Duration::from_millis(100), ..http_plan(&[]) };
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    enable_http3(&mut plan, &ca);
    let proxy =
        metrics::start_with_access_log(plan.clone(), dir.path(), AccessLogFormat::Json).await;
    let site = Site { proxy, plan, ca };
    let mut transport = quinn::TransportConfig::default();
    transport.stream_receive_window(20_u32.into());
    let client = site.raw_client_with(transport).await;
    let _stream = client.send(&headers(&GET, &[])).await;
    let log = || std::fs::read_to_string(dir.path().join("access.log")).unwrap_or_default();
    let is_timeout = |line: &str| line.contains("idle_timeout") && line.contains(r#""status":404"#);
    wait_until("the timeout is logged", || log().lines().any(is_timeout)).await;
}

#[tokio::test]
async fn idle_connection_is_closed_without_an_error() {
    let (backend, limit) = (Backend::echo().await, Duration::from_millis(100));
    let site = Site::with_options(backend.address, |options| options.keep_alive = limit).await;
    let client = site.raw_client().await;
    assert_eq!(client.send(&headers(&GET, &[])).await.outcome().await, Ok(200));
    assert_eq!(client.close_code().await, ErrorCode::NoError as u64);
}

#[tokio::test]
async fn replaced_rule_sends_goaway_and_finishes_its_requests() {
    let backend = ManualBackend::new().await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    let mut stream = client.send(&headers(&GET, &[])).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    site.proxy.replace_rule(site.plan.clone()).await;
    let (mut control, mut received) = (client.connection.accept_uni().await.unwrap(), Vec::new());
    while !received.ends_with(&goaway(MAX_REQUEST_ID)) {
        received.push(timeout(TEST_TIMEOUT, control.read_u8()).await.expect("no GOAWAY").unwrap());
    }
    upstream.send(&ok("done")).await;
    assert_eq!(stream.outcome().await, Ok(200));
    assert_eq!(client.close_code().await, ErrorCode::NoError as u64);
}

/// The uploads that wait for the backend must not use up the connection's flow control window.
#[tokio::test]
async fn queued_uploads_do_not_block_the_running_upload() {
    const LENGTH: usize = 1_200_000;
    let backend = Backend::with_handler(|_| ok("")).await;
    let site = Site::with_plan(crate::proxy::http::backends::queuing::single_slot_plan(
        backend.address,
        true,
        TEST_TIMEOUT,
    ))
    .await;
    let (client, mut streams) = (site.raw_client().await, Vec::new());
    for _ in 0..3 {
        streams
            .push(client.open(&headers(&POST, &[("content-length", &LENGTH.to_string())])).await);
    }
    wait_until("two uploads are queued", || {
        crate::proxy::http::backends::queuing::queue_len(&site.proxy) == 2
    })
    .await;
    let mut uploads = tokio::task::JoinSet::new();
    for mut stream in streams.into_iter().rev() {
        uploads.spawn(async move {
            stream.send.write_all(&encode(kind::DATA, &vec![0; LENGTH])).await.unwrap();
            stream.send.finish().unwrap();
            stream.outcome().await
        });
    }
    let outcomes = timeout(TEST_TIMEOUT, uploads.join_all()).await.expect("an upload stalled");
    assert_eq!(outcomes, [Ok(200); 3]);
}

#[tokio::test]
async fn window_grows_once_an_upload_is_being_read() {
    const INITIAL_WINDOW: usize = 256 << 10;
    let backend = Backend::with_handler(|_| ok("")).await;
    let site = Site::start(backend.address).await;
    let client = site.raw_client().await;
    let mut stream = client.open(&headers(&POST, &[("content-length", "2000000")])).await;
    let body = encode(kind::DATA, &vec![0; 2_000_000]);
    // Each write takes as much as the window allows.
    let first = stream.send.write(&body).await.unwrap();
    assert!(first <= INITIAL_WINDOW, "{first}");
    let second = timeout(TEST_TIMEOUT, stream.send.write(&body[first..])).await.unwrap().unwrap();
    assert!(second > 3 * INITIAL_WINDOW, "{second}");
    timeout(TEST_TIMEOUT, stream.send.write_all(&body[first + second..])).await.unwrap().unwrap();
    stream.send.finish().unwrap();
    assert_eq!(stream.outcome().await, Ok(200));
}
