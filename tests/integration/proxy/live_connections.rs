//! Live connections report their state, and an operator can close them.

use std::num::NonZeroU32;
use std::time::Duration;

use socket2::SockRef;
use tidegate_base::common::BackendSocket;
use tidegate_proxy::{ConnectionFilter, ConnectionOrder, LiveConnection, SurveyAim, Surveyed};
use tidegate_test_support::wait::wait_until_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::proxy::http::http_plan;
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;

const LIST: SurveyAim = SurveyAim::List(ConnectionOrder::Oldest, 100);

/// Lists the proxy's open connections, oldest first, and asserts that the list is complete.
async fn list_connections(proxy: &Proxy) -> Vec<LiveConnection> {
    let survey = proxy.workers.survey(ConnectionFilter::default(), LIST).await;
    assert_eq!((survey.matched, survey.unasked), (survey.connections.len() as u64, 0));
    survey.connections
}

/// Waits until the only connection is in `state`, and returns it.
async fn wait_for_state(proxy: &Proxy, state: &str) -> LiveConnection {
    let is_in_state = |connection: &LiveConnection| connection.activity.label() == state;
    wait_until_async(state, async || matches!(&list_connections(proxy).await[..], [connection] if is_in_state(connection))).await;
    list_connections(proxy).await.remove(0)
}

/// Closes the connections that match `filter`, and returns their number.
async fn kill_connections(proxy: &Proxy, filter: ConnectionFilter) -> u64 {
    let Surveyed { matched, unasked, connections } =
        proxy.workers.survey(filter, SurveyAim::Kill).await;
    assert_eq!((unasked, connections.len()), (0, 0));
    matched
}

/// Returns whether the connection closes, cleanly or with a reset.
async fn is_closed(client: &mut TcpStream) -> bool {
    let mut rest = Vec::new();
    tokio::time::timeout(TEST_TIMEOUT, client.read_to_end(&mut rest)).await.is_ok()
}

#[tokio::test]
async fn connection_reports_addresses_and_byte_counts() {
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    assert!(list_connections(&proxy).await.is_empty());
    let mut client = proxy.connect().await;
    client.write_all(b"hello").await.unwrap();
    client.read_exact(&mut [0; 5]).await.unwrap();

    let connection = wait_for_state(&proxy, "relaying").await;
    assert_eq!(connection.client.0, client.local_addr().unwrap());
    assert_eq!((connection.listener.0, &*connection.rule.0), (proxy.address, "web"));
    assert_eq!(
        connection.backends.iter().map(BackendSocket::tcp_or_unspecified).collect::<Vec<_>>(),
        [backend.address]
    );
    // The byte counts are exact, although metrics are updated only once per second.
    assert_eq!((connection.up, connection.down, connection.protocol.label()), (5, 5, "tcp"));
    assert!(connection.idle.unwrap() <= connection.age);

    let other = proxy.connect().await;
    wait_until_async("the second connection is listed", async || {
        list_connections(&proxy).await.len() == 2
    })
    .await;
    let listed = list_connections(&proxy).await;
    assert_eq!(listed[0].id, connection.id, "the ID is stable");
    assert_ne!(listed[1].id, connection.id);
    drop(other);
}

#[tokio::test]
async fn kill_closes_only_matching_connections() {
    let backends = [Backend::echo().await, Backend::echo().await];
    let proxy = Proxy::for_backends(&backends.each_ref().map(|backend| backend.address)).await;
    let mut clients = Vec::new();
    for _ in 0..6 {
        let mut client = proxy.connect().await;
        client.write_all(b"x").await.unwrap();
        client.read_exact(&mut [0]).await.unwrap();
        clients.push(client);
    }
    let listed = list_connections(&proxy).await;
    let id = ConnectionFilter { id: Some(listed[0].id), ..Default::default() };
    let first_backend = listed[0].backends[0].clone();
    assert_eq!(
        (kill_connections(&proxy, id.clone()).await, kill_connections(&proxy, id).await),
        (1, 0)
    );
    proxy.wait_for_outcome("kill_cut", 1).await;

    let backends = Some(vec![first_backend.clone()]);
    let filter = ConnectionFilter { backends, ..Default::default() };
    assert_eq!(kill_connections(&proxy, filter).await, 2);
    proxy.wait_for_outcome("kill_cut", 3).await;
    assert!(
        list_connections(&proxy)
            .await
            .iter()
            .all(|connection| connection.backends != std::slice::from_ref(&first_backend))
    );

    let other = ConnectionFilter { rule: Some("other".into()), ..Default::default() };
    assert_eq!(kill_connections(&proxy, other).await, 0);
    let client = Some("127.0.0.0/30".parse().unwrap());
    assert_eq!(
        kill_connections(&proxy, ConnectionFilter { client, ..Default::default() }).await,
        3
    );
    proxy.wait_for_outcome("kill_cut", 6).await;
    for client in &mut clients {
        assert!(is_closed(client).await);
    }
}

