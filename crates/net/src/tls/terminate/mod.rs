//! TLS termination: the server side of client connections.

mod cipher_suites;
mod quic;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ProducesTickets, UnbufferedServerConnection};
use rustls::{CommonState, Error, HandshakeKind, ServerConfig, SupportedProtocolVersion, version};
use tokio::net::TcpStream;

pub use self::cipher_suites::CipherSuites;
use super::cert_info::CertInfo;
use super::cert_store::{CertificateStore, StoreAtAddress};
use super::client_verifier::{self, ClientVerifier};
use super::handshake_error::HandshakeFault;
use super::managed::{ACME_TLS_PROTOCOL, ManagedCertificates, OnDemandSource};
use super::plan::{ServedPlan, TerminatePlan, TlsVersion};
use super::provider;
use super::session::Session;
use super::setup_error::SetupError;
use tidegate_base::common::{Identity, time};

/// Terminates TLS for the clients of one rule.
pub struct Terminator {
    config: Arc<ServerConfig>,
    /// A copy of `config` that never resumes a session.
    full_handshake_config: Arc<ServerConfig>,
    certificates: Arc<CertificateStore>,
    strict_sni: AtomicBool,
    client_verifier: Option<Arc<ClientVerifier>>,
    min_version: TlsVersion,
    managed: Option<Arc<ManagedCertificates>>,
}

impl Terminator {
    /// Creates a terminator for `plan` that uses `tickets` for session resumption.
    ///
    /// # Errors
    /// rustls rejects the settings, the client CAs or the CRLs.
    pub fn new(
        plan: &TerminatePlan,
        tickets: Arc<dyn ProducesTickets>,
    ) -> Result<Terminator, SetupError> {
        Terminator::with_cipher_suites(plan, &CipherSuites::default(), tickets)
    }

    /// Like [`Terminator::new`], but accepts only `suites`.
    #[doc(hidden)]
    pub fn with_cipher_suites(
        plan: &TerminatePlan,
        suites: &CipherSuites,
        tickets: Arc<dyn ProducesTickets>,
    ) -> Result<Terminator, SetupError> {
        let verifier = plan.clients.as_ref().map(ClientVerifier::new).transpose()?.map(Arc::new);
        let builder = ServerConfig::builder_with_provider(suites.provider())
            .with_protocol_versions(enabled_versions(plan.min_version))?;
        let builder = match &verifier {
            Some(verifier) => {
                let verifier: Arc<dyn ClientCertVerifier> = Arc::clone(verifier) as _;
                builder.with_client_cert_verifier(verifier)
            }
            None => builder.with_no_client_auth(),
        };
        let certificates = Arc::new(CertificateStore::default());
        let mut config = builder.with_cert_resolver(Arc::clone(&certificates) as _);
        config.alpn_protocols = plan.alpn.clone();
        config.ticketer = tickets;
        // Resumption is stateless, so it works on any node that can decrypt the ticket.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        let mut full_handshake_config = config.clone();
        full_handshake_config.ticketer = Arc::new(IssueOnlyTicketer(Arc::clone(&config.ticketer)));
        let terminator = Terminator {
            config: Arc::new(config),
            full_handshake_config: Arc::new(full_handshake_config),
            certificates,
            strict_sni: AtomicBool::new(false),
            client_verifier: verifier,
            min_version: plan.min_version,
            managed: None,
        };
        terminator.replace_certificates(&plan.certificates);
        Ok(terminator)
    }

    /// Replaces the certificates that new handshakes present. Established connections and session
    /// tickets are not affected.
    #[doc(hidden)]
    pub fn replace_certificates(&self, certificates: &[ServedPlan]) {
        self.replace_all_certificates(certificates, &[], &[], true);
    }

    /// Like [`Terminator::replace_certificates`], and also serves the managed certificates of
    /// `managed_names`. `fallbacks` serve the names for which neither has a valid certificate.
    /// Unless `has_default_file`, the files serve only their own names.
    #[doc(hidden)]
    pub fn replace_all_certificates(
        &self,
        files: &[ServedPlan],
        fallbacks: &[ServedPlan],
        managed_names: &[String],
        has_default_file: bool,
    ) {
        let slot = |name: &String| Some((name.clone(), self.managed()?.slot(name)));
        self.certificates.replace(
            files,
            fallbacks,
            managed_names.iter().filter_map(slot).collect(),
            has_default_file,
        );
    }

