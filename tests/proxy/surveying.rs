//! Live connections report their state, and an operator can close them.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tidegate::proxy::{ConnectionFilter, ConnectionOrder, LiveConnection, SurveyAim, Surveyed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::http::http_plan;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;

const LIST: SurveyAim = SurveyAim::List(ConnectionOrder::Oldest, 100);

async fn all(proxy: &Proxy) -> Vec<LiveConnection> {
    let found = proxy.workers.survey(ConnectionFilter::default(), LIST).await;
    assert_eq!((found.matched, found.unasked), (found.connections.len() as u64, 0));
    found.connections
}

async fn until(what: &str, mut reached: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !reached().await {
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The only connection, once it is in `state`.
async fn in_state(proxy: &Proxy, state: &str) -> LiveConnection {
    let is = |one: &LiveConnection| one.activity.label() == state;
    until(state, async || matches!(&all(proxy).await[..], [one] if is(one))).await;
    all(proxy).await.remove(0)
}

async fn kill(proxy: &Proxy, filter: ConnectionFilter) -> u64 {
    let Surveyed { matched, unasked, connections } =
        proxy.workers.survey(filter, SurveyAim::Kill).await;
    assert_eq!((unasked, connections.len()), (0, 0));
    matched
}

/// Returns whether the connection closes, cleanly or with a reset.
async fn ends(client: &mut TcpStream) -> bool {
    let mut rest = Vec::new();
    tokio::time::timeout(SOON, client.read_to_end(&mut rest)).await.is_ok()
}

#[tokio::test]
async fn a_connection_tells_who_it_is_and_what_it_has_carried() {
    let backend = Backend::echo().await;
    let proxy = Proxy::before(&[backend.address]).await;
    assert!(all(&proxy).await.is_empty());
    let mut client = proxy.connect().await;
    client.write_all(b"hello").await.unwrap();
    client.read_exact(&mut [0; 5]).await.unwrap();

    let one = in_state(&proxy, "relaying").await;
    assert_eq!(one.client.0, client.local_addr().unwrap());
    assert_eq!((one.listener.0, &*one.rule.0), (proxy.address, "web"));
    assert_eq!(one.backends.iter().map(|backend| backend.0).collect::<Vec<_>>(), [backend.address]);
    // The byte counts are exact, although metrics are updated only once per second.
    assert_eq!((one.up, one.down, one.protocol.label()), (5, 5, "tcp"));
    assert!(one.idle.unwrap() <= one.age);

    let other = proxy.connect().await;
    until("the second is there", async || all(&proxy).await.len() == 2).await;
    let now = all(&proxy).await;
    assert_eq!(now[0].id, one.id, "an id stays");
    assert_ne!(now[1].id, one.id);
    drop(other);
}

#[tokio::test]
async fn connections_end_by_whichever_filter_names_them_and_only_those() {
    let backends = [Backend::echo().await, Backend::echo().await];
    let proxy = Proxy::before(&backends.each_ref().map(|backend| backend.address)).await;
    let mut clients = Vec::new();
    for _ in 0..6 {
        let mut client = proxy.connect().await;
        client.write_all(b"x").await.unwrap();
        client.read_exact(&mut [0]).await.unwrap();
        clients.push(client);
    }
    let by_id = all(&proxy).await;
    let id = ConnectionFilter { id: Some(by_id[0].id), ..Default::default() };
    let of_first = by_id[0].backends[0];
    assert_eq!((kill(&proxy, id.clone()).await, kill(&proxy, id).await), (1, 0));
    proxy.has_ended("kill_cut", 1).await;

    let backends = Some(vec![of_first.0]);
    let filter = ConnectionFilter { backends, ..Default::default() };
    assert_eq!(kill(&proxy, filter).await, 2);
    proxy.has_ended("kill_cut", 3).await;
    assert!(all(&proxy).await.iter().all(|one| one.backends != [of_first]));

    let other = ConnectionFilter { rule: Some("other".into()), ..Default::default() };
    assert_eq!(kill(&proxy, other).await, 0);
    let client = Some("127.0.0.0/30".parse().unwrap());
    assert_eq!(kill(&proxy, ConnectionFilter { client, ..Default::default() }).await, 3);
    proxy.has_ended("kill_cut", 6).await;
    for client in &mut clients {
        assert!(ends(client).await);
    }
}

#[tokio::test]
async fn a_client_that_still_reads_what_a_dead_backend_sent_can_be_ended() {
    // Fits in the proxy's buffers, but not in the client's receive buffer.
    const MUCH: usize = 50_000;
    let backend = Backend::start(|mut stream| async move {
        stream.read_u8().await.unwrap();
        stream.write_all(&[0; MUCH]).await.unwrap();
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    })
    .await;
    let proxy = Proxy::before(&[backend.address]).await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut client = socket.connect(proxy.address).await.unwrap();
    client.write_u8(0).await.unwrap();

    let closing = in_state(&proxy, "closing").await;
    assert_eq!(closing.backends.iter().map(|one| one.0).collect::<Vec<_>>(), [backend.address]);
    let filter = ConnectionFilter { id: Some(closing.id), ..Default::default() };
    assert_eq!(kill(&proxy, filter).await, 1);
    proxy.has_ended("kill_cut", 1).await;
    assert!(ends(&mut client).await);
}

#[tokio::test]
async fn an_http_connection_tells_how_far_its_request_is() {
    let backend = Backend::start(|mut stream| async move {
        let mut head = [0; 4096];
        while let Ok(1..) = stream.read(&mut head).await {
            // Respond in steps, each triggered by more of the request body.
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nabc").await.unwrap();
            let _ = stream.read(&mut head).await;
        }
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = proxy.connect().await;
    let idle = in_state(&proxy, "idle").await;
    assert_eq!(
        (idle.protocol.label(), idle.requests, idle.backends.len()),
        ("http/1.1", Some(0), 0)
    );

    client.write_all(b"GET / HTTP/1.1\r\nHost").await.unwrap();
    in_state(&proxy, "reading").await;
    client.write_all(b": a\r\n\r\n").await.unwrap();
    let answered = in_state(&proxy, "relaying").await;
    assert_eq!((answered.id, answered.requests), (idle.id, Some(1)));
    assert_eq!(answered.backends.iter().map(|one| one.0).collect::<Vec<_>>(), [backend.address]);
    until("three bytes", async || all(&proxy).await[0].down == 3).await;

    let filter = ConnectionFilter { backends: Some(vec![backend.address]), ..Default::default() };
    assert_eq!(kill(&proxy, filter).await, 1);
    assert!(ends(&mut client).await);
    proxy.has_ended("kill_cut", 1).await;
}

#[tokio::test]
async fn an_answer_that_ends_with_its_connection_never_looks_whole_when_it_is_cut() {
    let backend = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 4096]).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\nhalf").await.unwrap();
        let _ = stream.read(&mut [0]).await;
    })
    .await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let mut client = proxy.connect().await;
    client.write_all(b"GET / HTTP/1.0\r\nHost: a\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"half") {
        assert_ne!(client.read_buf(&mut answer).await.unwrap(), 0);
    }
    let head = String::from_utf8_lossy(&answer).to_ascii_lowercase();
    assert!(!head.contains("content-length") && !head.contains("chunked"), "{head}");
    assert_eq!(kill(&proxy, ConnectionFilter::default()).await, 1);
    let end = tokio::time::timeout(SOON, client.read_u8()).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_request_without_an_answer_is_told_from_one_that_waits_for_a_backend() {
    let backend = Backend::sink().await;
    let mut rule = http_plan(&[backend.address]);
    rule.pool.connection_limit = NonZeroU32::new(1);
    rule.pool.queue.size = 10;
    rule.pool.queue.timeout = Duration::from_secs(600);
    let proxy = Proxy::of(rule).await;
    let request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut first = proxy.connect().await;
    first.write_all(request).await.unwrap();
    in_state(&proxy, "answering").await;
    let mut second = proxy.connect().await;
    second.write_all(request).await.unwrap();
    // Connections report their age at slightly different times, so either may appear older.
    let in_order = async || {
        let mut all = all(&proxy).await;
        all.sort_by_key(|one| one.activity.label());
        all
    };
    let states =
        async || -> Vec<&str> { in_order().await.iter().map(|one| one.activity.label()).collect() };
    until("one waits", async || states().await == ["answering", "waiting"]).await;
    assert!(in_order().await[1].backends.is_empty());
}

/// Uses more requests than the connection polls in one pass.
#[tokio::test]
async fn a_connection_of_http2_tells_of_all_its_requests() {
    let backend = Backend::sink().await;
    let proxy = Proxy::of(http_plan(&[backend.address])).await;
    let (mut requests, connection) = h2::client::handshake(proxy.connect().await).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut answers = Vec::new();
    for _ in 0..50 {
        let request = http::Request::get("http://a/").body(()).unwrap();
        requests = requests.ready().await.unwrap();
        answers.push(requests.send_request(request, true).unwrap().0);
    }
    until("fifty requests", async || {
        all(&proxy).await.first().is_some_and(|one| one.requests == Some(50))
    })
    .await;
    let one = in_state(&proxy, "answering").await;
    assert_eq!(one.protocol.label(), "http/2");
    assert_eq!(one.backends.iter().map(|one| one.0).collect::<Vec<_>>(), [backend.address]);

    let filter = ConnectionFilter { backends: Some(vec![backend.address]), ..Default::default() };
    assert_eq!(kill(&proxy, filter).await, 1);
    proxy.has_ended("kill_cut", 1).await;
    assert!(connection.await.is_ok());
}
