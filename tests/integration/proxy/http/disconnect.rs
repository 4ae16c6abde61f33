//! Clients that disconnect or half-close.

use std::time::Duration;

use socket2::SockRef;

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
/// A half-close this long after the request means that the client gave up.
const GIVE_UP_DELAY: Duration = Duration::from_millis(200);

#[tokio::test]
async fn client_disconnect_closes_backend_connection() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    tokio::time::sleep(GIVE_UP_DELAY).await;
    drop(client);
    assert_eq!(upstream.read_to_close().await, "");
    proxy.wait_for_outcome("client_gone", 1).await;
}

/// Extra data sent by a client must not hide its disconnect.
#[tokio::test]
async fn pipelined_request_is_dropped_after_client_reset() {
    let pipelined = "POST /more HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
    for (same_write, backend_responds) in [(true, false), (false, false), (true, true)] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        client.send(&[GET, if same_write { pipelined } else { "" }].concat()).await;
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        client.send(if same_write { "" } else { pipelined }).await;
        SockRef::from(&client.0).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        if backend_responds {
            // The response races with the disconnect.
            upstream.0.try_write(ok("late").as_bytes()).unwrap();
        }
        proxy.wait_for_outcome("client_gone", 1).await;
        let mut rest = Vec::new();
        let _ =
            timeout(TEST_TIMEOUT, upstream.0.read_to_end(&mut rest)).await.expect("no end in time");
        assert_eq!(String::from_utf8_lossy(&rest), "", "{same_write} {backend_responds}");
    }
}

#[tokio::test]
async fn disconnect_during_paused_response_closes_backend_connection() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send(GET).await;
    let mut upstream = backend.accept().await;
    upstream.read_head().await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n").await;
    client.read_until("data: 1\n\n").await;
    tokio::time::sleep(GIVE_UP_DELAY).await;
    drop(client);
    let mut rest = [0];
    let end = timeout(TEST_TIMEOUT, upstream.0.read(&mut rest)).await.expect("no end in time");
    assert!(matches!(end, Ok(0) | Err(_)), "{end:?}");
}

#[tokio::test]
async fn half_closed_client_receives_response() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    for body in ["", "hello"] {
        let mut client = Client::connect(&proxy).await;
        let length = body.len();
        let request =
            format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        client.send(&request).await;
        client.0.shutdown().await.unwrap();
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        upstream.read_until(body).await;
        tokio::time::sleep(GIVE_UP_DELAY).await;
        upstream.send("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\ndo").await;
        tokio::time::sleep(GIVE_UP_DELAY).await;
        upstream.send("ne").await;
        assert!(client.read_to_close().await.ends_with("\r\n\r\ndone"));
    }
}

#[tokio::test]
async fn disconnect_during_upload_closes_backend_connection() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").await;
    let mut upstream = backend.accept().await;
    upstream.read_until("half").await;
    drop(client);
    assert_eq!(upstream.read_to_close().await, "");
    proxy.wait_for_outcome("client_gone", 1).await;
}

#[tokio::test]
async fn reset_during_upload_and_paused_response_closes_backend_connection() {
    let backend = ManualBackend::new().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf").await;
    let mut upstream = backend.accept().await;
    upstream.read_until("half").await;
    upstream.send("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf").await;
    client.read_until("half").await;
    client.0.set_zero_linger().unwrap();
    drop(client);
    proxy.wait_for_outcome("client_gone", 1).await;
}

#[tokio::test]
async fn reset_is_detected_while_the_backend_does_not_read_the_upload() {
    for response in ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"] {
        let backend = ManualBackend::new().await;
        let proxy = Proxy::start(http_plan(&[backend.address])).await;
        let mut client = Client::connect(&proxy).await;
        client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999\r\n\r\n").await;
        let data = vec![0; 64 * 1024];
        client.0.write_all(&data).await.unwrap();
        let mut upstream = backend.accept().await;
        upstream.read_head().await;
        upstream.send(response).await;
        while let Ok(written) = timeout(GIVE_UP_DELAY, client.0.write_all(&data)).await {
            written.unwrap();
        }
        client.0.set_zero_linger().unwrap();
        drop(client);
        proxy.wait_for_outcome("client_gone", 1).await;
    }
}