#[tokio::test]
async fn kills_connection_that_is_flushing_after_backend_reset() {
    // Fits in the proxy's buffers, but not in the client's receive buffer.
    const SIZE: usize = 50_000;
    let backend = Backend::start(|mut stream| async move {
        stream.read_u8().await.unwrap();
        stream.write_all(&[0; SIZE]).await.unwrap();
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    })
    .await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut client = socket.connect(proxy.address).await.unwrap();
    client.write_u8(0).await.unwrap();

    let closing = wait_for_state(&proxy, "closing").await;
    assert_eq!(
        closing.backends.iter().map(BackendSocket::tcp_or_unspecified).collect::<Vec<_>>(),
        [backend.address]
    );
    let filter = ConnectionFilter { id: Some(closing.id), ..Default::default() };
    assert_eq!(kill_connections(&proxy, filter).await, 1);
    proxy.wait_for_outcome("kill_cut", 1).await;
    assert!(is_closed(&mut client).await);
}

#[tokio::test]
async fn http_connection_reports_request_progress() {
    let backend = Backend::start(|mut stream| async move {
        let mut head = [0; 4096];
        while let Ok(1..) = stream.read(&mut head).await {
            // Respond in steps, each triggered by more of the request body.
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nabc").await.unwrap();
            let _ = stream.read(&mut head).await;
        }
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = proxy.connect().await;
    let idle = wait_for_state(&proxy, "idle").await;
    assert_eq!(
        (idle.protocol.label(), idle.requests, idle.backends.len()),
        ("http/1.1", Some(0), 0)
    );

    client.write_all(b"GET / HTTP/1.1\r\nHost").await.unwrap();
    wait_for_state(&proxy, "reading").await;
    client.write_all(b": a\r\n\r\n").await.unwrap();
    let responding = wait_for_state(&proxy, "relaying").await;
    assert_eq!((responding.id, responding.requests), (idle.id, Some(1)));
    assert_eq!(
        responding.backends.iter().map(BackendSocket::tcp_or_unspecified).collect::<Vec<_>>(),
        [backend.address]
    );
    wait_until_async("three bytes", async || list_connections(&proxy).await[0].down == 3).await;

    let filter = ConnectionFilter {
        backends: Some(vec![BackendSocket::Tcp(backend.address)]),
        ..Default::default()
    };
    assert_eq!(kill_connections(&proxy, filter).await, 1);
    assert!(is_closed(&mut client).await);
    proxy.wait_for_outcome("kill_cut", 1).await;
}

#[tokio::test]
async fn killing_close_delimited_response_resets_connection() {
    let backend = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 4096]).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nhalf").await.unwrap();
        let _ = stream.read(&mut [0]).await;
    })
    .await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = proxy.connect().await;
    client.write_all(b"GET / HTTP/1.0\r\nHost: a\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"half") {
        assert_ne!(client.read_buf(&mut response).await.unwrap(), 0);
    }
    let head = String::from_utf8_lossy(&response).to_ascii_lowercase();
    assert!(!head.contains("content-length") && !head.contains("chunked"), "{head}");
    assert_eq!(kill_connections(&proxy, ConnectionFilter::default()).await, 1);
    let end = tokio::time::timeout(TEST_TIMEOUT, client.read_u8()).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn distinguishes_queued_request_from_one_awaiting_response() {
    let backend = Backend::sink().await;
    let mut rule = http_plan(&[backend.address]);
    rule.pool.connection_limit = NonZeroU32::new(1);
    rule.pool.queue.size = 10;
    rule.pool.queue.timeout = Duration::from_secs(600);
    let proxy = Proxy::start(rule).await;
    let request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut first = proxy.connect().await;
    first.write_all(request).await.unwrap();
    wait_for_state(&proxy, "answering").await;
    let mut second = proxy.connect().await;
    second.write_all(request).await.unwrap();
    // Connections report their age at slightly different times, so either may appear older.
    let sorted_by_state = async || {
        let mut connections = list_connections(&proxy).await;
        connections.sort_by_key(|connection| connection.activity.label());
        connections
    };
    let states = async || -> Vec<&str> {
        sorted_by_state().await.iter().map(|connection| connection.activity.label()).collect()
    };
    wait_until_async("one request is queued", async || states().await == ["answering", "waiting"])
        .await;
    assert!(sorted_by_state().await[1].backends.is_empty());
}

/// Uses more requests than the connection polls in one pass.
#[tokio::test]
async fn http2_connection_reports_all_requests() {
    let backend = Backend::sink().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let (mut requests, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut responses = Vec::new();
    for _ in 0..50 {
        let request = http::Request::get("http://a/").body(()).unwrap();
        requests = requests.ready().await.unwrap();
        responses.push(requests.send_request(request, true).unwrap().0);
    }
    wait_until_async("fifty requests", async || {
        list_connections(&proxy).await.first().is_some_and(|entry| entry.requests == Some(50))
    })
    .await;
    let reported = wait_for_state(&proxy, "answering").await;
    assert_eq!(reported.protocol.label(), "http/2");
    assert_eq!(
        reported.backends.iter().map(BackendSocket::tcp_or_unspecified).collect::<Vec<_>>(),
        [backend.address]
    );

    let filter = ConnectionFilter {
        backends: Some(vec![BackendSocket::Tcp(backend.address)]),
        ..Default::default()
    };
    assert_eq!(kill_connections(&proxy, filter).await, 1);
    proxy.wait_for_outcome("kill_cut", 1).await;
    assert!(connection.await.is_ok());
}
