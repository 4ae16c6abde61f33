//! TLS origination: the client side of backend connections.

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, UnbufferedClientConnection, WebPkiServerVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, IpAddr, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    RootCertStore, SignatureScheme,
};
use tidegate_base::common::file::{ReadFailures, is_transient};
use tokio::net::TcpStream;

use super::handshake_error::HandshakeFault;
use super::material::CaPurpose;
use super::plan::{OriginatePlan, Trust};
use super::provider;
use super::public_key::PublicKey;
use super::session::Session;
use super::session_cache::with_session_cache;
use super::setup_error::SetupError;
use tidegate_base::common::{Endpoint, Host};

const LOG_TARGET: &str = "tidegate::net::tls::originate";

/// Size of each backend's session resumption cache.
const SESSION_CACHE_SIZE: usize = 32;

/// The TLS client for one backend. It is not shared between backends, because it holds the
/// backend's session cache.
pub struct Originator(Result<Setup, SetupError>);

struct Setup {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    /// Whether `name` is a configured override of the backend's host.
    name_overridden: bool,
}

impl Originator {
    /// Creates a client for `backend`. If the setup fails, every handshake fails, and
    /// [`Originator::fault`] returns the error.
    pub fn new(plan: &OriginatePlan, backend: &Endpoint) -> Originator {
        Originator(Setup::new(plan, backend))
    }

    /// Returns a copy that offers these ALPN protocols.
    pub fn offering(&self, protocols: &[&[u8]]) -> Originator {
        let protocols = protocols.iter().map(|name| name.to_vec()).collect();
        self.with_modified_config(|config| config.alpn_protocols = protocols)
    }

    /// Returns a copy that always performs a full handshake.
    pub fn without_resumption(&self) -> Originator {
        self.with_modified_config(|config| config.resumption = Resumption::disabled())
    }

    fn with_modified_config(&self, modify: impl FnOnce(&mut ClientConfig)) -> Originator {
        Originator(match &self.0 {
            Ok(Setup { config, name, name_overridden }) => {
                let mut config = ClientConfig::clone(config);
                modify(&mut config);
                Ok(Setup {
                    config: Arc::new(config),
                    name: name.clone(),
                    name_overridden: *name_overridden,
                })
            }
            Err(error) => Err(Error::General(error.to_string()).into()),
        })
    }

    /// Returns the setup error, if there was one.
    pub fn fault(&self) -> Option<&SetupError> {
        self.0.as_ref().err()
    }

    /// Returns the configured DNS name that overrides the backend's host in SNI.
    pub fn server_name(&self) -> Option<&str> {
        match self.0.as_ref().ok().filter(|setup| setup.name_overridden).map(|setup| &setup.name) {
            Some(ServerName::DnsName(name)) => Some(name.as_ref()),
            _ => None,
        }
    }

    /// Performs the client handshake on `stream`.
    ///
    /// # Errors
    /// The handshake failed. The backend has been sent an alert.
    pub async fn connect(&self, stream: &mut TcpStream) -> Result<Box<Session>, HandshakeFault> {
        let Setup { config, name, .. } = self.setup()?;
        let conn = UnbufferedClientConnection::new(Arc::clone(config), name.clone())?;
        let mut session = Box::new(Session::from(conn));
        session.handshake(stream, Vec::new()).await?;
        Ok(session)
    }

    /// Like [`Originator::connect`], but returns a stream that implements Tokio's I/O traits.
    /// Intended for low-volume uses such as health checks.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn connect_plainly(
        &self,
        stream: TcpStream,
    ) -> Result<tokio_rustls::client::TlsStream<TcpStream>, HandshakeFault> {
        Ok(self.begin(stream)?.await?)
    }

    /// Like [`Originator::connect_plainly`], but offers only `h2` through ALPN.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn connect_plainly_by_h2(
        &self,
        stream: TcpStream,
    ) -> Result<tokio_rustls::client::TlsStream<TcpStream>, HandshakeFault> {
        let Setup { config, name, .. } = self.setup()?;
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = vec![b"h2".to_vec()];
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        Ok(connector.connect(name.clone(), stream).await?)
    }

    /// Like [`Originator::connect_plainly`], but the returned future fails with the original rustls
    /// error, for callers that report it in detail.
    ///
    /// # Errors
    /// The TLS setup failed.
    pub fn begin(
        &self,
        stream: TcpStream,
    ) -> Result<tokio_rustls::Connect<TcpStream>, HandshakeFault> {
        let Setup { config, name, .. } = self.setup()?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(config));
        Ok(connector.connect(name.clone(), stream))
    }

    /// Returns the TLS client configuration, or the error from building it.
    fn setup(&self) -> Result<&Setup, HandshakeFault> {
        self.0.as_ref().map_err(|error| Error::General(error.to_string()).into())
    }
}

