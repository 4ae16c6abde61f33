//! TLS for the admin listener. Loopback clients may still use plaintext, so local commands and
//! probes keep working when a certificate is added.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs;
use tidegate_net::tls::{
    Certificate, ServedPlan, SetupError, TerminatePlan, Terminator, TlsVersion,
};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Whether the client starts with a TLS record; `None` if it times out or disconnects.
pub(super) async fn detect_tls(stream: &TcpStream, header_timeout: Duration) -> Option<bool> {
    const HANDSHAKE_RECORD_TYPE: u8 = 22;
    let mut first_byte = [0];
    match timeout(header_timeout, stream.peek(&mut first_byte)).await {
        Ok(Ok(1)) => Some(first_byte[0] == HANDSHAKE_RECORD_TYPE),
        _ => None,
    }
}

/// Caches the terminator for the most recent certificate.
#[derive(Default)]
pub(super) struct TerminatorCache(Mutex<Option<(Arc<Certificate>, Arc<Terminator>)>>);

impl TerminatorCache {
    /// Returns the cached TLS terminator, creating it on first use. If `certificate` has been
    /// renewed, it replaces the terminator's previous certificate.
    pub(super) fn get(&self, certificate: Arc<Certificate>) -> Result<Arc<Terminator>, SetupError> {
        let mut cache = self.0.lock();
        let served = ServedPlan { server_name: None, certificate: Arc::clone(&certificate) };
        if let Some((cached, terminator)) = &mut *cache {
            if !Arc::ptr_eq(cached, &certificate) {
                terminator.replace_certificates(&[served]);
                *cached = certificate;
            }
            return Ok(Arc::clone(terminator));
        }
        let plan = TerminatePlan {
            certificates: vec![served],
            clients: None,
            min_version: TlsVersion::Tls12,
            alpn: vec![b"http/1.1".to_vec()],
        };
        let tickets = aws_lc_rs::Ticketer::new().map_err(SetupError::Tls)?;
        let terminator = Arc::new(Terminator::new(&plan, tickets)?);
        *cache = Some((certificate, Arc::clone(&terminator)));
        Ok(terminator)
    }
}
