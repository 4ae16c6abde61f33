//! TLS termination: the server's side, towards clients.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ProducesTickets, UnbufferedServerConnection};
use rustls::{CommonState, Error, HandshakeKind, ServerConfig, SupportedProtocolVersion, version};
use tokio::net::TcpStream;

use super::cert_store::CertificateStore;
use super::client_verifier::{self, ClientVerifier};
use super::fault::HandshakeFault;
use super::plan::{ServedPlan, TerminatePlan, TlsVersion};
use super::provider;
use super::session::Session;
use super::setup_error::SetupError;
use crate::base::{Identity, time};

/// Terminates the TLS of a rule's clients.
pub struct Terminator {
    config: Arc<ServerConfig>,
    /// The same, but every session begins anew.
    anew: Arc<ServerConfig>,
    certificates: Arc<CertificateStore>,
    client_verifier: Option<Arc<ClientVerifier>>,
    min_version: TlsVersion,
}

impl Terminator {
    /// As `plan` asks for; sessions are resumed by `tickets`.
    ///
    /// # Errors
    /// What rustls refuses in it.
    pub fn new(
        plan: &TerminatePlan,
        tickets: Arc<dyn ProducesTickets>,
    ) -> Result<Terminator, SetupError> {
        let clients = plan.clients.as_ref().map(ClientVerifier::new).transpose()?.map(Arc::new);
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider()))
            .with_protocol_versions(versions(plan.min_version))?;
        let builder = match &clients {
            Some(clients) => {
                let clients: Arc<dyn ClientCertVerifier> = Arc::clone(clients) as _;
                builder.with_client_cert_verifier(clients)
            }
            None => builder.with_no_client_auth(),
        };
        let certificates = Arc::new(CertificateStore::default());
        let mut config = builder.with_cert_resolver(Arc::clone(&certificates) as _);
        config.alpn_protocols = plan.alpn.clone();
        config.ticketer = tickets;
        // No sessions are stored here: one goes on wherever its ticket can be opened.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        let mut anew = config.clone();
        anew.ticketer = Arc::new(SealingTicketer(Arc::clone(&config.ticketer)));
        let terminator = Terminator {
            config: Arc::new(config),
            anew: Arc::new(anew),
            certificates,
            client_verifier: clients,
            min_version: plan.min_version,
        };
        terminator.replace_certificates(&plan.certificates);
        Ok(terminator)
    }

    /// Replaces the certificates that new handshakes present. Established connections and session
    /// tickets are not affected.
    pub(crate) fn replace_certificates(&self, certificates: &[ServedPlan]) {
        self.certificates.replace(certificates);
    }

    /// Goes through the handshake with the client behind `stream`, which has sent `first` already,
    /// and returns the session and the client's identity; `None`: it has shown no certificate. An
    /// earlier session is resumed only where the certificate that was shown in it is still good: a
    /// client that has a new one meanwhile shows it in a full handshake. The caller bounds the time.
    ///
    /// # Errors
    /// Why it failed; the client was told by an alert.
    pub async fn accept(
        &self,
        stream: &mut TcpStream,
        first: Vec<u8>,
    ) -> Result<(Box<Session>, Option<Identity>), HandshakeFault> {
        let begin = |config| UnbufferedServerConnection::new(Arc::clone(config));
        let mut session = Box::new(Session::from(begin(&self.config)?));
        if self.client_verifier.is_some() {
            let instead = |agreed: &CommonState| match self.identity(agreed) {
                Ok(_) => Ok(None),
                Err(_) => begin(&self.anew).map(Some),
            };
            session.handshake_or(stream, first, instead).await?;
        } else {
            session.handshake(stream, first).await?;
        }
        let identity = self.identity_of(session.agreed())?;
        Ok((session, identity))
    }

    /// As [`Terminator::accept`], for code that reads and writes by the runtime's own traits: our
    /// own backend, to try things. Where clients show certificates no session is resumed: rustls judges a
    /// certificate only when it is shown, and a client that has a new one must get to show it (RFC 8446,
    /// sections 4.2.11 and 4.6.1).
    ///
    /// # Errors
    /// As there.
    pub async fn accept_plainly(
        &self,
        stream: TcpStream,
    ) -> Result<(tokio_rustls::server::TlsStream<TcpStream>, Option<Identity>), HandshakeFault>
    {
        let config = if self.client_verifier.is_some() { &self.anew } else { &self.config };
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(config));
        let stream = acceptor.accept(stream).await?;
        let identity = self.identity_of(stream.get_ref().1)?;
        Ok((stream, identity))
    }

    /// Evaluates a session that another terminator established. Returns `false` if these settings
    /// need a new handshake: the TLS version is disabled, a client certificate has become mandatory,
    /// or client certificates are no longer requested.
    ///
    /// # Errors
    /// The client certificate is not valid under these CAs and CRLs.
    pub(crate) fn verify_established(&self, session: &Session) -> Result<bool, HandshakeFault> {
        let agreed = session.agreed();
        let certificate_fits = match (&self.client_verifier, agreed.peer_certificates()) {
            (Some(clients), Some([certificate, rest @ ..])) => {
                let now = Duration::from_millis(time::unix_ms());
                clients.verify_client_cert(certificate, rest, UnixTime::since_unix_epoch(now))?;
                true
            }
            (Some(clients), _) => !clients.required,
            (None, chain) => chain.is_none_or(<[_]>::is_empty),
        };
        let negotiated = agreed.protocol_version();
        let mut enabled = versions(self.min_version).iter();
        Ok(certificate_fits && enabled.any(|enabled| Some(enabled.version) == negotiated))
    }

    /// The identity of a session's client, whose certificate is checked again where it was shown in
    /// an earlier session.
    fn identity(&self, agreed: &CommonState) -> Result<Option<Identity>, HandshakeFault> {
        if let Some(clients) = &self.client_verifier
            && let Some([certificate, rest @ ..]) = agreed.peer_certificates()
            && agreed.handshake_kind() == Some(HandshakeKind::Resumed)
        {
            let now = Duration::from_millis(time::unix_ms());
            clients.verify_client_cert(certificate, rest, UnixTime::since_unix_epoch(now))?;
        }
        self.identity_of(agreed)
    }

    fn identity_of(&self, agreed: &CommonState) -> Result<Option<Identity>, HandshakeFault> {
        let Some(clients) = &self.client_verifier else { return Ok(None) };
        let Some([certificate, ..]) = agreed.peer_certificates() else {
            return match clients.required {
                true => Err(HandshakeFault::NoCertificate),
                false => Ok(None),
            };
        };
        let identity = client_verifier::identity(certificate).map_err(Error::InvalidCertificate)?;
        Ok(Some(identity))
    }
}

/// Makes tickets and opens none.
#[derive(Debug)]
struct SealingTicketer(Arc<dyn ProducesTickets>);

impl ProducesTickets for SealingTicketer {
    fn enabled(&self) -> bool {
        self.0.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime()
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(plain)
    }

    fn decrypt(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

impl fmt::Debug for Terminator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Terminator").finish_non_exhaustive()
    }
}

fn versions(least: TlsVersion) -> &'static [&'static SupportedProtocolVersion] {
    static BOTH: &[&SupportedProtocolVersion] = &[&version::TLS13, &version::TLS12];
    match least {
        TlsVersion::Tls12 => BOTH,
        TlsVersion::Tls13 => &BOTH[..1],
    }
}
