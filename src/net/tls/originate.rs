//! TLS towards a backend.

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
use tokio::net::TcpStream;

use super::fault::HandshakeFault;
use super::plan::{OriginatePlan, Trust};
use super::provider;
use super::public_key::PublicKey;
use super::session::Session;
use super::session_cache::with_session_cache;
use super::setup_error::SetupError;
use crate::base::{Endpoint, Host};

/// Sessions remembered per backend, to be resumed.
const SESSIONS: usize = 32;

/// The client's side of TLS with one backend. Each backend has its own, for its sessions are its
/// own.
pub struct Originator(Result<Setup, SetupError>);

struct Setup {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    /// Whether `name` is configured, and not the backend's own.
    renamed: bool,
}

impl Originator {
    /// As `plan` asks for, towards `backend`. What cannot be set up fails at every handshake;
    /// [`Originator::fault`] reports it before.
    pub fn new(plan: &OriginatePlan, backend: &Endpoint) -> Originator {
        Originator(Setup::new(plan, backend))
    }

    /// The same, which offers these protocols of applications (ALPN).
    pub fn offering(&self, protocols: &[&[u8]]) -> Originator {
        let protocols = protocols.iter().map(|name| name.to_vec()).collect();
        self.with(|config| config.alpn_protocols = protocols)
    }

    /// The same, which remembers no sessions: every handshake is a full one.
    pub fn without_resumption(&self) -> Originator {
        self.with(|config| config.resumption = Resumption::disabled())
    }

    fn with(&self, change: impl FnOnce(&mut ClientConfig)) -> Originator {
        Originator(match &self.0 {
            Ok(Setup { config, name, renamed }) => {
                let mut config = ClientConfig::clone(config);
                change(&mut config);
                Ok(Setup { config: Arc::new(config), name: name.clone(), renamed: *renamed })
            }
            Err(fault) => Err(Error::General(fault.to_string()).into()),
        })
    }

    /// Why no handshake will succeed.
    pub fn fault(&self) -> Option<&SetupError> {
        self.0.as_ref().err()
    }

    /// The name that the backend is asked for instead of its own.
    pub fn server_name(&self) -> Option<&str> {
        match self.0.as_ref().ok().filter(|setup| setup.renamed).map(|setup| &setup.name) {
            Some(ServerName::DnsName(name)) => Some(name.as_ref()),
            _ => None,
        }
    }

    /// Goes through the handshake with the backend behind `stream`.
    ///
    /// # Errors
    /// Why it failed; the backend was told by an alert.
    pub async fn connect(&self, stream: &mut TcpStream) -> Result<Box<Session>, HandshakeFault> {
        let Setup { config, name, .. } = self.setup()?;
        let conn = UnbufferedClientConnection::new(Arc::clone(config), name.clone())?;
        let mut session = Box::new(Session::from(conn));
        session.handshake(stream, Vec::new()).await?;
        Ok(session)
    }

    /// As [`Originator::connect`], for code that reads and writes by the runtime's own traits:
    /// checks, which are few.
    ///
    /// # Errors
    /// As there.
    pub async fn connect_plainly(
        &self,
        stream: TcpStream,
    ) -> Result<tokio_rustls::client::TlsStream<TcpStream>, HandshakeFault> {
        Ok(self.begin(stream)?.await?)
    }

    /// As [`Originator::connect_plainly`], for a backend that is spoken to by HTTP/2.
    ///
    /// # Errors
    /// As there.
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

    /// As [`Originator::connect_plainly`], with the error as rustls has it: our own client explains
    /// it in full.
    ///
    /// # Errors
    /// TLS could not be set up.
    pub fn begin(
        &self,
        stream: TcpStream,
    ) -> Result<tokio_rustls::Connect<TcpStream>, HandshakeFault> {
        let Setup { config, name, .. } = self.setup()?;
        let connector = tokio_rustls::TlsConnector::from(Arc::clone(config));
        Ok(connector.connect(name.clone(), stream))
    }

    fn setup(&self) -> Result<&Setup, HandshakeFault> {
        self.0.as_ref().map_err(|fault| Error::General(fault.to_string()).into())
    }
}