    /// Sets the source of managed certificates and of tls-alpn-01 responses.
    #[cfg(any(test, feature = "node"))]
    #[doc(hidden)]
    pub fn set_managed(&mut self, managed: Arc<ManagedCertificates>) {
        self.managed = Some(managed);
    }

    #[doc(hidden)]
    pub fn managed(&self) -> Option<&ManagedCertificates> {
        self.managed.as_deref()
    }

    /// Sets whether the rule serves and obtains on-demand certificates.
    #[doc(hidden)]
    pub fn set_on_demand(&self, is_enabled: bool) {
        let managed = if is_enabled { self.managed() } else { None };
        self.certificates.on_demand.store(managed.map(|managed| Arc::clone(managed.on_demand())));
    }

    /// The source to wait for, if a client that offers `alpn` needs a new certificate for `name`.
    #[doc(hidden)]
    pub fn on_demand_source(&self, name: &str, alpn: &[Vec<u8>]) -> Option<&dyn OnDemandSource> {
        if !self.certificates.needs_on_demand(name) {
            return None;
        }
        // A CA must not wait for the order that it is validating.
        if matches!(alpn, [protocol] if protocol == ACME_TLS_PROTOCOL) {
            return None;
        }
        self.managed()?.on_demand().source()
    }

    /// Whether a valid fallback can serve `name` while its certificate is ordered.
    #[doc(hidden)]
    pub fn has_fallback(&self, name: &str) -> bool {
        self.certificates.has_fallback(name)
    }

    /// Performs the server handshake on `stream`. `buffered` contains any bytes that were already
    /// read from the client. Returns the session and the client's identity, which is `None` if it
    /// presented no certificate. The caller must apply a timeout.
    ///
    /// A session is resumed only if its client certificate is still valid. Otherwise the client
    /// gets a full handshake, in which it can present a renewed certificate.
    ///
    /// # Errors
    /// The handshake failed. The client has been sent an alert.
    pub async fn accept(
        &self,
        stream: &mut TcpStream,
        buffered: Vec<u8>,
    ) -> Result<(Box<Session>, Option<Identity>), HandshakeFault> {
        // Without SNI, only the local address can select among the certificates for IP addresses.
        let local =
            if self.certificates.has_several_addresses() { stream.local_addr().ok() } else { None };
        let new_connection = |config: &Arc<ServerConfig>| {
            let mut config = Arc::clone(config);
            if let Some(local) = local {
                let (store, address) = (Arc::clone(&self.certificates), local.ip().to_canonical());
                Arc::make_mut(&mut config).cert_resolver = Arc::new(StoreAtAddress(store, address));
            }
            UnbufferedServerConnection::new(config)
        };
        let mut session = Box::new(Session::from(new_connection(&self.config)?));
        if self.client_verifier.is_some() {
            let fallback = |state: &CommonState| match self.reverified_identity(state) {
                Ok(_) => Ok(None),
                Err(_) => new_connection(&self.full_handshake_config).map(Some),
            };
            session.handshake_with_fallback(stream, buffered, fallback).await?;
        } else {
            session.handshake(stream, buffered).await?;
        }
        let identity = self.client_identity(session.agreed())?;
        Ok((session, identity))
    }

