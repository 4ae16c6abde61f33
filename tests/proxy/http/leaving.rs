//! Clients that disconnect or half-close.

use std::time::Duration;

use socket2::SockRef;

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
/// A half-close this long after the request means that the client gave up.
const LATER: Duration = Duration::from_millis(200);

#[tokio::test]
async fn the_backend_of_a_client_that_gave_up_is_let_go() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    tokio::time::sleep(LATER).await;
    drop(client);
    assert_eq!(upstream.rest().await, "");
    proxy.has_ended("client_gone", 1).await;
}

/// Extra data sent by a client must not hide its disconnect.
#[tokio::test]
async fn nothing_more_is_sent_for_a_client_that_has_reset_its_connection() {
    let more = "POST /more HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
    for (at_once, answered) in [(true, false), (false, false), (true, true)] {
        let backend = Played::new().await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        client.send(&[GET, if at_once { more } else { "" }].concat()).await;
        let mut upstream = backend.accept().await;
        upstream.head().await;
        client.send(if at_once { "" } else { more }).await;
        SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        if answered {
            // The response races with the disconnect.
            upstream.0.try_write(ok("late").as_bytes()).unwrap();
        }
        proxy.has_ended("client_gone", 1).await;
        let mut rest = Vec::new();
        let _ = timeout(SOON, upstream.0.read_to_end(&mut rest)).await.expect("no end in time");
        assert_eq!(String::from_utf8_lossy(&rest), "", "{at_once} {answered}");
    }
}

#[tokio::test]
async fn the_backend_is_let_go_when_the_client_leaves_an_answer_that_pauses() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n").await;
    client.until("data: 1\n\n").await;
    tokio::time::sleep(LATER).await;
    drop(client);
    let mut rest = [0];
    let end = timeout(SOON, upstream.0.read(&mut rest)).await.expect("no end in time");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn a_client_that_ends_its_half_behind_the_request_gets_its_answer() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    for body in ["", "hello"] {
        let mut client = Client::of(&proxy).await;
        let length = body.len();
        let request =
            format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        client.send(&request).await;
        client.0.shutdown().await.unwrap();
        let mut upstream = backend.accept().await;
        upstream.head().await;
        upstream.until(body).await;
        tokio::time::sleep(LATER).await;
        upstream.send("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\ndo").await;
        tokio::time::sleep(LATER).await;
        upstream.send("ne").await;
        assert!(client.rest().await.ends_with("\r\n\r\ndone"));
    }
}

#[tokio::test]
async fn a_client_that_leaves_in_its_body_takes_the_backend_along() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").await;
    let mut upstream = backend.accept().await;
    upstream.until("half").await;
    drop(client);
    assert_eq!(upstream.rest().await, "");
    proxy.has_ended("client_gone", 1).await;
}
