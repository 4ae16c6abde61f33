//! The server side of a tls-alpn-01 validation (RFC 8737).

use std::future::poll_fn;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, UnbufferedServerConnection};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::TcpStream;

use super::handshake_error::HandshakeFault;
use super::managed::ACME_TLS_PROTOCOL;
use super::provider;
use super::session::Session;

/// Presents the challenge `certificate` and ends the TLS session. `buffered` contains the
/// ClientHello. The caller must apply a timeout and close the connection.
///
/// None of the rule's settings apply, because the CA has no client certificate. The client
/// therefore gets no session that it could resume or use to send data.
///
/// # Errors
/// The handshake failed.
pub async fn respond_to_challenge(
    certificate: Arc<CertifiedKey>,
    stream: &mut TcpStream,
    buffered: Vec<u8>,
) -> Result<(), HandshakeFault> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)));
    config.alpn_protocols = vec![ACME_TLS_PROTOCOL.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    let mut session = Session::from(UnbufferedServerConnection::new(Arc::new(config))?);
    session.handshake(stream, buffered).await?;
    // The CA may already have disconnected.
    let _ = poll_fn(|cx| session.poll_close_notify(cx, stream)).await;
    Ok(())
}
