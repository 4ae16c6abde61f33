//! The `not_tls` route of a passthrough rule.

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::world::{TestNode, unique_host, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::tls::{self, TLS13, TestCa};

async fn start(default: &Backend, plaintext: &Backend, handshake_timeout: &str) -> TestNode {
    let keys = format!(
        "backends: [{}], health_check: {{ type: none }}, tls: {{ mode: passthrough, \
         handshake_timeout: {handshake_timeout}, routes: [{{ not_tls: true, backends: [{}] }}] }}",
        default.address, plaintext.address
    );
    let host = unique_host();
    TestNode::start(host, &web_rule(host, &keys)).await
}

/// Sends `request`, and reads until it has `length` bytes or the connection closes.
async fn exchange(node: &TestNode, request: &[u8], length: usize) -> Vec<u8> {
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    client.write_all(request).await.unwrap();
    let (mut client, mut received) = (client.take(length as u64), Vec::new());
    timeout(TEST_TIMEOUT, client.read_to_end(&mut received)).await.unwrap().unwrap();
    received
}

#[tokio::test(flavor = "multi_thread")]
async fn ssh_and_rdp_share_the_port_with_tls() {
    let (ca, plaintext) = (TestCa::new(), Backend::echo().await);
    let default = tls::backend(ca.server_config(TLS13, &ca.issue(&["a.test"])), tls::echo).await;
    let node = start(&default, &plaintext, "1m").await;
    for request in [&b"SSH-2.0-client\r\n"[..], &b"\x03\x00\x00\x13"[..]] {
        assert_eq!(exchange(&node, request, request.len()).await, request);
    }
    let config = Arc::new(ca.client_config(TLS13, None));
    tls::connect(&config, node.address(8001), "a.test").await.unwrap();
    assert_eq!((plaintext.connections(), default.connections()), (2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_client_gets_the_greeting_but_a_stalled_client_hello_does_not() {
    let (default, plaintext) = (Backend::sink().await, Backend::greeting("220").await);
    let node = start(&default, &plaintext, "1s").await;
    let (silent, stalled) = tokio::join!(exchange(&node, b"", 3), exchange(&node, b"\x16\x03", 3));
    assert_eq!(silent, b"220");
    assert_eq!(stalled, b"");
}
