//! The QUIC transport: address changes, admission, TLS, reloads, shutdown and stateless resets.

mod site;

use std::net::{Ipv4Addr, UdpSocket};

use quinn::{ConnectionError, TransportConfig, TransportErrorCode};
use tidegate_node::{DrainOutcome, ReloadOutcome};
use tokio::time::timeout;

use self::site::{HTTP3, NetworkPath, OK_URL, SMALL_URL, Site};
use crate::node::world::wait_until;
use crate::support::TEST_TIMEOUT;
use crate::support::http3::{H3Client, connect_quic};
use crate::support::tls::{TLS13, TestCa};

/// Moves `client` to a new port on 127.0.0.`host`.
fn rebind(client: &H3Client, host: u8) {
    client.endpoint.rebind(UdpSocket::bind((Ipv4Addr::new(127, 0, 0, host), 0)).unwrap()).unwrap();
}

async fn closed(client: &H3Client) -> ConnectionError {
    timeout(TEST_TIMEOUT, client.connection.closed()).await.expect("the connection stayed open")
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_survives_port_changes_and_a_reload() {
    let site = Site::start(HTTP3).await;
    let mut client = site.connect().await;
    for round in 0..10 {
        assert_eq!(client.get(OK_URL).await.head.status(), 200);
        if round == 5 {
            site.reload("http3: true, idle_timeout: 77s", "").await;
        }
        rebind(&client, 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_updated_after_the_tls_state_is_freed() {
    let site = Site::start(HTTP3).await;
    let mut client = site.connect().await;
    let download = site.start_download(&mut client).await;
    client.connection.force_key_update();
    site.finish_download(download).await;
    assert_eq!(client.get(OK_URL).await.head.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_ip_address_is_admitted_again() {
    let site = Site::start(
        "http3: true, access: { deny: [127.0.0.9] }, connection_limit: { per_client: 1 }",
    )
    .await;
    let mut moved = site.connect().await;
    let download = site.start_download(&mut moved).await;
    let _over_limit = H3Client::try_connect(site.address(), site.tls()).await;
    site.wait_for_sessions("client_cap").await;

    rebind(&moved, 2);
    let mut second = None;
    wait_until("the first address has released its permit", async || {
        second = site.try_request(site.tls()).await;
        second.is_some()
    })
    .await;
    site.finish_download(download).await;

    rebind(second.as_ref().unwrap(), 9);
    site.wait_for_sessions("access_denied").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migrated_client_is_found_by_its_current_address() {
    let site = Site::start(HTTP3).await;
    let mut client = site.connect().await;
    let _download = site.start_download(&mut client).await;
    for host in [1, 7] {
        rebind(&client, host);
        let address = client.endpoint.local_addr().unwrap().to_string();
        let path = format!("/api/v1/connections?client=127.0.0.{host}");
        wait_until("the new address is listed", async || {
            let listing: serde_json::Value = site.node.get_json(&path).await;
            listing["connections"][0]["client"] == address
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_client_is_refused_after_a_retry() {
    let site = Site::start("http3: true, access: { deny: [127.0.0.1] }").await;
    let error =
        connect_quic(site.address(), site.tls(), TransportConfig::default()).await.unwrap_err();
    let Some(ConnectionError::ConnectionClosed(close)) = error.downcast_ref() else {
        panic!("{error}")
    };
    assert_eq!(close.error_code, TransportErrorCode::CONNECTION_REFUSED);
    site.wait_for_sessions("access_denied").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_listener_validates_addresses_with_retry() {
    let site = Site::with_settings(HTTP3, "tcp: { max_handshakes: 16 }").await;
    let path = NetworkPath::to(site.address()).await;
    path.drop_responses();
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..40 {
        stalled.spawn(connect_quic(path.address, site.tls(), TransportConfig::default()));
    }
    wait_until("a Retry is sent", async || path.has_seen_retry()).await;
    assert_eq!(site.connect().await.get(OK_URL).await.head.status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates_are_enforced() {
    let site = Site::start(HTTP3).await;
    site.reload(HTTP3, &format!("client_ca: {}", site.ca.cert_file().display())).await;
    let (trusted, untrusted) = (site.ca.issue(&["alice"]), TestCa::new().issue(&["mallory"]));
    assert!(site.try_request(site.ca.client_config(TLS13, Some(&trusted))).await.is_some());
    for (cert, reason) in
        [(None, "tls_no_certificate"), (Some(&untrusted), "tls_untrusted_certificate")]
    {
        assert!(site.try_request(site.ca.client_config(TLS13, cert)).await.is_none());
        site.wait_for_sessions(reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_keeps_connections_and_sessions_but_strict_sni_applies_to_both_handshakes() {
    let mut site = Site::start(HTTP3).await;
    let with_tickets = site.tls();
    let mut open = site.try_request(with_tickets.clone()).await.unwrap();
    // The client rejects this certificate, so only a resumed session succeeds.
    site.cert = site.ca.issue(&["other.example"]);
    site.reload(HTTP3, "").await;
    assert_eq!(open.get(OK_URL).await.head.status(), 200);
    assert!(site.try_request(site.tls()).await.is_none());
    assert!(site.try_request(with_tickets.clone()).await.is_some());

    site.reload(HTTP3, "strict_sni: true").await;
    assert!(site.try_request(with_tickets).await.is_none());
    site.wait_for_sessions("no_route").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_in_flight_survives_disabling_and_enabling_http3() {
    let site = Site::start(HTTP3).await;
    let mut client = site.connect().await;
    let download = site.start_download(&mut client).await;
    site.reload("http3: false", "").await;
    assert!(site.try_request(site.tls()).await.is_none());

    // New endpoints read the sockets and forward to the old ones, as after a binary upgrade.
    site.reload(HTTP3, "").await;
    assert!(site.try_request(site.tls()).await.is_some());
    rebind(&client, 1);
    site.finish_download(download).await;

    site.reload("http3: false", "").await;
    wait_until("the port is released", async || UdpSocket::bind(site.address()).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_rule_gets_the_port_after_http3_has_drained() {
    let site = Site::start(HTTP3).await;
    let mut client = site.connect().await;
    let download = site.start_download(&mut client).await;
    site.reload("http3: false", "").await;
    let (listen, backend) = (site.address(), site.node.address(8444));
    let udp =
        format!("rules: [{{ listen: '{listen}', protocol: udp, backends: ['{backend}'] }}]\n");
    assert_eq!(site.node.reload(&udp).await, ReloadOutcome::Rejected);
    site.finish_download(download).await;
    wait_until("the rule is applied", async || {
        site.node.reload(&udp).await == ReloadOutcome::Applied
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_requests_and_notifies_the_client() {
    let site = Site::with_settings(HTTP3, "drain_delay: 0s\nshutdown_timeout: 60s").await;
    let mut client = site.connect().await;
    let download = site.start_download(&mut client).await;
    let (outcome, ()) = tokio::join!(site.node.node.drain(), async {
        wait_until("the listener is closed", async || site.try_request(site.tls()).await.is_none())
            .await;
        site.finish_download(download).await;
    });
    assert_eq!(outcome, DrainOutcome::Complete);
    assert!(matches!(closed(&client).await, ConnectionError::ApplicationClosed(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn close_is_sent_although_the_congestion_window_is_full() {
    let site = Site::with_settings(HTTP3, "drain_delay: 0s\nshutdown_timeout: 200ms").await;
    let path = NetworkPath::to(site.address()).await;
    let mut client = H3Client::connect(path.address, site.tls()).await;
    let _download = site.start_download(&mut client).await;
    path.redirect(None);
    site.resume_backend();
    assert_eq!(site.node.node.drain().await, DrainOutcome::TimedOut(1));
    assert!(matches!(closed(&client).await, ConnectionError::ApplicationClosed(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn download_completes_on_a_path_with_the_minimum_mtu() {
    let site = Site::start(HTTP3).await;
    let path = NetworkPath::to(site.address()).await;
    let mut client = H3Client::connect(path.address, site.tls()).await;
    site.finish_download(site.start_download(&mut client).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_resets_the_connections_that_it_has_lost() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let settings = dirs.each_ref().map(|dir| format!("state_dir: {}", dir.path().display()));
    let crashed = Site::with_settings(HTTP3, &settings[0]).await;
    let [key, copy] = dirs.each_ref().map(|dir| dir.path().join("quic-reset.key"));
    wait_until("the key is saved", async || key.exists()).await;
    std::fs::copy(key, copy).unwrap();
    let restarted = Site::with_settings(HTTP3, &settings[1]).await;

    let path = NetworkPath::to(crashed.address()).await;
    let mut client = H3Client::connect(path.address, crashed.tls()).await;
    assert_eq!(client.get(OK_URL).await.head.status(), 200);
    path.redirect(Some(restarted.address()));
    assert!(client.request(http::Request::get(OK_URL).body(()).unwrap()).await.is_err());
    assert_eq!(closed(&client).await, ConnectionError::Reset);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_client_hello_is_logged_with_its_server_name() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let settings = format!("access_log: {{ output: '{}', format: json }}\n", log.display());
    let site = Site::with_settings(HTTP3, &settings).await;
    // The certificate's name is valid, but the client offers no ALPN protocol that the server has.
    let mut tls = site.tls();
    tls.alpn_protocols = vec![b"other".to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let config = quinn::ClientConfig::new(std::sync::Arc::new(crypto));
    let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    assert!(endpoint.connect_with(config, site.address(), "localhost").unwrap().await.is_err());
    wait_until("the name is logged", async || {
        std::fs::read_to_string(&log).unwrap_or_default().contains(r#""server_name":"localhost""#)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_response_that_flow_control_holds_back_is_not_logged_as_ok() {
    for keys in [HTTP3, "http3: true, cache: true"] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let settings = format!("access_log: {{ output: {:?}, format: json }}\n", log.path());
        let site = Site::with_settings(keys, &settings).await;
        assert_eq!(site.connect().await.get(SMALL_URL).await.head.status(), 200);
        let mut transport = TransportConfig::default();
        transport.stream_receive_window(500_u32.into());
        let mut client =
            H3Client::with_transport(site.address(), site.tls(), transport).await.unwrap();
        let request = http::Request::get(SMALL_URL).body(()).unwrap();
        let mut stream = client.start_request(request).await.unwrap();
        stream.finish().await.unwrap();
        timeout(TEST_TIMEOUT, stream.recv_response()).await.unwrap().unwrap();
        client.connection.close(0_u32.into(), b"");
        let is_failure = |line: &str| line.contains("/small") && line.contains("client_gone");
        wait_until(keys, async || std::fs::read_to_string(&log).unwrap().lines().any(is_failure))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn response_buffer_frees_the_backend_from_a_stalled_client() {
    let keys = "http3: true, http: { response_buffer: 2MiB }, backend_connection_limit: 1, \
                backend_queue: { size: 1, timeout: 5m }";
    let site = Site::start(keys).await;
    let mut transport = TransportConfig::default();
    transport.stream_receive_window(16_000_u32.into());
    let mut client = H3Client::with_transport(site.address(), site.tls(), transport).await.unwrap();
    let stalled = site.start_download(&mut client).await;
    site.resume_backend();
    assert_eq!(site.connect().await.get(SMALL_URL).await.head.status(), 200);
    site.finish_download(stalled).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn session_resumes_on_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("keys");
    tidegate_cli::setup::keys::generate(&keys).unwrap();
    let cluster = |peers: &str| {
        let identity = "node_name: n-HOST, bind_addr: 'HOST:9090'";
        format!("cluster: {{ {identity}, keys_file: {keys:?}, peers: [{peers}] }}")
    };
    let first = Site::with_settings(HTTP3, &cluster("")).await;
    let seed = format!("'{}'", first.node.address(9090));
    let second = Site::with_settings(HTTP3, &cluster(&seed)).await;
    // The client does not trust the second node's CA, so only a resumed session succeeds.
    assert!(second.try_request(first.tls()).await.is_none());
    wait_until("the session resumes", async || {
        let tls = first.tls();
        first.try_request(tls.clone()).await.is_some() && second.try_request(tls).await.is_some()
    })
    .await;
}
