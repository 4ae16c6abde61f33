//! HTTP/2 connection shutdown and its effect on requests.

use std::time::Duration;

use tidegate_proxy::plan::http_plan::HttpOptions;

use super::frames::*;
use super::*;
use crate::support::wait_until;

/// An HTTP rule for `backend`, with `change` applied to its options.
fn with_options(backend: SocketAddr, change: impl FnOnce(&mut HttpOptions)) -> RuleSpec {
    let mut plan = http_plan(&[backend]);
    change(options_mut(&mut plan));
    plan
}

/// Acknowledges the PING between the two GOAWAY frames and returns the last stream ID.
async fn expect_graceful_goaway(client: &mut RawH2Client) -> u32 {
    let last_stream_id = |goaway: Frame| {
        assert_eq!(goaway.error_code(), NO_ERROR);
        u32::from_be_bytes(goaway.payload[..4].try_into().unwrap())
    };
    assert_eq!(
        last_stream_id(client.wait_for_frame(&[GOAWAY]).await),
        u32::MAX >> 1,
        "the first GOAWAY is a warning"
    );
    let ping = client.wait_for_frame(&[PING]).await;
    client.send(&frame(PING, ACK, 0, &ping.payload)).await;
    last_stream_id(client.wait_for_frame(&[GOAWAY]).await)
}

#[tokio::test]
async fn idle_connection_closes_after_keep_alive_timeout() {
    let backend = Backend::echo().await;
    let keep_alive = |duration| move |options: &mut HttpOptions| options.keep_alive = duration;
    // With zero, the connection closes after the first request.
    for duration in [Duration::from_millis(50), Duration::ZERO] {
        let proxy = Proxy::start(with_options(backend.address, keep_alive(duration))).await;
        let mut client = RawH2Client::connect(&proxy).await;
        client.send_request(1, END_STREAM, &[]).await;
        client.read_response().await;
        assert_eq!(expect_graceful_goaway(&mut client).await, 1);
        assert_eq!(client.read_frame().await, None);
        proxy.wait_for_outcome("ok", 1).await;
    }
}

#[tokio::test]
async fn closes_connection_when_shutdown_ping_is_not_acked() {
    let backend = Backend::echo().await;
    let plan = with_options(backend.address, |options| options.keep_alive = Duration::ZERO);
    let proxy = Proxy::start(plan).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, END_STREAM, &[]).await;
    client.read_response().await;
    client.wait_for_frame(&[PING]).await;
    assert_eq!(client.read_frame().await, None);
    proxy.wait_for_outcome("ok", 1).await;
}

#[tokio::test]
async fn reload_keeps_connection_and_reroutes_next_request() {
    let backend_with = |text: &'static str| Backend::with_handler(move |_| ok(text));
    let (old, new) = (backend_with("old").await, backend_with("new").await);
    let proxy = Proxy::start(http_plan(&[old.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    assert_eq!(client.get("http://a/").await.body, "old");
    proxy.reload(http_plan(&[new.address])).await;
    assert_eq!(client.get("http://a/").await.body, "new");
    assert_eq!(proxy.counts().connections, 1);
}

/// Requests in flight are served, as are requests sent before the client receives the GOAWAY.
#[tokio::test]
async fn replacing_rule_sends_goaway() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = RawH2Client::connect(&proxy).await;
    client.send_request(1, END_STREAM, &[]).await;
    let mut first = backend.accept().await;
    first.read_head().await;
    proxy.replace_rule(http_plan(&[backend.address])).await;
    assert_eq!(client.wait_for_frame(&[GOAWAY]).await.error_code(), NO_ERROR);
    client.send_request(3, END_STREAM, &[]).await;
    let mut second = backend.accept().await;
    second.read_head().await;
    let ping = client.wait_for_frame(&[PING]).await;
    client.send(&frame(PING, ACK, 0, &ping.payload)).await;
    let goaway = client.wait_for_frame(&[GOAWAY]).await;
    assert_eq!(goaway.payload[..4], 3_u32.to_be_bytes());
    // The client may safely retry this request, because it is not processed.
    client.send_request(5, END_STREAM, &[]).await;
    for (upstream, text) in [(&mut second, "two"), (&mut first, "one")] {
        upstream.send(&ok(text)).await;
        assert_eq!(client.read_response().await.1, text.as_bytes());
    }
    assert_eq!(client.read_frame().await, None);
}

#[tokio::test]
async fn closes_connection_when_client_stops_reading() {
    let body = "x".repeat(64 << 20);
    let backend = Backend::with_handler(move |_| ok(&body)).await;
    let mut plan = with_options(backend.address, |options| {
        options.keep_alive = Duration::from_millis(10);
        options.header_timeout = Duration::from_secs(1);
    });
    // Long enough for the socket to fill before the request times out.
    plan.idle_timeout = Duration::from_secs(1);
    let proxy = Proxy::start(plan).await;
    let mut client = RawH2Client::connect(&proxy).await;
    // Maximize the window, so that only the socket applies backpressure.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff])).await;
    client.send(&frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes())).await;
    client.send_request(1, END_STREAM, &[]).await;
    proxy.wait_for_outcome("idle_timeout", 1).await;
}

#[tokio::test]
async fn incomplete_header_block_times_out() {
    let backend = Backend::echo().await;
    let short_timeout = |options: &mut HttpOptions| options.header_timeout = Duration::from_secs(1);
    let proxy = Proxy::start(with_options(backend.address, short_timeout)).await;
    let whole = frame(HEADERS, END_STREAM, 1, &header_block(&GET));
    for start in [&whole[..], &whole[..12]] {
        let mut client = RawH2Client::connect(&proxy).await;
        client.send(start).await;
        assert_ne!(client.wait_for_frame(&[GOAWAY]).await.error_code(), NO_ERROR);
    }
    wait_until("both requests are counted as 408", || {
        let snapshot = proxy.snapshot.current();
        let mut by_route = snapshot.rules[0].http.as_ref().unwrap().counts();
        by_route.any(|(_, counts)| counts.by_class[3] == 2)
    })
    .await;
}

/// Closing a drained backend's connections must reset an HTTP/2 stream that awaits its response,
/// although the notification wakes only the connection's task and names no request.
#[tokio::test]
async fn cutting_drained_backend_resets_stream() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let request_task = tokio::spawn(async move { client.get("http://a/").await.head.status() });
    let mut silent = backend.accept().await;
    silent.read_head().await;
    let rule = proxy.snapshot.current().rules[0].clone();
    rule.pool.cut_drained(&backend.address.into());
    proxy.workers.check_cuts();
    assert!(
        timeout(TEST_TIMEOUT, request_task).await.expect("the request is still pending").is_err(),
        "expected a reset"
    );
}
