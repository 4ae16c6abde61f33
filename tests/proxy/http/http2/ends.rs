//! HTTP/2 connection shutdown and its effect on requests.

use std::time::Duration;

use tidegate::proxy::http_plan::HttpOptions;

use super::frames::*;
use super::*;

fn with_options(backend: SocketAddr, change: impl FnOnce(&mut HttpOptions)) -> RulePlan {
    let mut plan = http_plan(&[backend]);
    change(&mut plan.http.as_mut().unwrap().options);
    plan
}

/// Acknowledges the PING between the two GOAWAY frames and returns the last stream ID.
async fn is_sent_away(client: &mut Frames) -> u32 {
    let last = |goaway: Frame| {
        assert_eq!(goaway.reason(), NO_ERROR);
        u32::from_be_bytes(goaway.content[..4].try_into().unwrap())
    };
    assert_eq!(last(client.until(&[GOAWAY]).await), u32::MAX >> 1, "the first one warns");
    let ping = client.until(&[PING]).await;
    client.send(&frame(PING, ACK, 0, &ping.content)).await;
    last(client.until(&[GOAWAY]).await)
}

#[tokio::test]
async fn a_connection_at_rest_ends_with_its_time() {
    let backend = Backend::echo().await;
    let keep_alive = |time| move |options: &mut HttpOptions| options.keep_alive = time;
    // With zero, the connection closes after the first request.
    for time in [Duration::from_millis(50), Duration::ZERO] {
        let proxy = Proxy::of(with_options(backend.address, keep_alive(time))).await;
        let mut client = Frames::of(&proxy).await;
        client.ask(1, END_STREAM, &[]).await;
        client.answer().await;
        assert_eq!(is_sent_away(&mut client).await, 1);
        assert_eq!(client.next().await, None);
        proxy.has_ended("ok", 1).await;
    }
}

#[tokio::test]
async fn a_client_that_answers_no_ping_is_let_go() {
    let backend = Backend::echo().await;
    let plan = with_options(backend.address, |options| options.keep_alive = Duration::ZERO);
    let proxy = Proxy::of(plan).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, END_STREAM, &[]).await;
    client.answer().await;
    client.until(&[PING]).await;
    assert_eq!(client.next().await, None);
    proxy.has_ended("ok", 1).await;
}

#[tokio::test]
async fn a_reload_leaves_the_connection_and_leads_the_next_request_elsewhere() {
    let answering = |text: &'static str| Backend::answering(move |_| ok(text));
    let (old, new) = (answering("old").await, answering("new").await);
    let proxy = Proxy::of(http_plan(&[old.address])).await;
    let mut client = H2Client::of(&proxy).await;
    assert_eq!(client.get("http://a/").await.body, "old");
    proxy.reload(http_plan(&[new.address])).await;
    assert_eq!(client.get("http://a/").await.body, "new");
    assert_eq!(proxy.counts().connections, 1);
}

/// Requests in flight are served, as are requests sent before the client receives the GOAWAY.
#[tokio::test]
async fn a_rule_that_is_gone_sends_its_clients_away() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Frames::of(&proxy).await;
    client.ask(1, END_STREAM, &[]).await;
    let mut first = backend.accept().await;
    first.head().await;
    proxy.replace(http_plan(&[backend.address])).await;
    assert_eq!(client.until(&[GOAWAY]).await.reason(), NO_ERROR);
    client.ask(3, END_STREAM, &[]).await;
    let mut second = backend.accept().await;
    second.head().await;
    let ping = client.until(&[PING]).await;
    client.send(&frame(PING, ACK, 0, &ping.content)).await;
    let goaway = client.until(&[GOAWAY]).await;
    assert_eq!(goaway.content[..4], 3_u32.to_be_bytes());
    // The client may safely retry this request, because it is not processed.
    client.ask(5, END_STREAM, &[]).await;
    for (upstream, text) in [(&mut second, "two"), (&mut first, "one")] {
        upstream.send(&ok(text)).await;
        assert_eq!(client.answer().await.1, text.as_bytes());
    }
    assert_eq!(client.next().await, None);
}

#[tokio::test]
async fn a_client_that_reads_nothing_more_is_given_up() {
    let body = "x".repeat(64 << 20);
    let backend = Backend::answering(move |_| ok(&body)).await;
    let mut plan = with_options(backend.address, |options| {
        options.keep_alive = Duration::from_millis(10);
        options.header_timeout = Duration::from_secs(1);
    });
    plan.idle_timeout = Duration::from_millis(200);
    let proxy = Proxy::of(plan).await;
    let mut client = Frames::of(&proxy).await;
    // Maximize the window, so that only the socket applies backpressure.
    client.send(&frame(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff])).await;
    client.send(&frame(WINDOW_UPDATE, 0, 0, &0x7000_0000_u32.to_be_bytes())).await;
    client.ask(1, END_STREAM, &[]).await;
    proxy.has_ended("ok", 1).await;
}

/// The cut notification wakes the connection task and does not identify individual requests.
#[tokio::test]
async fn a_request_hears_that_its_backend_was_cut() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = H2Client::of(&proxy).await;
    let asked = tokio::spawn(async move { client.get("http://a/").await.head.status() });
    let mut silent = backend.accept().await;
    silent.head().await;
    let rule = proxy.snapshot.current().rules[0].clone();
    rule.pool.cut_drained(&backend.address.into());
    proxy.workers.check_cuts();
    assert!(timeout(SOON, asked).await.expect("it waits on").is_err(), "a reset");
}
