//! Reloads and shutdown, as seen by connected clients.

use super::*;
use crate::support::until;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[tokio::test]
async fn the_next_request_of_a_connection_goes_by_the_new_rule() {
    let [one, two] =
        [Backend::answering(|_| ok("one")).await, Backend::answering(|_| ok("two")).await];
    let proxy = Proxy::of(http_plan(&[one.address])).await;
    let mut client = Client::of(&proxy).await;
    assert!(client.ask(GET).await.ends_with("one"));
    proxy.reload(http_plan(&[two.address])).await;
    assert!(client.ask(GET).await.ends_with("two"));
    proxy.reload(http_plan(&[])).await;
    assert!(client.ask(GET).await.starts_with("HTTP/1.1 404 "));
    proxy.reload(http_plan(&[one.address])).await;
    assert!(client.ask(GET).await.ends_with("one"));
}

/// The new rule has not counted the connection against its limits, so it serves one request only.
#[tokio::test]
async fn clients_of_a_rule_that_is_gone_have_to_connect_again() {
    let [one, two] =
        [Backend::answering(|_| ok("one")).await, Backend::answering(|_| ok("two")).await];
    let proxy = Proxy::of(http_plan(&[one.address])).await;
    let (mut busy, mut idle) = (Client::of(&proxy).await, Client::of(&proxy).await);
    for client in [&mut busy, &mut idle] {
        assert!(client.ask(GET).await.ends_with("one"));
    }
    proxy.replace(http_plan(&[two.address])).await;
    busy.send(GET).await;
    let last = busy.rest().await;
    assert!(last.contains("\r\nConnection: close\r\n") && last.ends_with("two"), "{last}");
    assert!(idle.ends().await);
    assert!(Client::of(&proxy).await.ask(GET).await.ends_with("two"));
}

#[tokio::test]
async fn a_request_under_way_is_finished_by_the_rule_that_it_began_with() {
    let (old, new) = (Played::new().await, Backend::answering(|_| ok("new")).await);
    let proxy = Proxy::of(http_plan(&[old.address])).await;
    let mut client = Client::of(&proxy).await;
    client.send(GET).await;
    let mut upstream = old.accept().await;
    upstream.head().await;
    proxy.reload(http_plan(&[new.address])).await;
    upstream.send(&ok("old")).await;
    assert!(client.answer().await.ends_with("old"));
    assert!(client.ask(GET).await.ends_with("new"));
}

#[tokio::test]
async fn a_drain_ends_idle_connections_and_finishes_what_is_under_way() {
    let backend = Played::new().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut idle = Client::of(&proxy).await;
    idle.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.head().await;
    upstream.send("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").await;
    idle.answer().await;
    let mut busy = Client::of(&proxy).await;
    busy.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhel").await;
    let mut upstream = backend.accept().await;
    upstream.until("hel").await;
    proxy.workers.unlisten_all().await;
    assert!(idle.ends().await);
    busy.send("lo").await;
    upstream.until("lo").await;
    upstream.send(&ok("done")).await;
    let answer = busy.rest().await;
    assert!(answer.contains("Connection: close\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\ndone"), "{answer}");
    timeout(SOON, proxy.workers.idle()).await.expect("no connection is left");
}

/// The client's request may be in transit, or still unread in the socket.
#[tokio::test]
async fn a_connection_without_a_request_may_still_ask_once_while_the_node_drains() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let [mut new, mut kept] = [Client::of(&proxy).await, Client::of(&proxy).await];
    assert!(!kept.ask(GET).await.contains("Connection: close\r\n"));
    until("both are accepted", || proxy.counts().active == 2).await;
    proxy.workers.unlisten_all().await;
    for client in [&mut new, &mut kept] {
        client.send(&GET.repeat(2)).await;
        let answer = client.rest().await;
        assert_eq!(answer.matches("HTTP/1.1 200 ").count(), 1, "{answer}");
        assert!(answer.contains("Connection: close\r\n"), "{answer}");
    }
}
