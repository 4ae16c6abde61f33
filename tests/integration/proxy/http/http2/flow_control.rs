//! Flow control and fairness between streams on one connection.

use std::collections::HashMap;
use std::time::Duration;

use super::frames::*;
use super::*;

/// A transfer with no progress for this long is considered stalled.
const STALL_TIMEOUT: Duration = Duration::from_millis(50);

/// Sends data until the flow-control windows are exhausted, and returns the number of bytes sent.
async fn fill_window(body: &mut SendStream<Bytes>) -> usize {
    let mut sent = 0;
    loop {
        body.reserve_capacity(64 * 1024);
        let capacity = std::future::poll_fn(|cx| body.poll_capacity(cx));
        let Ok(capacity) = timeout(STALL_TIMEOUT, capacity).await else { return sent };
        let capacity = capacity.unwrap().unwrap();
        body.send_data(vec![b'x'; capacity].into(), false).unwrap();
        sent += capacity;
    }
}

#[tokio::test]
async fn stalled_uploads_do_not_block_other_streams() {
    let (stalled, echo) = (ManualBackend::new().await, Backend::echo().await);
    let proxy = Proxy::start(http_plan(&[stalled.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let mut uploads = Vec::new();
    for _ in 0..20 {
        let (response, mut body) =
            client.start_request(Request::post("http://a/").body(()).unwrap()).await;
        let upstream = stalled.accept().await;
        assert!(fill_window(&mut body).await > 60_000);
        uploads.push((response, body, upstream));
    }
    proxy.reload(http_plan(&[echo.address])).await;
    let (response, mut body) =
        client.start_request(Request::post("http://a/").body(()).unwrap()).await;
    body.reserve_capacity(60_000);
    while body.capacity() < 60_000 {
        let capacity = std::future::poll_fn(|cx| body.poll_capacity(cx));
        timeout(TEST_TIMEOUT, capacity)
            .await
            .expect("no window capacity in time")
            .unwrap()
            .unwrap();
    }
    body.send_data(vec![b'y'; 60_000].into(), true).unwrap();
    assert!(read_response(response).await.unwrap().body.matches('y').count() >= 60_000);
}

#[tokio::test]
async fn responses_are_interleaved_across_streams() {
    const STREAMS: u32 = 200;
    const LENGTH: usize = 128 * 1024;
    let body = "x".repeat(LENGTH);
    let backend = Backend::with_handler(move |_| ok(&body)).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    // Maximize the stream windows.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff])).await;
    for number in 0..STREAMS {
        client.send_request(2 * number + 1, END_STREAM, &[]).await;
    }
    let (mut received, mut ended) = (HashMap::<u32, usize>::new(), 0);
    let (mut started, mut bytes_at_half) = (0, None);
    while ended < STREAMS {
        let data = client.wait_for_frame(&[HEADERS, DATA, RST_STREAM, GOAWAY]).await;
        if data.kind == HEADERS {
            // Open the connection window only when every response has started, so that the result
            // does not depend on how fast the backend responds.
            started += 1;
            if started == STREAMS {
                client.send(&frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes())).await;
            }
            continue;
        }
        assert_eq!(data.kind, DATA, "{data:?}");
        *received.entry(data.stream).or_default() += data.payload.len();
        ended += u32::from(data.flags & END_STREAM != 0);
        if ended == STREAMS / 2 {
            bytes_at_half.get_or_insert_with(|| received.values().sum::<usize>());
        }
    }
    assert!(received.values().all(|length| *length == LENGTH));
    // If streams were served sequentially, only half of the bytes would have arrived when half of
    // the streams had ended.
    let share = bytes_at_half.unwrap() as f64 / (LENGTH * STREAMS as usize) as f64;
    assert!(share > 0.6, "{share}");
}

#[tokio::test]
async fn response_passes_through_one_byte_window() {
    let backend = Backend::with_handler(|_| ok("hello")).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    // Set the stream window to one byte.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1])).await;
    client.send_request(1, END_STREAM, &[]).await;
    let mut body = Vec::<u8>::new();
    loop {
        let data = client.wait_for_frame(&[DATA, RST_STREAM, GOAWAY]).await;
        assert_eq!(data.kind, DATA, "{data:?}");
        body.extend(&data.payload);
        if data.flags & END_STREAM != 0 {
            break;
        }
        client.send(&frame(WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1])).await;
    }
    assert_eq!(body, b"hello");
}

#[tokio::test]
async fn stream_over_max_streams_gets_refused_stream() {
    let backend = ManualBackend::new().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).max_streams = 1;
    let proxy = Proxy::start(plan).await;
    let mut client = RawH2Client::connect(&proxy).await;
    let settings = client.wait_for_frame(&[SETTINGS]).await;
    assert!(settings.payload.chunks(6).any(|setting| setting == [0, 3, 0, 0, 0, 1]));
    client.send_request(1, END_STREAM, &[]).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    client.send_request(3, END_STREAM, &[]).await;
    let rejected = client.wait_for_frame(&[RST_STREAM]).await;
    assert_eq!((rejected.stream, rejected.error_code()), (3, REFUSED_STREAM));
    upstream.send(&ok("one")).await;
    assert_eq!(client.read_response().await.1, b"one");
}

/// Some clients read nothing until they have sent their whole request, and discard a response if
/// the stream is reset before that.
#[tokio::test]
async fn upload_can_finish_after_an_early_response() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    options_mut(&mut plan).max_body = Some(1000);
    let proxy = Proxy::start(plan).await;
    let mut client = H2Client::connect(&proxy).await;
    let request = Request::post("http://a/").header("content-length", 20 << 20).body(()).unwrap();
    let (response, mut body) = client.start_request(request).await;
    let mut remaining = 20 << 20;
    while remaining > 0 {
        body.reserve_capacity(remaining);
        let capacity = timeout(TEST_TIMEOUT, std::future::poll_fn(|cx| body.poll_capacity(cx)));
        let capacity = capacity.await.expect("no window in time").expect("reset").unwrap();
        remaining -= capacity;
        body.send_data(vec![0; capacity].into(), remaining == 0).unwrap();
    }
    assert_eq!(read_response(response).await.unwrap().head.status(), 413);
}

#[tokio::test]
async fn stream_is_reset_when_its_window_never_opens() {
    let backend = Backend::with_handler(|_| ok("hello")).await;
    let mut plan = http_plan(&[backend.address]);
    plan.idle_timeout = Duration::from_millis(100);
    // The reset must not wait for this timeout.
    options_mut(&mut plan).header_timeout = 2 * TEST_TIMEOUT;
    let proxy = Proxy::start(plan).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).await;
    client.send_request(1, END_STREAM, &[]).await;
    assert_eq!(client.wait_for_frame(&[DATA, RST_STREAM]).await.kind, RST_STREAM);
}

#[tokio::test]
async fn finished_grpc_call_frees_its_stream_slot() {
    let mut plan = http_plan(&[]);
    options_mut(&mut plan).max_streams = 1;
    let proxy = Proxy::start(plan).await;
    let mut client = RawH2Client::connect(&proxy).await;
    let call = header_block(&[
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "a"),
        (":path", "/a.B/C"),
        ("content-type", "application/grpc"),
    ]);
    client.send(&frame(HEADERS, END_HEADERS, 1, &call)).await;
    client.read_response().await;
    client.send_request(3, END_STREAM, &[]).await;
    let reset = client.wait_for_frame(&[HEADERS, RST_STREAM]).await;
    assert_eq!((reset.kind, reset.stream, reset.error_code()), (RST_STREAM, 1, 0));
    assert_eq!(client.read_response().await.0.stream, 3);
}
