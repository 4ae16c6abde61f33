//! Where TLS sessions can be resumed, and that replacing certificates does not affect them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::{ClientConfig, HandshakeKind};
use tidegate_node::ReloadOutcome;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::node::world::{TestNode, unique_host};
use crate::support::backend::Backend;
use crate::support::tls::{TLS12, TLS13, TestCa, TestCert, connect, received_alert};

const NAME: &str = "web.example";

fn install_certificate(dir: &Path, cert: &TestCert) {
    fs::copy(cert.cert_file(), dir.join("a.crt")).unwrap();
    fs::copy(cert.key_file(), dir.join("a.key")).unwrap();
}

/// Starts a node with two rules that use the files in `dir`. Port 8443 is open to all clients, and
/// port 8444 requires a client certificate.
async fn start(dir: &Path, ca: &TestCa, backend: &Backend) -> TestNode {
    let host = unique_host();
    let (cert, key) = (dir.join("a.crt"), dir.join("a.key"));
    let files = format!("cert: \"{}\", key: \"{}\"", cert.display(), key.display());
    let rule = |name: &str, port: u16, extra_keys: &str| {
        format!(
            "  - {{ name: {name}, listen: \"{host}:{port}\", backends: [\"{}\"], \
             tls: {{ {files}{extra_keys} }} }}\n",
            backend.address
        )
    };
    let client_ca_key = format!(", client_ca: \"{}\"", ca.cert_file().display());
    let rules = [rule("open", 8443, ""), rule("mutual", 8444, &client_ca_key)].concat();
    TestNode::start(host, &format!("rules:\n{rules}")).await
}

async fn echoes(client: &mut TlsStream<TcpStream>) -> bool {
    client.write_all(b"x").await.is_ok() && matches!(client.read_u8().await, Ok(b'x'))
}

#[tokio::test(flavor = "multi_thread")]
async fn session_from_open_rule_cannot_resume_on_mtls_rule() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    let backend = Backend::echo().await;
    install_certificate(dir.path(), &ca.issue(&[NAME]));
    let server = start(dir.path(), &ca, &backend).await;
    for versions in [TLS12, TLS13] {
        let config: Arc<ClientConfig> = Arc::new(ca.client_config(versions, None));
        for resumed in [false, true] {
            let mut client = connect(&config, server.address(8443), NAME).await.unwrap();
            assert!(echoes(&mut client).await);
            let kind = client.get_ref().1.handshake_kind();
            assert_eq!(kind == Some(HandshakeKind::Resumed), resumed);
        }
        let error = match connect(&config, server.address(8444), NAME).await {
            Ok(mut client) => {
                assert_ne!(client.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed));
                let _ = client.write_all(b"x").await;
                client.read_u8().await.unwrap_err()
            }
            Err(error) => error,
        };
        assert!(received_alert(&error).is_some(), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificate_applies_only_to_new_connections() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), TestCa::new());
    let backend = Backend::echo().await;
    let (old, new) = (ca.issue(&[NAME]), ca.issue(&[NAME]));
    install_certificate(dir.path(), &old);
    let server = start(dir.path(), &ca, &backend).await;
    let config = || Arc::new(ca.client_config(TLS13, None));
    let server_certificate = |client: &TlsStream<TcpStream>| {
        client.get_ref().1.peer_certificates().unwrap()[0].clone().into_owned()
    };
    let first = config();
    let mut open_client = connect(&first, server.address(8443), NAME).await.unwrap();
    assert!(echoes(&mut open_client).await);
    assert_eq!(server_certificate(&open_client), old.chain[0]);
    install_certificate(dir.path(), &new);
    assert_eq!(server.node.refresh_files().await, ReloadOutcome::Applied);
    assert!(echoes(&mut open_client).await);
    let mut new_client = connect(&config(), server.address(8443), NAME).await.unwrap();
    assert!(echoes(&mut new_client).await);
    assert_eq!(server_certificate(&new_client), new.chain[0]);
    // A session survives a change of the server certificate.
    let mut resumed_client = connect(&first, server.address(8443), NAME).await.unwrap();
    assert!(echoes(&mut resumed_client).await && echoes(&mut open_client).await);
    assert_eq!(resumed_client.get_ref().1.handshake_kind(), Some(HandshakeKind::Resumed));
}
