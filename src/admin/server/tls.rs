//! TLS of the admin listener. Programs on the node's own machine may do without: commands and probes
//! there go on as before when a certificate comes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::net::tls::{Certificate, ServedPlan, SetupError, TerminatePlan, Terminator, TlsVersion};

/// Whether the client begins with a TLS record; `None`: it says nothing in time, or is gone.
pub(super) async fn begins_with_tls(stream: &TcpStream, patience: Duration) -> Option<bool> {
    const HANDSHAKE: u8 = 22;
    let mut first = [0];
    match timeout(patience, stream.peek(&mut first)).await {
        Ok(Ok(1)) => Some(first[0] == HANDSHAKE),
        _ => None,
    }
}

/// What the last certificate was made into.
#[derive(Default)]
pub(super) struct Terminators(Mutex<Option<(Arc<Certificate>, Arc<Terminator>)>>);

impl Terminators {
    /// Returns the terminator, after putting `certificate` into its store if it was renewed.
    pub(super) fn of(&self, certificate: Arc<Certificate>) -> Result<Arc<Terminator>, SetupError> {
        let mut last = self.0.lock();
        let served = ServedPlan { server_name: None, certificate: Arc::clone(&certificate) };
        if let Some((shown, terminator)) = &mut *last {
            if !Arc::ptr_eq(shown, &certificate) {
                terminator.replace_certificates(&[served]);
                *shown = certificate;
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
        *last = Some((certificate, Arc::clone(&terminator)));
        Ok(terminator)
    }
}
