//! Access lists, bans, trusted proxies and removed rules apply to open connections.

use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::client::{Client, RawHttp2Client, SOURCE, VERSIONS, Version, connect};
use super::{ALWAYS_200, http_rule};
use crate::node::http::raw_http::http_backend;
use crate::node::overrides::splits::expect_output;
use crate::node::world::{TestNode, backends_yaml, unique_host};
use crate::support::TEST_TIMEOUT;

const FORWARDED: [(&str, &str); 1] = [("x-forwarded-for", "192.0.2.7")];

async fn ban(node: &TestNode, client: &str) {
    let body = format!("{{\"client\": \"{client}\"}}");
    let request = format!(
        "POST /api/v1/bans HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         {}Content-Length: {}\r\n\r\n{body}",
        node.authorization().await,
        body.len()
    );
    let mut admin = connect(node.address(9900)).await;
    admin.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    admin.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

/// Connects with a PROXY header that names 192.0.2.7.
async fn connect_with_proxy_header(node: &TestNode, version: Version) -> Client {
    let mut stream = connect(node.address(8001)).await;
    stream.write_all(b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 80\r\n").await.unwrap();
    Client::handshake(version, stream).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_access_list_or_route_applies_to_next_request() {
    let host = unique_host();
    let unrestricted = http_rule(host, ALWAYS_200);
    let node = TestNode::start(host, &unrestricted).await;
    for version in VERSIONS {
        let mut client = Client::plain(version, node.address(8001)).await;
        for (keys, status) in [
            (format!("access: {{ deny: [{SOURCE}] }}, {ALWAYS_200}"), 403),
            (format!("access: {{ allow: [192.0.2.0/24] }}, {ALWAYS_200}"), 403),
            (format!("routes: [{{ respond: 200, access: {{ deny: [{SOURCE}] }} }}]"), 403),
            ("routes: [{ match: { path: /other }, respond: 200 }]".to_owned(), 404),
        ] {
            assert_eq!(client.get("/", &[]).await, Some(200), "{version:?}");
            assert_eq!(node.reload(&http_rule(host, &keys)).await, ReloadOutcome::Applied);
            assert_eq!(client.get("/", &[]).await, Some(status), "{version:?} {keys}");
            node.reload(&unrestricted).await;
        }
    }
}

/// An open connection from a proxy gets 403 after a reload that stops trusting the proxy, denies
/// the proxy, or denies the client behind it.
#[tokio::test(flavor = "multi_thread")]
async fn rejects_denied_or_no_longer_trusted_proxy() {
    let host = unique_host();
    let config = |trusted: &str, deny: &str, accept: bool| {
        let keys = format!(
            "access: {{ allow: [192.0.2.0/24], deny: [{deny}] }}, \
             proxy_protocol: {{ accept: {accept} }}, {ALWAYS_200}"
        );
        format!("trusted_proxies: [{trusted}]\n{}", http_rule(host, &keys))
    };
    let (source, other) = (&*SOURCE.to_string(), "198.51.100.1");
    let node = TestNode::start(host, &config(source, other, false)).await;
    for (version, accept) in VERSIONS.into_iter().flat_map(|v| [(v, false), (v, true)]) {
        for (trusted, deny) in [(other, other), (source, source), (source, "192.0.2.7")] {
            node.reload(&config(source, other, accept)).await;
            let mut client = match accept {
                true => connect_with_proxy_header(&node, version).await,
                false => Client::plain(version, node.address(8001)).await,
            };
            let case = format!("{version:?}, PROXY {accept}, trusted {trusted}, denied {deny}");
            assert_eq!(client.get("/", &FORWARDED).await, Some(200), "{case}");
            assert_eq!(node.reload(&config(trusted, deny, accept)).await, ReloadOutcome::Applied);
            assert_eq!(client.get("/", &FORWARDED).await, Some(403), "{case}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_of_client_or_its_proxy_applies_to_next_request() {
    let source = &*SOURCE.to_string();
    for (accept, banned) in [(false, source), (true, source), (false, "192.0.2.7")] {
        let host = unique_host();
        let rule =
            http_rule(host, &format!("proxy_protocol: {{ accept: {accept} }}, {ALWAYS_200}"));
        let node = TestNode::start(host, &format!("trusted_proxies: [{SOURCE}]\n{rule}")).await;
        let mut clients = Vec::new();
        for version in VERSIONS {
            let mut client = match accept {
                true => connect_with_proxy_header(&node, version).await,
                false => Client::plain(version, node.address(8001)).await,
            };
            assert_eq!(client.get("/", &FORWARDED).await, Some(200));
            clients.push(client);
        }
        ban(&node, banned).await;
        for client in &mut clients {
            assert_eq!(client.get("/", &FORWARDED).await, Some(403), "PROXY {accept}, {banned}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_with_cut_ends_only_the_requests_of_the_client_behind_a_proxy() {
    for version in VERSIONS {
        let (host, backend) = (unique_host(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let address = backend.local_addr().unwrap();
        let keys = format!("backends: ['{address}'], health_check: {{ type: none }}");
        let config = format!("trusted_proxies: [{SOURCE}]\n{}", http_rule(host, &keys));
        let node = TestNode::start(host, &config).await;
        let start = async |mut client: Client, address: &'static str| {
            let request = async move { client.get("/", &[("x-forwarded-for", address)]).await };
            let response = tokio::spawn(request);
            let (mut upstream, _) = backend.accept().await.unwrap();
            upstream.read_u8().await.unwrap();
            (response, upstream)
        };
        let first = Client::plain(version, node.address(8001)).await;
        let second = match &first {
            Client::Http2(connection) => Client::Http2(connection.clone()),
            Client::Http1(_) => Client::plain(version, node.address(8001)).await,
        };
        let (banned, _unanswered) = start(first, "192.0.2.7").await;
        let (other, mut upstream) = start(second, "192.0.2.8").await;
        expect_output(&node, "ban 192.0.2.7 --cut", "is banned").await;
        assert_eq!(banned.await.unwrap(), Some(403), "{version:?}");
        upstream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        assert_eq!(other.await.unwrap(), Some(204), "{version:?}");
    }
}

/// A denied client gets 403 for existing and unknown paths alike, never a revealing 404.
#[tokio::test(flavor = "multi_thread")]
async fn denied_client_behind_proxy_cannot_discover_routes() {
    let host = unique_host();
    let keys = "access: { deny: [192.0.2.7] }, routes: [{ match: { path: /a }, respond: 200 }]";
    let config = format!("trusted_proxies: [{SOURCE}]\n{}", http_rule(host, keys));
    let node = TestNode::start(host, &config).await;
    let mut client = Client::plain(Version::Http1, node.address(8001)).await;
    for path in ["/a", "/b"] {
        assert_eq!(client.get(path, &FORWARDED).await, Some(403), "{path}");
    }
}

/// After a reload removes a rule, the next request on an open connection is served by the rule's
/// successor or gets 421. The connection then closes.
#[tokio::test(flavor = "multi_thread")]
async fn removed_rule_serves_no_further_requests() {
    let host = unique_host();
    let before = http_rule(host, ALWAYS_200);
    let renamed = |keys: &str| http_rule(host, keys).replace("name: web", "name: other");
    let node = TestNode::start(host, &before).await;
    for (after, status) in [
        (renamed(ALWAYS_200).replace(":8001", ":8002"), 421),
        (crate::node::world::web_rule(host, "backends: [\"127.0.0.1:1\"]"), 421),
        (renamed(&format!("access: {{ deny: [{SOURCE}] }}, {ALWAYS_200}")), 403),
        (renamed("routes: [{ respond: 410 }]"), 410),
        // Renaming a rule or moving its listener loses no request.
        (renamed(ALWAYS_200), 200),
        (before.replace(":8001", ":8002"), 200),
    ] {
        node.reload(&before).await;
        let mut http1 = Client::plain(Version::Http1, node.address(8001)).await;
        let mut http2 = RawHttp2Client::new(connect(node.address(8001)).await).await;
        assert_eq!((http1.get("/", &[]).await, http2.is_served().await), (Some(200), true));
        assert_eq!(node.reload(&after).await, ReloadOutcome::Applied);
        assert_eq!(http1.get("/", &[]).await, Some(status), "{after}");
        assert_eq!(http2.is_served().await, status == 200, "{after}");
        assert_eq!(http1.get("/", &[]).await, None, "the connection stays open: {after}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_with_cut_interrupts_a_download_behind_a_proxy() {
    let head = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n";
    let (host, backend) = (unique_host(), http_backend(move |_| format!("{head}a")).await);
    let rule = http_rule(host, &backends_yaml(&[&backend]));
    let node = TestNode::start(host, &format!("trusted_proxies: [{SOURCE}]\n{rule}")).await;
    let mut client = connect(node.address(8001)).await;
    client
        .write_all(b"GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 192.0.2.7\r\n\r\n")
        .await
        .unwrap();
    client.read_u8().await.unwrap();
    expect_output(&node, "ban 192.0.2.7 --cut", "is banned").await;
    let end = timeout(TEST_TIMEOUT, client.read_to_end(&mut Vec::new())).await.unwrap();
    assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}
