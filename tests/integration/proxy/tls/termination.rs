//! Selection of certificate, TLS version and ALPN protocol, and fragmented handshakes.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{AlertDescription, ClientConnection, ProtocolVersion};
use tidegate_net::tls::{ServedPlan, TlsVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{
    SERVER_NAME, client_configs, connect_tls, feed_tls, start_terminating_proxy, termination_rule,
};
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::tls::{TLS12, TLS13, TestCa, connect, received_alert, terminate_plan};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supports_every_key_type_with_tls12_and_tls13() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    for algorithm in [
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ED25519,
        &rcgen::PKCS_RSA_SHA256,
    ] {
        let cert = ca.issue_with_algorithm(algorithm, &[SERVER_NAME], |_| {});
        let proxy = Proxy::start(termination_rule(terminate_plan(&[&cert]), &[&backend])).await;
        for (config, version) in
            client_configs(&ca).iter().zip([ProtocolVersion::TLSv1_2, ProtocolVersion::TLSv1_3])
        {
            let mut client = connect_tls(config, &proxy).await;
            assert_eq!(client.get_ref().1.protocol_version(), Some(version));
            client.write_all(b"hello").await.unwrap();
            let mut response = [0; 5];
            client.read_exact(&mut response).await.unwrap();
            assert_eq!(&response, b"hello");
            client.shutdown().await.unwrap();
            assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
        }
        proxy.wait_for_outcome("ok", 2).await;
        assert_eq!((proxy.counts().bytes_up, proxy.counts().bytes_down), (10, 10));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selects_certificate_by_sni() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    // Each certificate also includes all other names, so that clients accept whichever is
    // presented. The first certificate is used for all of its names.
    let names = ["exact.example", "*.wild.example", "first.example", "other.example"];
    let issue = || ca.issue(&names);
    let (first, exact, wild) = (issue(), issue(), issue());
    let mut tls = terminate_plan(&[]);
    tls.certificates =
        [(&first, None), (&exact, Some("exact.example")), (&wild, Some("*.wild.example"))]
            .map(|(cert, name)| ServedPlan {
                server_name: name.map(str::to_owned),
                ..cert.served_plan()
            })
            .into();
    let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
    let presented_cert = |name: &'static str| {
        let (config, address) = (client_configs(&ca)[1].clone(), proxy.address);
        async move {
            let client = connect(&config, address, name).await.unwrap();
            client.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
        }
    };
    assert_eq!(presented_cert("exact.example").await, exact.chain[0]);
    assert_eq!(presented_cert("EXACT.example").await, exact.chain[0]);
    assert_eq!(presented_cert("a.wild.example").await, wild.chain[0]);
    assert_eq!(presented_cert("other.example").await, first.chain[0]);
    assert_eq!(presented_cert("first.example").await, first.chain[0]);
    // Without SNI.
    let mut config = ca.client_config(TLS13, None);
    config.enable_sni = false;
    let client = connect(&Arc::new(config), proxy.address, "exact.example").await.unwrap();
    let certificate: &CertificateDer<'_> = &client.get_ref().1.peer_certificates().unwrap()[0];
    assert_eq!(*certificate, first.chain[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn negotiates_first_common_alpn_or_sends_alert() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let mut tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    tls.alpn = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
    for versions in [TLS12, TLS13] {
        let offering = |protocols: &[&str]| {
            let mut config = ca.client_config(versions, None);
            config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
            Arc::new(config)
        };
        let client = connect_tls(&offering(&["http/1.1", "h2"]), &proxy).await;
        assert_eq!(client.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let client = connect_tls(&offering(&[]), &proxy).await;
        assert_eq!(client.get_ref().1.alpn_protocol(), None);
        let error = connect(&offering(&["spdy"]), proxy.address, SERVER_NAME).await.unwrap_err();
        assert_eq!(received_alert(&error), Some(AlertDescription::NoApplicationProtocol));
    }
    proxy.wait_for_outcome("tls_incompatible", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn min_version_tls13_rejects_tls12() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let mut tls = terminate_plan(&[&ca.issue(&[SERVER_NAME])]);
    tls.min_version = TlsVersion::Tls13;
    let proxy = Proxy::start(termination_rule(tls, &[&backend])).await;
    let [tls12, tls13] = client_configs(&ca);
    let error = connect(&tls12, proxy.address, SERVER_NAME).await.unwrap_err();
    assert_eq!(received_alert(&error), Some(AlertDescription::ProtocolVersion));
    proxy.wait_for_outcome("tls_incompatible", 1).await;
    connect_tls(&tls13, &proxy).await;
    assert!(backend.connections() <= 1);
}

/// Performs a handshake on `stream`, sending each flight in chunks of `chunk_size` bytes.
/// `app_data` is sent with the last flight.
async fn fragmented_handshake(
    conn: &mut ClientConnection,
    stream: &mut TcpStream,
    chunk_size: usize,
    app_data: &[u8],
) {
    stream.set_nodelay(true).unwrap();
    let mut sent = false;
    while !sent || conn.wants_write() {
        let mut flight = Vec::new();
        if !conn.is_handshaking() && !sent {
            use std::io::Write as _;
            conn.writer().write_all(app_data).unwrap();
            sent = true;
        }
        while conn.wants_write() {
            conn.write_tls(&mut flight).unwrap();
        }
        for chunk in flight.chunks(chunk_size) {
            stream.write_all(chunk).await.unwrap();
            // Pause so that each piece is a separate TCP segment. Correctness does not depend on
            // it.
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        if conn.is_handshaking() {
            let mut received = vec![0; 8192];
            let n = stream.read(&mut received).await.unwrap();
            assert!(n > 0, "closed in the handshake");
            feed_tls(conn, &received[..n]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_fragmented_handshake_followed_by_data() {
    use std::io::Read as _;

    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, configs) = start_terminating_proxy(&backend, &ca).await;
    for config in configs {
        for chunk_size in [1, 7, usize::MAX] {
            let mut stream = proxy.connect().await;
            let name = ServerName::try_from(SERVER_NAME).unwrap();
            let mut conn = ClientConnection::new(Arc::clone(&config), name).unwrap();
            fragmented_handshake(&mut conn, &mut stream, chunk_size, b"early bird").await;
            let mut response = Vec::new();
            while response.len() < 10 {
                let mut received = vec![0; 8192];
                let n = stream.read(&mut received).await.unwrap();
                assert!(n > 0, "closed after {} bytes", response.len());
                feed_tls(&mut conn, &received[..n]);
                let mut plain = [0; 64];
                if let Ok(n) = conn.reader().read(&mut plain) {
                    response.extend_from_slice(&plain[..n]);
                }
            }
            assert_eq!(response, b"early bird");
        }
    }
}
