//! The TLS settings of QUIC connections, which use the certificates and client CAs of their rule.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use rustls::ServerConfig;
use rustls::server::{ClientHello, ProducesTickets, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::Terminator;
use crate::tls::cert_store::StoreAtAddress;

/// Precedes the session inside a QUIC ticket. No valid session starts with these bytes, so neither
/// transport resumes the sessions of the other.
const TICKET_LABEL: &[u8] = b"\xffquic\xff";

impl Terminator {
    /// The settings for one HTTP/3 handshake on the address `local`. They do not allow 0-RTT.
    ///
    /// Resumption is disabled if client certificates are requested, for the same reason as in
    /// [`Terminator::accept_plainly`].
    #[doc(hidden)]
    pub fn quic_config(&self, local: IpAddr) -> ServerConfig {
        let mut config = ServerConfig::clone(&self.config);
        if self.client_verifier.is_some() {
            config.ticketer = Arc::clone(&self.full_handshake_config.ticketer);
            config.send_tls13_tickets = 0;
        }
        config.ticketer = Arc::new(QuicTicketer(Arc::clone(&config.ticketer)));
        config.alpn_protocols = vec![b"h3".to_vec()];
        let store = StoreAtAddress(Arc::clone(&self.certificates), local);
        config.cert_resolver = if self.strict_sni.load(Relaxed) {
            Arc::new(StrictResolver(store))
        } else {
            Arc::new(store)
        };
        config
    }
}

/// Fails the handshake, full or resumed, unless a certificate matches the server name.
#[derive(Debug)]
struct StrictResolver(StoreAtAddress);

impl ResolvesServerCert for StrictResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let StoreAtAddress(store, _) = &self.0;
        if store.has_name(hello.server_name()) { self.0.resolve(hello) } else { None }
    }
}

#[derive(Debug)]
struct QuicTicketer(Arc<dyn ProducesTickets>);

impl ProducesTickets for QuicTicketer {
    fn enabled(&self) -> bool {
        self.0.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(&[TICKET_LABEL, session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        Some(self.0.decrypt(ticket)?.strip_prefix(TICKET_LABEL)?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_yield_their_session_only_on_the_same_transport() {
        let tcp = rustls::crypto::aws_lc_rs::Ticketer::new().unwrap();
        let quic = QuicTicketer(Arc::clone(&tcp));
        let ticket = quic.encrypt(b"session").unwrap();
        assert_eq!(quic.decrypt(&ticket).unwrap(), b"session");
        assert_ne!(tcp.decrypt(&ticket).unwrap(), b"session");
        assert_eq!(quic.decrypt(&tcp.encrypt(b"session").unwrap()), None);
    }
}
