//! Tests of the backend over real sockets.

use std::sync::mpsc::{Receiver, channel};

use tidegate_base::common::drain::{DrainSignal, drain_signal};
use tidegate_net::tls::{OriginatePlan, Originator, Trust};

use super::*;
use crate::test_tools::certs::{self, CertsOptions};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a backend named `b1` that prints nothing. Dropping the returned signal stops it.
async fn start_quiet(mode: Mode) -> (SocketAddr, DrainSignal) {
    spawn_backend(Backend::quiet("b1", mode)).await
}

async fn spawn_backend(backend: Backend) -> (SocketAddr, DrainSignal) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (signal, drain) = drain_signal();
    tokio::spawn(backend.serve(listener, drain));
    (address, signal)
}

async fn send_and_read_all(address: SocketAddr, bytes: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(bytes.as_bytes()).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut received)).await.unwrap().unwrap();
    received
}

async fn get(address: SocketAddr, path: &str) -> String {
    send_and_read_all(
        address,
        &format!("GET {path} HTTP/1.1\r\nHost: b\r\nConnection: close\r\n\r\n"),
    )
    .await
}

#[tokio::test]
async fn echo_returns_every_byte_and_the_eof() {
    let (address, _signal) = start_quiet(Mode::Echo { greet: false }).await;
    let payload = "0123456789".repeat(50_000);
    assert_eq!(send_and_read_all(address, "ping\n").await, "ping\n");
    assert_eq!(send_and_read_all(address, "").await, "");
    let mut stream = TcpStream::connect(address).await.unwrap();
    let (mut reader, mut writer) = stream.split();
    let write = async {
        writer.write_all(payload.as_bytes()).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let mut received = String::new();
    let read = reader.read_to_string(&mut received);
    let (_, read) = timeout(TIMEOUT, async { tokio::join!(write, read) }).await.unwrap();
    read.unwrap();
    assert!(received == payload);
}

#[tokio::test]
async fn greeting_precedes_the_echo() {
    let (address, _signal) = start_quiet(Mode::Echo { greet: true }).await;
    assert_eq!(send_and_read_all(address, "ping\n").await, "Reply from upstream b1\nping\n");
}

#[tokio::test]
async fn http_responses_name_the_backend_and_support_keep_alive() {
    let (address, _signal) = start_quiet(Mode::Http).await;
    let post = "POST / HTTP/1.1\r\nHost: b\r\nContent-Length: 3\r\n\r\nabc";
    let head = "HEAD / HTTP/1.1\r\nHost: b\r\nConnection: close\r\n\r\n";
    let responses = send_and_read_all(address, &format!("{post}{head}")).await;
    assert_eq!(responses.matches("x-backend: b1\r\n").count(), 2, "{responses}");
    assert_eq!(responses.matches("\r\n\r\nReply from upstream b1\n").count(), 1, "{responses}");
    assert_eq!(responses.matches("content-length: 23\r\n").count(), 2, "{responses}");
}

#[tokio::test]
async fn http_dumps_the_request_as_text_or_json() {
    let (address, _signal) = start_quiet(Mode::Http).await;
    let request_accepting = |accept: &str| {
        format!(
            "PUT /apiA/users?x=1 HTTP/1.1\r\nHost: b\r\nAccept: {accept}\r\nX-Tag: 1\r\nX-Tag: 2\r\n\
             Content-Length: 3\r\nConnection: close\r\n\r\nabc"
        )
    };
    let response = send_and_read_all(address, &request_accepting("*/*")).await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK\r\ncontent-type: text/plain"), "{head}");
    let mut lines = body.lines();
    assert_eq!(lines.next(), Some("Reply from upstream b1"));
    assert_eq!(lines.next(), Some("PUT /apiA/users?x=1 HTTP/1.1"));
    let headers: Vec<_> = lines.collect();
    for header in ["host: b", "accept: */*", "x-tag: 1", "x-tag: 2", "content-length: 3"] {
        assert!(headers.contains(&header), "no {header} in {headers:?}");
    }

    let response =
        send_and_read_all(address, &request_accepting("text/html;q=0.5, Application/JSON; q=1"))
            .await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("\r\ncontent-type: application/json\r\n"), "{head}");
    let dump: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(dump["name"], "b1");
    assert_eq!(dump["method"], "PUT");
    assert_eq!(dump["path"], "/apiA/users?x=1");
    assert_eq!(dump["headers"]["x-tag"], serde_json::json!(["1", "2"]));
}

