//! Rate limits with `key: user` and `key: "header:Authorization"`.

use std::net::SocketAddr;

use tidegate_admin::api::limited_clients::LimitedClients;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::node::world::{TestNode, unique_host};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

/// Both passwords are `secret`.
const USERS: &str =
    "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\nbob:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";
const ALICE: &str = "Authorization: Basic YWxpY2U6c2VjcmV0";
const ALICE_WRONG: &str = "Authorization: Basic YWxpY2U6d3Jvbmc=";
const BOB: &str = "Authorization: Basic Ym9iOnNlY3JldA==";
const TWO_PER_USER: &str = "{ key: user, limit: 2, window: 1d, headers: true }";

/// Starts a node whose HTTP rule responds with 200, with the YAML values `auth` and `limits`.
async fn start_node(auth: &str, limits: &str) -> TestNode {
    let host = unique_host();
    let rules = format!(
        "rules: [{{ name: web, listen: \"{host}:8001\", protocol: http, auth: {auth}, \
         rate_limit: [{limits}], routes: [{{ name: all, respond: 200 }}] }}]\n"
    );
    TestNode::start(host, &rules).await
}

async fn start_with_basic_auth(limits: &str) -> TestNode {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, USERS).unwrap();
    start_node(&format!("{{ basic: \"{}\" }}", users.path().display()), limits).await
}

/// Sends a request with `header` from 127.0.0.`client`, and returns the response.
async fn send(node: &TestNode, client: u8, header: &str) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, client], 0))).unwrap();
    let mut stream = socket.connect(node.address(8001)).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{header}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut response)).await.unwrap().unwrap();
    response
}

/// Sends one request per entry of `headers` from 127.0.0.`client`, and returns the status codes.
async fn statuses(node: &TestNode, client: u8, headers: &[&str]) -> Vec<u16> {
    let mut statuses = Vec::new();
    for header in headers {
        statuses.push(send(node, client, header).await[9..12].parse().unwrap());
    }
    statuses
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_apply_to_users_but_not_to_their_failed_logins() {
    let limit = "{ key: user, limit: 1, window: 1d, overrides: { alice: exempt, bob: 2 } }";
    let node = start_with_basic_auth(limit).await;
    assert_eq!(statuses(&node, 1, &[ALICE; 3]).await, [200; 3]);
    assert_eq!(statuses(&node, 1, &[BOB; 3]).await, [200, 200, 429]);
    assert_eq!(statuses(&node, 2, &[ALICE_WRONG; 2]).await, [401, 429]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_has_one_quota_across_addresses() {
    let node = start_with_basic_auth(TWO_PER_USER).await;
    let response = send(&node, 1, ALICE).await;
    assert!(response.contains("RateLimit: \"web\";r=1;"), "{response}");
    assert_eq!(statuses(&node, 2, &[ALICE, ALICE, BOB, BOB]).await, [200, 429, 200, 200]);
    let limited: LimitedClients = node.get_json("/api/v1/limits/clients?client=alice").await;
    let [client] = &*limited.clients else { panic!("{:?}", limited.clients) };
    assert_eq!((&*client.client, &*client.by), ("alice", "user"));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_are_limited_by_address_and_leave_the_user_quota_intact() {
    let node = start_with_basic_auth(TWO_PER_USER).await;
    let guesses = [ALICE_WRONG, ALICE_WRONG, ALICE_WRONG, ALICE];
    assert_eq!(statuses(&node, 1, &guesses).await, [401, 401, 429, 429]);
    assert_eq!(statuses(&node, 2, &[ALICE; 3]).await, [200, 200, 429]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_request_consumes_nothing_from_other_limit() {
    let node = start_with_basic_auth(&format!("{{ limit: 6, window: 1d }}, {TWO_PER_USER}")).await;
    assert_eq!(statuses(&node, 1, &[ALICE_WRONG; 3]).await, [401; 3]);
    assert_eq!(statuses(&node, 1, &[ALICE; 4]).await, [200, 200, 429, 429]);
    // The address has one request left. Bob's rejected request does not consume his own token.
    assert_eq!(statuses(&node, 1, &[BOB, BOB, ALICE_WRONG]).await, [200, 429, 429]);
    assert_eq!(statuses(&node, 2, &[BOB, BOB]).await, [200, 429]);
}

/// Allows every request, and names the user only for a known API key.
async fn auth_service(mut stream: TcpStream) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return };
        request.push(byte);
    }
    let is_known = String::from_utf8_lossy(&request).contains("alices-key");
    let user = if is_known { "Remote-User: alice\r\n" } else { "" };
    let response = format!("HTTP/1.1 204 No Content\r\n{user}Connection: close\r\n\r\n");
    let _ = stream.write_all(response.as_bytes()).await;
}

/// A `Remote-User` header from the client must not select the quota. Such requests share the quota
/// of their address, unless the auth service names a user.
#[tokio::test(flavor = "multi_thread")]
async fn only_auth_service_can_set_the_user() {
    let service = Backend::start(auth_service).await;
    let auth = format!("{{ forward: \"http://{}/\", user_header: Remote-User }}", service.address);
    let node = start_node(&auth, TWO_PER_USER).await;
    let anonymous = ["Remote-User: alice", "Remote-User: b", "Remote-User: c"];
    assert_eq!(statuses(&node, 1, &anonymous).await, [200, 200, 429]);
    let alice = ["X-Key: alices-key", "X-Key: alices-key", "X-Key: alices-key\r\nRemote-User: d"];
    assert_eq!(statuses(&node, 1, &alice).await, [200, 200, 429]);
}

#[tokio::test(flavor = "multi_thread")]
async fn equivalent_credential_encodings_share_a_quota() {
    let node =
        start_with_basic_auth("{ key: \"header:Authorization\", limit: 2, window: 1d }").await;
    let unpadded = "Authorization: basic  Ym9iOnNlY3JldA";
    let overpadded = "Authorization: BASIC Ym9iOnNlY3JldA====";
    assert_eq!(statuses(&node, 1, &[BOB, unpadded, overpadded, ALICE]).await, [200, 200, 429, 200]);
}