    /// Like [`Terminator::accept`], but returns a stream that implements Tokio's I/O traits.
    ///
    /// Resumption is disabled if client certificates are requested. rustls verifies a certificate
    /// only when it is presented, and a client must be able to present a renewed one (RFC 8446,
    /// sections 4.2.11 and 4.6.1).
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn accept_plainly(
        &self,
        stream: TcpStream,
    ) -> Result<(tokio_rustls::server::TlsStream<TcpStream>, Option<Identity>), HandshakeFault>
    {
        let config =
            if self.client_verifier.is_some() { &self.full_handshake_config } else { &self.config };
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(config));
        let stream = acceptor.accept(stream).await?;
        let identity = self.client_identity(stream.get_ref().1)?;
        Ok((stream, identity))
    }

    /// Sets whether clients must request a name that one of the certificates matches.
    #[cfg(feature = "node")]
    #[doc(hidden)]
    pub fn set_strict_sni(&self, is_strict: bool) {
        self.strict_sni.store(is_strict, Relaxed);
    }

    /// The certificate for a client that requests `name` at the address `local`, and supports all
    /// key types.
    #[doc(hidden)]
    pub fn certificate_for(&self, name: Option<&str>, local: Option<IpAddr>) -> Option<CertInfo> {
        let schemes = provider().signature_verification_algorithms.supported_schemes();
        CertInfo::of(self.certificates.select_for(name, &schemes, local)?.cert.first()?).ok()
    }

    /// Whether a client that requests `server_name` may start a handshake, full or resumed.
    #[doc(hidden)]
    pub fn accepts_name(&self, server_name: Option<&str>) -> bool {
        !self.strict_sni.load(Relaxed) || self.certificates.has_name(server_name)
    }

    /// Checks a session from before a reload against this terminator's settings. Returns `false` if
    /// they need a new handshake: the TLS version or cipher suite is disabled, a client certificate
    /// has become mandatory, or client certificates are no longer requested.
    ///
    /// # Errors
    /// The client certificate is not valid under these CAs and CRLs.
    #[doc(hidden)]
    pub fn verify_established(&self, session: &Session) -> Result<bool, HandshakeFault> {
        let state = session.agreed();
        let client_auth_matches =
            self.verify_client_chain(state.peer_certificates().unwrap_or_default())?;
        let suites = &self.config.crypto_provider().cipher_suites;
        if state.negotiated_cipher_suite().is_some_and(|suite| !suites.contains(&suite)) {
            return Ok(false);
        }
        let negotiated = state.protocol_version();
        let mut enabled = enabled_versions(self.min_version).iter();
        Ok(client_auth_matches && enabled.any(|enabled| Some(enabled.version) == negotiated))
    }

    /// Checks an established connection's client certificate `chain` against these settings.
    /// Returns `false` if a new handshake is needed, because a certificate has become mandatory or
    /// is no longer requested.
    ///
    /// # Errors
    /// The client certificate is not valid under these CAs and CRLs.
    #[doc(hidden)]
    pub fn verify_client_chain(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<bool, HandshakeFault> {
        Ok(match (&self.client_verifier, chain) {
            (Some(verifier), [certificate, intermediates @ ..]) => {
                let now = Duration::from_millis(time::unix_ms());
                verifier.verify_client_cert(
                    certificate,
                    intermediates,
                    UnixTime::since_unix_epoch(now),
                )?;
                true
            }
            (Some(verifier), _) => !verifier.required,
            (None, chain) => chain.is_empty(),
        })
    }

    /// Returns the client's identity. For a resumed session, verifies the certificate again first.
    fn reverified_identity(&self, state: &CommonState) -> Result<Option<Identity>, HandshakeFault> {
        if let Some(verifier) = &self.client_verifier
            && let Some([certificate, intermediates @ ..]) = state.peer_certificates()
            && state.handshake_kind() == Some(HandshakeKind::Resumed)
        {
            let now = Duration::from_millis(time::unix_ms());
            verifier.verify_client_cert(
                certificate,
                intermediates,
                UnixTime::since_unix_epoch(now),
            )?;
        }
        self.client_identity(state)
    }

    fn client_identity(&self, state: &CommonState) -> Result<Option<Identity>, HandshakeFault> {
        self.identity_of(state.peer_certificates().unwrap_or_default())
    }

    /// The identity in a chain that a handshake has verified.
    ///
    /// # Errors
    /// A required certificate is missing, or its names cannot be read.
    #[doc(hidden)]
    pub fn identity_of(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<Identity>, HandshakeFault> {
        let Some(verifier) = &self.client_verifier else { return Ok(None) };
        let [certificate, ..] = chain else {
            return if verifier.required { Err(HandshakeFault::NoCertificate) } else { Ok(None) };
        };
        let identity =
            client_verifier::extract_identity(certificate).map_err(Error::InvalidCertificate)?;
        Ok(Some(identity))
    }
}

/// Issues tickets but accepts none, which forces a full handshake.
#[derive(Debug)]
struct IssueOnlyTicketer(Arc<dyn ProducesTickets>);

impl ProducesTickets for IssueOnlyTicketer {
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

fn enabled_versions(min_version: TlsVersion) -> &'static [&'static SupportedProtocolVersion] {
    static ALL_VERSIONS: &[&SupportedProtocolVersion] = &[&version::TLS13, &version::TLS12];
    match min_version {
        TlsVersion::Tls12 => ALL_VERSIONS,
        TlsVersion::Tls13 => &ALL_VERSIONS[..1],
    }
}
