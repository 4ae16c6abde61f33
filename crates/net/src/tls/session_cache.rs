//! A backend session cache that stops resuming sessions when the backend's certificate expires.
//!
//! A resumed handshake neither presents nor verifies a certificate. Under steady traffic,
//! resumption would hide an expired certificate until a restart, which would expose it at a
//! different time on each node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Resumption, Tls12ClientSessionValue,
    Tls13ClientSessionValue,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, NamedGroup, SignatureScheme};

use super::cert_info::CertInfo;
use tidegate_base::common::time;

/// Wraps `inner` and returns it with a cache of `capacity` sessions. Sessions are resumed only until
/// the most recently verified chain expires.
pub(super) fn with_session_cache(
    inner: Arc<dyn ServerCertVerifier>,
    capacity: usize,
) -> (Arc<dyn ServerCertVerifier>, Resumption) {
    let expires_at_ms = Arc::new(AtomicU64::new(0));
    let sessions = ClientSessionMemoryCache::new(capacity);
    let cache = SessionCache { sessions, expires_at_ms: Arc::clone(&expires_at_ms) };
    (Arc::new(ExpiryRecorder { inner, expires_at_ms }), Resumption::store(Arc::new(cache)))
}

struct SessionCache {
    sessions: ClientSessionMemoryCache,
    expires_at_ms: Arc<AtomicU64>,
}

impl SessionCache {
    fn chain_is_valid(&self) -> bool {
        time::unix_ms() < self.expires_at_ms.load(Relaxed)
    }
}

impl fmt::Debug for SessionCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionCache").finish_non_exhaustive()
    }
}

impl ClientSessionStore for SessionCache {
    fn set_kx_hint(&self, name: ServerName<'static>, group: NamedGroup) {
        self.sessions.set_kx_hint(name, group);
    }

    fn kx_hint(&self, name: &ServerName<'_>) -> Option<NamedGroup> {
        self.sessions.kx_hint(name)
    }

    fn set_tls12_session(&self, name: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.sessions.set_tls12_session(name, session);
    }

    fn tls12_session(&self, name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        let session = self.sessions.tls12_session(name)?;
        if self.chain_is_valid() { Some(session) } else { None }
    }

    fn remove_tls12_session(&self, name: &ServerName<'static>) {
        self.sessions.remove_tls12_session(name);
    }

    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.sessions.insert_tls13_ticket(name, ticket);
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        let ticket = self.sessions.take_tls13_ticket(name)?;
        if self.chain_is_valid() { Some(ticket) } else { None }
    }
}

/// Records the expiry time of each chain that `inner` accepts.
#[derive(Debug)]
struct ExpiryRecorder {
    inner: Arc<dyn ServerCertVerifier>,
    expires_at_ms: Arc<AtomicU64>,
}

impl ServerCertVerifier for ExpiryRecorder {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now)?;
        let expiry = |certificate| CertInfo::of(certificate).map_or(0, |info| info.not_after_ms);
        let earliest_expiry = intermediates.iter().map(expiry).fold(expiry(end_entity), u64::min);
        self.expires_at_ms.store(earliest_expiry, Relaxed);
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.inner.requires_raw_public_keys()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.inner.root_hint_subjects()
    }
}
