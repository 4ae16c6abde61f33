//! Handshake timeouts and limits on concurrent handshakes.

use std::sync::Arc;
use std::time::Duration;

use tidegate_net::TcpOptions;
use tidegate_proxy::RuleSpec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{SERVER_NAME, client_configs, connect_tls, start_terminating_proxy, termination_rule};
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::tls::{TestCa, connect, terminate_plan};
use crate::support::{TEST_TIMEOUT, wait_until};

/// The start of a ClientHello that is never completed.
const PARTIAL_CLIENT_HELLO: [u8; 9] = [22, 3, 1, 1, 0, 1, 0, 0, 0xfc];

/// A complete ClientHello.
fn client_hello(config: Arc<rustls::ClientConfig>) -> Vec<u8> {
    let name = rustls::pki_types::ServerName::try_from(SERVER_NAME).unwrap();
    let mut conn = rustls::ClientConnection::new(config, name).unwrap();
    let mut hello = Vec::new();
    conn.write_tls(&mut hello).unwrap();
    hello
}

/// Returns a TLS termination rule with this handshake timeout.
fn plan_with_timeout(handshake_timeout: Duration, ca: &TestCa, backend: &Backend) -> RuleSpec {
    let mut plan = termination_rule(terminate_plan(&[&ca.issue(&[SERVER_NAME])]), &[backend]);
    plan.tls.as_mut().unwrap().handshake_timeout = handshake_timeout;
    plan
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_timeout_applies_to_trickling_client() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let proxy = Proxy::start(plan_with_timeout(Duration::from_millis(400), &ca, &backend)).await;
    let silent = proxy.connect().await;
    let mut slow = proxy.connect().await;
    let trickle = async {
        for byte in PARTIAL_CLIENT_HELLO.into_iter().chain(std::iter::repeat(3)) {
            if slow.write_all(&[byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, trickle).await.expect("its connection was never closed");
    proxy.wait_for_outcome("tls_timeout", 2).await;
    drop(silent);
    assert_eq!(backend.connections(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_timeout_applies_after_server_flight() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let proxy = Proxy::start(plan_with_timeout(Duration::from_millis(400), &ca, &backend)).await;
    for (config, expected_count) in client_configs(&ca).into_iter().zip(1..) {
        let mut client = proxy.connect().await;
        client.write_all(&client_hello(config)).await.unwrap();
        let mut flight = Vec::new();
        timeout(TEST_TIMEOUT, client.read_to_end(&mut flight)).await.unwrap().unwrap();
        assert!(flight.len() > 500, "the server sent its flight");
        proxy.wait_for_outcome("tls_timeout", expected_count).await;
    }
    assert_eq!(backend.connections(), 0, "an incomplete handshake reached the backend");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_handshakes_do_not_block_other_clients() {
    let (ca, backend) = (TestCa::new(), Backend::greeting("!").await);
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    let mut half_open = Vec::new();
    for _ in 0..200 {
        let mut client = proxy.connect().await;
        client.write_all(&PARTIAL_CLIENT_HELLO).await.unwrap();
        half_open.push(client);
    }
    wait_until("all connections are accepted", || proxy.counts().active >= 200).await;
    for config in &configs {
        let greeting =
            timeout(TEST_TIMEOUT, async { connect_tls(config, &proxy).await.read_u8().await });
        assert_eq!(greeting.await.unwrap().unwrap(), b'!');
    }
    drop(half_open);
    proxy.wait_for_outcome("client_gone", 200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_over_max_handshakes_wait() {
    let (ca, backend) = (TestCa::new(), Backend::greeting("!").await);
    let plan = plan_with_timeout(TEST_TIMEOUT, &ca, &backend);
    let tcp = TcpOptions { max_handshakes: 2, ..TcpOptions::default() };
    let proxy = Proxy::with_options(plan, tcp, None).await;
    // Each of the two workers admits two handshakes, however the kernel distributes connections.
    let mut half_open = Vec::new();
    let config = Arc::clone(&client_configs(&ca)[1]);
    while proxy.counts().active < 4 {
        let mut client = proxy.connect().await;
        client.write_all(&client_hello(Arc::clone(&config))).await.unwrap();
        // A client that received the server's flight was admitted and holds a handshake slot.
        let received = timeout(Duration::from_millis(100), client.read_u8());
        let _ = received.await;
        half_open.push(client);
    }
    let address = proxy.address;
    let valid_client = tokio::spawn(async move {
        let mut client = connect(&config, address, SERVER_NAME).await.unwrap();
        client.read_u8().await.unwrap()
    });
    wait_until("accepting pauses", || {
        proxy.workers.accept_pauses().iter().any(|(cause, n)| *cause == "max_handshakes" && *n > 0)
    })
    .await;
    assert_eq!((proxy.counts().active, valid_client.is_finished()), (4, false));
    drop(half_open);
    assert_eq!(timeout(TEST_TIMEOUT, valid_client).await.unwrap().unwrap(), b'!');
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connection_is_evicted_for_active_client() {
    let (ca, backend) = (TestCa::new(), Backend::greeting("!").await);
    let plan = plan_with_timeout(Duration::from_secs(3_600), &ca, &backend);
    let tcp = TcpOptions { max_handshakes: 2, ..TcpOptions::default() };
    let proxy = Proxy::with_options(plan, tcp, None).await;
    let mut silent = Vec::new();
    for prefix in (0..8).map(|i| if i % 2 == 0 { &PARTIAL_CLIENT_HELLO[..] } else { &[] }) {
        let mut client = proxy.connect().await;
        client.write_all(prefix).await.unwrap();
        silent.push(client);
    }
    for config in &client_configs(&ca) {
        let greeting =
            timeout(TEST_TIMEOUT, async { connect_tls(config, &proxy).await.read_u8().await });
        assert_eq!(greeting.await.expect("blocked by silent connections").unwrap(), b'!');
    }
    crate::support::wait_until("an eviction is counted", || proxy.outcome_count("crowded_out") > 0)
        .await;
}
