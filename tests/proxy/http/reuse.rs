//! Reuse of backend connections.

use super::*;

const GET: &str = "GET /again HTTP/1.1\r\nHost: a\r\n\r\n";

/// Completes one request and returns the idle client and backend connections.
async fn served(backend: &Played, proxy: &Proxy) -> (Client, Client) {
    let mut client = Client::of(proxy).await;
    client.send("GET /first HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send(&ok("first")).await;
    client.answer().await;
    (client, upstream)
}

#[tokio::test]
async fn what_may_be_sent_twice_is_sent_again_when_a_resting_connection_has_died() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    for request in [
        GET,
        "DELETE /again HTTP/1.1\r\nHost: a\r\n\r\n",
        "PUT /again HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody",
    ] {
        let (mut client, mut upstream) = served(&backend, &proxy).await;
        client.send(request).await;
        assert!(upstream.head().await.contains(" /again "));
        drop(upstream);
        let mut upstream = backend.accept().await;
        assert!(upstream.head().await.contains(" /again "));
        if request.ends_with("body") {
            upstream.until("body").await;
        }
        upstream.send(&ok("second")).await;
        assert!(client.answer().await.ends_with("second"), "{request}");
        drop(upstream);
    }
}

#[tokio::test]
async fn what_may_not_be_sent_twice_becomes_502() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let (mut client, mut upstream) = served(&backend, &proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody").await;
    upstream.until("body").await;
    drop(upstream);
    let answer = client.answer().await;
    assert!(answer.starts_with("HTTP/1.1 502 "), "{answer}");
    assert!(!answer.contains("Connection: close"), "all of the request has come: {answer}");
    // The client connection stays usable.
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    assert!(upstream.head().await.starts_with("GET /again "), "the POST came twice");
}

#[tokio::test]
async fn a_connection_that_was_closed_while_it_rested_is_not_used() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let (mut client, upstream) = served(&backend, &proxy).await;
    drop(upstream);
    // Even a non-idempotent request succeeds, because the close is detected before it is sent.
    client.send("POST /post HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await;
    let mut upstream = backend.accept().await;
    assert!(upstream.head().await.starts_with("POST /post "));
    upstream.send(&ok("new")).await;
    assert!(client.answer().await.ends_with("new"));
}

/// The backend may close a pooled connection just as the next request arrives.
#[tokio::test]
async fn a_connection_that_its_backend_is_about_to_close_is_not_used() {
    for (timeout, reused) in [(1, false), (60, true)] {
        let backend = Backend::answering(move |_| {
            format!("HTTP/1.1 200 OK\r\nKeep-Alive: timeout={timeout}\r\nContent-Length: 0\r\n\r\n")
        })
        .await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..2 {
            client.ask("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await;
        }
        assert_eq!(backend.connections() == 1, reused, "{timeout}");
    }
}

#[tokio::test]
async fn bytes_that_nobody_asked_for_are_no_answer() {
    let stray = ok("stray");
    for behind in [true, false] {
        let backend = Played::new().await;
        let proxy = Proxy::of(http_plan(&[backend.address])).await;
        let (mut client, mut upstream) = served(&backend, &proxy).await;
        if behind {
            client.send(GET).await;
            upstream.head().await;
            upstream.send(&(ok("asked for") + &stray)).await;
            assert!(client.answer().await.ends_with("asked for"));
        } else {
            upstream.send(&stray).await;
        }
        client.send(GET).await;
        let mut next = backend.accept().await;
        next.head().await;
        next.send(&ok("right")).await;
        assert!(client.answer().await.ends_with("right"), "behind: {behind}");
    }
}

#[tokio::test]
async fn a_backend_that_answers_and_closes_gets_a_new_connection_for_each_request() {
    let backend =
        Backend::answering(|request| ok(request).replacen("\r\n", "\r\nConnection: close\r\n", 1))
            .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = Client::of(&proxy).await;
    for request in [GET, "POST /again HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", GET] {
        let answer = client.ask(request).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(!answer.contains("Connection: close"), "that is the backend's own: {answer}");
    }
    assert_eq!(backend.connections(), 3);
}

#[tokio::test]
async fn connections_are_not_used_again_where_the_rule_says_so() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().options.reuse_backends = false;
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..3 {
        let answer = client.ask(GET).await;
        let (head, sent) = answer.split_once("\r\n\r\n").unwrap();
        assert!(sent.contains("\r\nConnection: close\r\n"), "the backend is to know: {sent}");
        assert!(!head.contains("Connection"), "{head}");
    }
    assert_eq!(backend.connections(), 3);
}