impl Setup {
    fn new(plan: &OriginatePlan, backend: &Endpoint) -> Result<Setup, SetupError> {
        let verifier = build_verifier(&plan.trust)?;
        let (verifier, resumption) = match &plan.trust {
            Trust::System | Trust::Roots(_) => with_session_cache(verifier, SESSION_CACHE_SIZE),
            // Validity periods are ignored in these modes, so cached sessions need no expiry.
            Trust::Pinned(_) | Trust::Anybody => {
                (verifier, Resumption::in_memory_sessions(SESSION_CACHE_SIZE))
            }
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &plan.certificate {
            None => builder.with_no_client_auth(),
            Some(certificate) => {
                let key = SingleCertAndKey::from(Arc::clone(certificate.certified_key()));
                builder.with_client_cert_resolver(Arc::new(key))
            }
        };
        config.resumption = resumption;
        let name = match &plan.server_name {
            Some(name) => ServerName::try_from(name.clone()).map_err(|error| {
                Error::General(format!("invalid server name `{name}`: {error}"))
            })?,
            None => match backend.implied_host() {
                Some(name) => server_name_for_host(&Host::Name(name.into()))?,
                None => server_name_for_host(&backend.host)?,
            },
        };
        Ok(Setup { config: Arc::new(config), name, name_overridden: plan.server_name.is_some() })
    }
}

impl fmt::Debug for Originator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Originator").field(&self.0.as_ref().map(|setup| &setup.name)).finish()
    }
}

fn server_name_for_host(host: &Host) -> Result<ServerName<'static>, Error> {
    match host {
        Host::Ip(ip) => Ok(ServerName::IpAddress(IpAddr::from(*ip))),
        Host::Name(name) => ServerName::try_from(name.to_string())
            .map_err(|error| Error::General(format!("invalid server name `{name}`: {error}"))),
    }
}

fn build_verifier(trust: &Trust) -> Result<Arc<dyn ServerCertVerifier>, SetupError> {
    let webpki_verifier = |roots: Arc<RootCertStore>| {
        WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider()))
            .build()
            .map_err(|error| SetupError::Tls(Error::General(error.to_string())))
    };
    Ok(match trust {
        Trust::System => {
            let roots = system_roots();
            if roots.is_empty() {
                return Err(SetupError::NoSystemRoots);
            }
            webpki_verifier(roots)?
        }
        Trust::Roots(roots) => {
            let roots = roots.restricted_to(CaPurpose::Servers);
            let inner = webpki_verifier(Arc::new(roots.to_root_store()))?;
            Arc::new(RootsVerifier { inner, roots: roots.certificates })
        }
        Trust::Pinned(pinned) => {
            Arc::new(PinnedVerifier(Some(pinned.restricted_to(CaPurpose::Servers).certificates)))
        }
        Trust::Anybody => Arc::new(PinnedVerifier(None)),
    })
}

/// Reads the system's CA certificates. After a transient error it returns none, because a partial
/// list would reject valid servers.
pub fn read_system_roots() -> rustls_native_certs::CertificateResult {
    let mut found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        if let rustls_native_certs::ErrorKind::Io { inner, path } = &error.kind
            && is_transient(inner)
        {
            ReadFailures::record(path, inner);
            found.certs.clear();
        }
    }
    found
}

/// Returns the system's CA certificates, which are kept once they have been found.
fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return Arc::clone(roots);
    }
    let found = read_system_roots();
    for error in &found.errors {
        tracing::warn!(target: LOG_TARGET, %error, "cannot read some system CA certificates");
    }
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(found.certs);
    if store.is_empty() {
        return Arc::new(store);
    }
    Arc::clone(ROOTS.get_or_init(|| Arc::new(store)))
}

/// Delegates to `inner`, and adds a hint if the configured CA is the backend's own certificate.
#[derive(Debug)]
struct RootsVerifier {
    inner: Arc<dyn ServerCertVerifier>,
    roots: Vec<CertificateDer<'static>>,
}

/// The rejected certificate is itself configured as the CA.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is configured as its own CA but is not valid as one ({0}); use `pinned_cert` \
     instead of `ca`"
)]
struct LeafUsedAsCa(CertificateError);

impl ServerCertVerifier for RootsVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError as Bad;
        let verified = self.inner.verify_server_cert(end_entity, intermediates, name, ocsp, now);
        verified.map_err(|error| match error {
            // Keep validity errors unchanged: they are clear, and are counted separately.
            Error::InvalidCertificate(
                Bad::Expired
                | Bad::ExpiredContext { .. }
                | Bad::NotValidYet
                | Bad::NotValidYetContext { .. },
            ) => error,
            Error::InvalidCertificate(cause)
                if self.roots.iter().any(|root| root == end_entity) =>
            {
                Bad::Other(OtherError(Arc::new(LeafUsedAsCa(cause)))).into()
            }
            error => error,
        })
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

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.inner.root_hint_subjects()
    }
}

/// Accepts only the listed certificates, ignoring names and validity periods. `None` accepts any
/// certificate.
#[derive(Debug)]
struct PinnedVerifier(Option<Vec<CertificateDer<'static>>>);

impl ServerCertVerifier for PinnedVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.0 {
            Some(pinned) if !pinned.iter().any(|pin| pin == end_entity) => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Verify with the bare key, because the rustls helper accepts only X.509 v3 certificates.
        let mapping = provider().signature_verification_algorithms.mapping;
        let algorithms = mapping.iter().find(|(scheme, _)| *scheme == dss.scheme);
        let algorithms = algorithms.map_or(&[][..], |(_, algorithms)| algorithms);
        if extract_public_key(cert)?.has_signed(message, dss.signature(), algorithms) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(
            message,
            &extract_public_key(cert)?.info,
            dss,
            algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

fn extract_public_key(certificate: &CertificateDer<'_>) -> Result<PublicKey, CertificateError> {
    PublicKey::from_certificate(certificate).map_err(|_| CertificateError::BadEncoding)
}