#[tokio::test]
async fn fail_toggles_the_health_status() {
    let (address, _signal) = start_quiet(Mode::Http).await;
    for expected in ["200 OK", "503 Service Unavailable", "200 OK"] {
        let response = get(address, "/healthz").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {expected}")), "{response}");
        get(address, "/fail").await;
    }
}

#[tokio::test]
async fn paths_control_size_status_and_delay() {
    let (address, _signal) = start_quiet(Mode::Http).await;
    for length in [0, 1, 65_536, 200_000] {
        let response = get(address, &format!("/bytes/{length}")).await;
        assert_eq!(response.split_once("\r\n\r\n").unwrap().1.len(), length);
    }
    assert!(get(address, "/status/418").await.starts_with("HTTP/1.1 418 "));
    assert!(get(address, "/status/204").await.starts_with("HTTP/1.1 204 "));
    assert!(get(address, "/max-age/60").await.contains("\r\ncache-control: max-age=60\r\n"));
    for path in ["/delay/1", "/delay/2ms"] {
        let start = std::time::Instant::now();
        assert!(get(address, path).await.starts_with("HTTP/1.1 200 "), "{path}");
        assert!(start.elapsed() >= Duration::from_millis(1), "{path}");
    }
    for path in
        ["/status/100", "/status/999", "/bytes/x", "/bytes/-1", "/bytes", "/delay/x", "/healthz/x"]
    {
        assert!(get(address, path).await.starts_with("HTTP/1.1 404 "), "{path}");
    }
}

#[tokio::test]
async fn shutdown_closes_open_connections() {
    let (address, signal) = start_quiet(Mode::Echo { greet: false }).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let mut byte = [0];
    timeout(TIMEOUT, stream.read_exact(&mut byte)).await.unwrap().unwrap();
    signal.advance(Draining::Over);
    let result =
        timeout(TIMEOUT, stream.read(&mut byte)).await.expect("the connection must be closed");
    assert!(matches!(result, Ok(0) | Err(_)));
}

/// Returns a backend and a receiver for the lines that it prints.
fn printing_backend(tls: Option<Terminator>, proxy_protocol: bool) -> (Backend, Receiver<String>) {
    let (sender, lines) = channel();
    let print: Printer = Box::new(move |line| sender.send(line.to_owned()).unwrap());
    (Backend { tls, proxy_protocol, print, ..Backend::quiet("b1", Mode::Lines) }, lines)
}

