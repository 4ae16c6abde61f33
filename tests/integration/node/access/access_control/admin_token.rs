//! Generated, replaced and unusable admin tokens.

use std::fs;

use tidegate_config as config;
use tidegate_node::{Node, ReloadOutcome};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{Client, Version};
use super::{ALWAYS_200, http_rule};
use crate::node::world::{TestNode, unique_host};
use crate::support::TEST_TIMEOUT;

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut bytes = Vec::new();
    let read = async {
        while !bytes.ends_with(end.as_bytes()) {
            bytes.push(stream.read_u8().await.unwrap());
        }
    };
    timeout(TEST_TIMEOUT, read).await.unwrap_or_else(|_| panic!("timed out waiting for {end:?}"));
    String::from_utf8(bytes).unwrap()
}

/// Replacing the admin token invalidates a dashboard session: its cookie, its open event streams,
/// and a command whose body has not arrived yet.
#[tokio::test(flavor = "multi_thread")]
async fn new_token_ends_sessions_streams_and_pending_commands() {
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let (file, token) = (dir.path().join("lb.yaml"), dir.path().join("token"));
    let admin = format!("workers: 1\nadmin: {{ listen: \"{host}:9900\", token_file: token }}\n");
    fs::write(&file, admin + &http_rule(host, ALWAYS_200)).unwrap();
    fs::write(&token, "old").unwrap();
    let node = Node::start(config::load(&file).unwrap().plan).await.unwrap();
    let send = async |line: &str, headers: &str| {
        let mut stream = TcpStream::connect((host, 9900)).await.unwrap();
        let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    };

    let mut sign_in = send("POST /api/v1/session", "Authorization: Bearer old").await;
    let response = read_until(&mut sign_in, "}").await;
    let extract = |start: &str, end: char| {
        response.split_once(start).unwrap().1.split_once(end).unwrap().0.to_owned()
    };
    let (cookie, change_token) = (extract("set-cookie: ", ';'), extract("\"change\":\"", '"'));
    let mut keep_alive = Client::plain(Version::Http1, (host, 9900).into()).await;
    assert_eq!(keep_alive.get("/api/v1/status", &[("cookie", &cookie)]).await, Some(200));
    let mut streams = Vec::new();
    for path in ["/api/v1/events/stream", "/api/v1/overview/stream"] {
        let mut stream = send(&format!("GET {path}"), &format!("Cookie: {cookie}")).await;
        assert!(read_until(&mut stream, "\r\n\r\n").await.starts_with("HTTP/1.1 200 "));
        streams.push(stream);
    }
    let ban = "{\"client\": \"192.0.2.7\"}";
    let headers = format!(
        "Cookie: {cookie}\r\nOrigin: http://localhost\r\nX-Tidegate-Change: {change_token}\r\n\
         Expect: 100-continue\r\nContent-Length: {}",
        ban.len()
    );
    let mut command = send("POST /api/v1/bans", &headers).await;
    assert!(read_until(&mut command, "\r\n\r\n").await.starts_with("HTTP/1.1 100 "));

    fs::write(&token, "new").unwrap();
    assert_eq!(node.reload(&file).await, ReloadOutcome::Applied);
    command.write_all(ban.as_bytes()).await.unwrap();
    assert!(read_until(&mut command, "\r\n").await.starts_with("HTTP/1.1 401 "));
    for stream in &mut streams {
        read_until(stream, "\r\n0\r\n\r\n").await;
    }
    assert_eq!(keep_alive.get("/api/v1/status", &[("cookie", &cookie)]).await, Some(401));
    // The bearer token has a grace period.
    for token in ["Bearer old", "Bearer new"] {
        assert_eq!(keep_alive.get("/api/v1/status", &[("authorization", token)]).await, Some(200));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_token_file_is_explained_with_and_without_a_token() {
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let (file, token) = (dir.path().join("lb.yaml"), dir.path().join("token"));
    let admin = format!("workers: 1\nadmin: {{ listen: \"{host}:9900\", token_file: copy }}\n");
    fs::write(&file, admin + &http_rule(host, ALWAYS_200)).unwrap();
    let copy = dir.path().join("copy");
    fs::write(&copy, "old").unwrap();
    // As with `--last-good`, a saved copy stands in for the missing file from the start.
    let plan = config::load(&file).unwrap().plan.prefer_originals([(token.clone(), copy)].into());
    let node = Node::start(plan).await.unwrap();
    for (edit, is_unusable) in [(None, true), (Some("fixed"), false), (Some(""), true)] {
        if let Some(content) = edit {
            fs::write(&token, content).unwrap();
            node.refresh_files().await;
        }
        for header in ["", "Authorization: Bearer new\r\n"] {
            let mut stream = TcpStream::connect((host, 9900)).await.unwrap();
            let request = format!("GET /api/v1/status HTTP/1.1\r\nHost: localhost\r\n{header}\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let response = read_until(&mut stream, "}").await;
            assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
            assert_eq!(response.contains("cannot read a valid token"), is_unusable, "{response}");
        }
        let mut client = Client::plain(Version::Http1, (host, 9900).into()).await;
        let status = client.get("/api/v1/status", &[("authorization", "Bearer old")]).await;
        assert_eq!(status, Some(401), "the saved copy revives no token");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_of_a_process_generates_its_own_token() {
    let mut nodes = Vec::new();
    for host in [unique_host(), unique_host()] {
        nodes.push(TestNode::start(host, &http_rule(host, ALWAYS_200)).await);
    }
    let (own, other) = (nodes[0].authorization().await, nodes[1].authorization().await);
    let ban = "{\"client\": \"192.0.2.7\"}";
    for (line, host, header, expected) in [
        ("GET /", "localhost", "", 200),
        ("GET /metrics", "localhost", "", 200),
        ("GET /metrics", "localhost", other.as_str(), 200),
        ("GET /metrics", "site.example", "", 403),
        ("GET /metrics", "site.example", own.as_str(), 200),
        ("GET /api/v1/config", "localhost", "", 401),
        ("POST /api/v1/bans", "localhost", "", 401),
        ("POST /api/v1/bans", "localhost", other.as_str(), 401),
        ("POST /api/v1/bans", "localhost", own.as_str(), 200),
    ] {
        let mut stream = TcpStream::connect(nodes[0].address(9900)).await.unwrap();
        let length = ban.len();
        let request = format!(
            "{line} HTTP/1.1\r\nHost: {host}\r\n{header}Content-Length: {length}\r\n\r\n{ban}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let status = read_until(&mut stream, "\r\n").await;
        assert!(status.starts_with(&format!("HTTP/1.1 {expected} ")), "{request}: {status}");
    }
}
