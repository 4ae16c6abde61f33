//! Connections without a request in flight give way under memory pressure.

use super::*;

/// The HTTP/2 preface with an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// A HEADERS frame with `GET http://a/` on stream 1.
const HEADERS: &[u8] = b"\0\0\x06\x01\x05\0\0\0\x01\x82\x86\x84\x01\x01a";
/// A HEADERS frame without END_HEADERS.
const INCOMPLETE_HEADERS: &[u8] = b"\0\0\x01\x01\x01\0\0\0\x01\x82";

impl Fixture {
    async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut socket = TcpStream::connect(self.node.address(8001)).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        socket
    }

    /// Raises the usage until `count` idle connections have closed, and lowers it again. So few
    /// connections are closed only at the threshold for rejecting requests.
    async fn close_idle(&self, count: u64) {
        self.usage.0.store(96, SeqCst);
        wait_until("the idle connections are closed", async || {
            self.metric("closed_idle_connections_total").await == count
        })
        .await;
        self.usage.0.store(10, SeqCst);
        self.wait_for_step("stop_compressing", false).await;
    }
}

async fn read_until(socket: &mut TcpStream, end: &[u8]) {
    let mut bytes = Vec::new();
    while !bytes.ends_with(end) {
        bytes.push(socket.read_u8().await.unwrap());
    }
}

async fn read_to_end(mut socket: TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).await.expect("the connection is not reset");
    bytes
}

/// A GOAWAY frame with NO_ERROR.
fn goaway(last_stream: u8) -> [u8; 17] {
    [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0]
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_http_connections_close_while_streams_and_sessions_stay() {
    let fixture = Fixture::start().await;
    // A buffered upload would be rejected like a new request.
    let config =
        format!("max_memory: 100MiB\n{}", fixture.rules.replace("request_buffer: 8MiB, ", ""));
    assert_eq!(fixture.node.reload(&config).await, ReloadOutcome::Applied);
    // The connections that must stay are the oldest, so they would be closed first.
    let mut session = EchoClient::connect(fixture.node.address(8002)).await.unwrap();
    let upgrade =
        b"GET /socket HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut websocket = fixture.send(upgrade).await;
    read_until(&mut websocket, b"\r\n\r\n").await;
    let post =
        b"POST /upload HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    let mut upload = fixture.send(post).await;
    read_until(&mut upload, b"HTTP/1.1 100").await;
    let streaming = fixture.connect().await;
    let _stream = start_small_stream(&streaming).await;

    let silent = fixture.send(b"").await;
    let mut http1 = fixture.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let http1_head = fixture.send(b"GET / HTTP/1.1\r\nHo").await;
    let mut http2 = fixture.send(&[PREFACE, HEADERS].concat()).await;
    let http2_head = fixture.send(&[PREFACE, INCOMPLETE_HEADERS].concat()).await;
    read_until(&mut http1, &[b'a'; 2000]).await;
    read_until(&mut http2, &[b'a'; 1000]).await;
    fixture.close_idle(5).await;
    assert_eq!(read_to_end(silent).await, b"");
    assert_eq!(read_to_end(http1).await, b"");
    assert_eq!(read_to_end(http1_head).await, b"");
    assert!(read_to_end(http2).await.ends_with(&goaway(1)));
    assert!(read_to_end(http2_head).await.ends_with(&goaway(0)));

    assert!(session.echoes().await);
    websocket.write_all(b"ping").await.unwrap();
    read_until(&mut websocket, b"ping").await;
    assert_eq!(get(&streaming, "/").await.status(), 200);
    upload.write_all(b"\r\n\r\n").await.unwrap();
    read_until(&mut upload, b"HTTP/1.1 200").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_http3_connections_and_unfinished_handshakes_close() {
    let (fixture, ca) = Fixture::start_with_http3().await;
    let connect = || H3Client::connect(fixture.node.address(8001), ca.client_config(TLS13, None));
    let mut streaming = connect().await;
    let request = Request::get("https://localhost/endless").body(()).unwrap();
    let mut stream = streaming.start_request(request).await.unwrap();
    stream.finish().await.unwrap();
    stream.recv_response().await.unwrap();

    let (mut idle, mut incomplete) = (connect().await, connect().await);
    assert_eq!(idle.get("https://localhost/").await.head.status(), 200);
    let (mut head, _response) = incomplete.connection.open_bi().await.unwrap();
    // The first byte of a HEADERS frame of 32 bytes.
    head.write_all(&[1, 32, 0]).await.unwrap();
    let handshake = fixture.send(b"\x16\x03\x01").await;
    // The response shows that the node has accepted the earlier stream as well.
    assert_eq!(incomplete.get("https://localhost/").await.head.status(), 200);
    fixture.close_idle(3).await;
    // The codes are H3_NO_ERROR and H3_EXCESSIVE_LOAD.
    for (client, code) in [(&idle, 0x100), (&incomplete, 0x107)] {
        match client.connection.closed().await {
            quinn::ConnectionError::ApplicationClosed(close) => {
                assert_eq!(close.error_code.into_inner(), code)
            }
            // Under pressure, the node forgets a closed connection immediately. The stateless reset for the
            // client's last packet can then replace the error.
            quinn::ConnectionError::Reset => {}
            error => panic!("{error}"),
        }
    }
    assert_eq!(read_to_end(handshake).await, b"");
    assert_eq!(streaming.get("https://localhost/").await.head.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connection_stays_open_if_closing_it_frees_too_little() {
    let fixture = Fixture::start().await;
    let client = fixture.connect().await;
    assert_eq!(get(&client, "/").await.status(), 200);
    fixture.usage.0.store(83, SeqCst);
    fixture.wait_for_step("close_connections", true).await;
    // No state shows that the connection has passed the minimum idle time of 2 s.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(fixture.metric("closed_idle_connections_total").await, 0);
    assert_eq!(get(&client, "/").await.status(), 200);
    fixture.close_idle(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn config_show_defers_closing_connections() {
    let fixture = Fixture::start().await;
    let route = |i| format!("{{ match: {{ host: h{i}.test }}, respond: {{ status: 200 }} }}");
    let routes: Vec<_> = (0..600).map(route).collect();
    let keys = format!("compression: true, routes: [{}]", routes.join(", "));
    let config =
        format!("max_memory: 100MiB\n{}", fixture.rules.replace("compression: true", &keys));
    assert_eq!(fixture.node.reload(&config).await, ReloadOutcome::Applied);
    let _downloads = fixture.open_streams(10).await;

    let requested_at = Instant::now();
    fixture.node.get_json::<Value>("/api/v1/config").await;
    fixture.usage.0.store(85, SeqCst);
    wait_until("the reservation ends", async || {
        fixture.metric("closed_connections_total").await == 1
    })
    .await;
    // This is a lower bound, so a slow host cannot break it.
    assert!(requested_at.elapsed().as_secs() >= 5, "a download was reset in the grace period");
}