impl Setup {
    fn new(plan: &OriginatePlan, backend: &Endpoint) -> Result<Setup, SetupError> {
        let verifier = verifier(&plan.trust)?;
        let (verifier, resumption) = match &plan.trust {
            Trust::System | Trust::Roots(_) => with_session_cache(verifier, SESSIONS),
            // The dates of these certificates do not matter.
            Trust::Pinned(_) | Trust::Anybody => {
                (verifier, Resumption::in_memory_sessions(SESSIONS))
            }
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &plan.certificate {
            None => builder.with_no_client_auth(),
            Some(certificate) => {
                let key = SingleCertAndKey::from(Arc::clone(certificate.certified()));
                builder.with_client_cert_resolver(Arc::new(key))
            }
        };
        config.resumption = resumption;
        let name = match &plan.server_name {
            Some(name) => ServerName::try_from(name.clone()).map_err(|error| {
                Error::General(format!("invalid server name `{name}`: {error}"))
            })?,
            None => server_name(&backend.host)?,
        };
        Ok(Setup { config: Arc::new(config), name, renamed: plan.server_name.is_some() })
    }
}

impl fmt::Debug for Originator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Originator").field(&self.0.as_ref().map(|parts| &parts.name)).finish()
    }
}

fn server_name(host: &Host) -> Result<ServerName<'static>, Error> {
    match host {
        Host::Ip(ip) => Ok(ServerName::IpAddress(IpAddr::from(*ip))),
        Host::Name(name) => ServerName::try_from(name.to_string())
            .map_err(|error| Error::General(format!("invalid server name `{name}`: {error}"))),
    }
}

fn verifier(trust: &Trust) -> Result<Arc<dyn ServerCertVerifier>, SetupError> {
    let by_roots = |roots: Arc<RootCertStore>| {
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
            by_roots(roots)?
        }
        Trust::Roots(roots) => Arc::new(RootsVerifier {
            inner: by_roots(Arc::new(roots.store()))?,
            roots: roots.certificates.clone(),
        }),
        Trust::Pinned(pinned) => Arc::new(PinnedVerifier(Some(pinned.certificates.clone()))),
        Trust::Anybody => Arc::new(PinnedVerifier(None)),
    })
}

/// The machine's authorities, as they were when first asked for.
fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    let roots = ROOTS.get_or_init(|| {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "cannot read some system CA certificates");
        }
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(found.certs);
        Arc::new(store)
    });
    Arc::clone(roots)
}

/// Accepts what `inner` accepts, and names the remedy where an authority is no authority but the
/// backend's own certificate.
#[derive(Debug)]
struct RootsVerifier {
    inner: Arc<dyn ServerCertVerifier>,
    roots: Vec<CertificateDer<'static>>,
}

/// Why a certificate is refused that is named as its own authority.
#[derive(Debug, thiserror::Error)]
#[error(
    "it is configured as its own CA but is not valid as one ({0}); use `pinned_cert` \
     instead of `ca`"
)]
struct OwnAuthority(CertificateError);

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
            // These say what is wrong, and count as such.
            Error::InvalidCertificate(
                Bad::Expired
                | Bad::ExpiredContext { .. }
                | Bad::NotValidYet
                | Bad::NotValidYetContext { .. },
            ) => error,
            Error::InvalidCertificate(why) if self.roots.iter().any(|root| root == end_entity) => {
                Bad::Other(OtherError(Arc::new(OwnAuthority(why)))).into()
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

/// Accepts these certificates and no others, whatever their names and dates; `None`: accepts all.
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
        // By the key alone: rustls's own way reads the certificate by the rules of version 3.
        let mapping = provider().signature_verification_algorithms.mapping;
        let algorithms = mapping.iter().find(|(scheme, _)| *scheme == dss.scheme);
        let algorithms = algorithms.map_or(&[][..], |(_, algorithms)| algorithms);
        match key(cert)?.has_signed(message, dss.signature(), algorithms) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key(cert)?.info, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

fn key(certificate: &CertificateDer<'_>) -> Result<PublicKey, CertificateError> {
    PublicKey::of(certificate).map_err(|_| CertificateError::BadEncoding)
}