/// The next line that is printed, without the client's port.
async fn next_printed_line(lines: &mut Receiver<String>) -> String {
    let waiting = async {
        loop {
            match lines.try_recv() {
                Ok(line) => return line,
                Err(_) => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    };
    let line = timeout(TIMEOUT, waiting).await.expect("nothing was printed");
    let (address, rest) = line.split_once(' ').unwrap();
    format!("{} {rest}", address.parse::<SocketAddr>().unwrap().ip())
}

#[tokio::test]
async fn every_line_is_printed_and_gets_a_reply() {
    let (backend, mut lines) = printing_backend(None, false);
    let (address, _signal) = spawn_backend(backend).await;
    let responses = send_and_read_all(address, "hello\r\nand \x1b[2J\n\nhalf").await;
    let expected = [
        "Reply from upstream b1: hello\n",
        "Reply from upstream b1: and \x1b[2J\n",
        "Reply from upstream b1: \n",
        "Reply from upstream b1: half\n",
    ];
    assert_eq!(responses, expected.concat());
    for expected in [
        "127.0.0.1 opened",
        "127.0.0.1 sent: hello",
        "127.0.0.1 sent: and \\u{1b}[2J",
        "127.0.0.1 sent: ",
        "127.0.0.1 sent: half",
        "127.0.0.1 closed after 4 lines",
    ] {
        assert_eq!(next_printed_line(&mut lines).await, expected);
    }
}

#[tokio::test]
async fn overlong_line_is_split() {
    let (backend, _lines) = printing_backend(None, false);
    let (address, _signal) = spawn_backend(backend).await;
    let responses = send_and_read_all(address, &"x".repeat(100_000)).await;
    assert_eq!(responses.lines().count(), 2);
    assert_eq!(responses.matches('x').count(), 100_000);
}

#[tokio::test]
async fn proxy_header_is_stripped_and_its_source_is_printed() {
    let (backend, mut lines) = printing_backend(None, true);
    let (address, _signal) = spawn_backend(backend).await;
    let bytes = "PROXY TCP4 192.0.2.7 192.0.2.8 4000 443\r\nhello\n";
    assert_eq!(send_and_read_all(address, bytes).await, "Reply from upstream b1: hello\n");
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 for 192.0.2.7:4000 opened");
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 for 192.0.2.7:4000 sent: hello");
    assert_eq!(
        next_printed_line(&mut lines).await,
        "127.0.0.1 for 192.0.2.7:4000 closed after 1 line"
    );
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"hello\n").await.unwrap();
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 rejected: no PROXY header");
}

#[tokio::test]
async fn mtls_prints_the_identity_and_rejects_anonymous_clients() {
    let dir = tempfile::tempdir().unwrap();
    let options = CertsOptions {
        dir: dir.path().to_owned(),
        clients: 1,
        server_names: vec!["localhost".to_owned()],
        days: 1,
        wrong_ca: false,
        force: false,
    };
    certs::generate(&options).unwrap();
    let files = |stem: &str| CertificateFiles {
        cert: dir.path().join(format!("{stem}.crt")),
        key: dir.path().join(format!("{stem}.key")),
        ocsp: None,
    };
    let ca = dir.path().join("ca.crt");
    let (backend, mut lines) =
        printing_backend(Some(build_terminator(files("server"), Some(ca.clone())).unwrap()), false);
    let (address, _signal) = spawn_backend(backend).await;
    let client = |certificate| {
        let trust = Trust::Roots(Arc::new(Roots::read(ca.clone()).unwrap()));
        let plan = OriginatePlan { trust, server_name: Some("localhost".into()), certificate };
        Originator::new(&plan, &address.into())
    };
    let authenticated = client(Some(Arc::new(Certificate::read(files("client.a")).unwrap())));
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = authenticated.connect_plainly(stream).await.unwrap();
    stream.write_all(b"hello\n").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut received)).await.unwrap().unwrap();
    assert_eq!(received, "Reply from upstream b1: hello\n");
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 (client.a) opened");
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 (client.a) sent: hello");
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 (client.a) closed after 1 line");
    let stream = TcpStream::connect(address).await.unwrap();
    // In TLS 1.3, the client's handshake completes before the server rejects it.
    let _stream = client(None).connect_plainly(stream).await;
    assert_eq!(
        next_printed_line(&mut lines).await,
        "127.0.0.1 rejected: no client certificate was presented"
    );
}

/// A connection that closes without sending data looks like a health check and is not printed.
/// A silent connection that stays open is printed.
#[tokio::test]
async fn only_connections_that_stay_open_are_printed() {
    let (backend, mut lines) = printing_backend(None, false);
    let (address, _signal) = spawn_backend(backend).await;
    assert_eq!(send_and_read_all(address, "").await, "");
    let silent = TcpStream::connect(address).await.unwrap();
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 opened");
    drop(silent);
    assert_eq!(next_printed_line(&mut lines).await, "127.0.0.1 closed after 0 lines");
}
