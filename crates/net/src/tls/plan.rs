//! Validated TLS settings for client and backend connections.

use std::sync::Arc;
use std::time::Duration;

use super::crl::RevocationLists;
use super::lapse::Lapse;
use super::material::Certificate;
use super::roots::Roots;
use super::route::TlsRoute;

/// The TLS settings of a rule.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsPlan {
    /// Whether TLS is terminated or passed through.
    pub mode: TlsMode,
    /// Time limit for reading the ClientHello and completing the handshake.
    pub handshake_timeout: Duration,
    /// Routes by server name (SNI) or ALPN protocol. Clients that match none use the rule's
    /// backends.
    pub routes: Vec<TlsRoute>,
}

#[cfg(feature = "node")]
impl TlsPlan {
    /// Whether the plans are equal apart from their server certificates, which a running terminator
    /// can replace.
    pub fn eq_ignoring_certificates(&self, other: &TlsPlan) -> bool {
        let without_certificates = |plan: &TlsPlan| {
            let mut plan = plan.clone();
            if let TlsMode::Terminate(terminate) = &mut plan.mode {
                terminate.certificates.clear();
            }
            plan
        };
        without_certificates(self) == without_certificates(other)
    }
}

/// How a rule handles TLS.
#[derive(Clone, Debug, PartialEq)]
pub enum TlsMode {
    /// Terminate TLS in the proxy.
    Terminate(TerminatePlan),
    /// Read the ClientHello for routing, then forward the encrypted stream to the backend.
    Passthrough,
}

/// Settings for TLS termination.
#[derive(Clone, Debug, PartialEq)]
pub struct TerminatePlan {
    /// Server certificates. The first is the default for clients whose server name matches none.
    pub certificates: Vec<ServedPlan>,
    /// Client certificate verification (mTLS). `None` requests no client certificate.
    pub clients: Option<ClientsPlan>,
    /// Minimum protocol version.
    pub min_version: TlsVersion,
    /// ALPN protocols in order of preference. An empty list disables ALPN.
    pub alpn: Vec<Vec<u8>>,
}

/// A server certificate and the server name that selects it.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedPlan {
    /// A lowercase name, exact or `*.example.com`. `None` uses the names in the certificate.
    pub server_name: Option<String>,
    /// The certificate to present.
    pub certificate: Arc<Certificate>,
}

impl ServedPlan {
    /// The configured server name, or else the certificate's DNS names, or else its common name.
    #[doc(hidden)]
    pub fn server_names(&self) -> Vec<String> {
        if let Some(name) = &self.server_name {
            return vec![name.clone()];
        }
        let identity = &self.certificate.facts.identity;
        let names = if identity.dns.is_empty() {
            identity.common_name.as_slice()
        } else {
            &identity.dns[..]
        };
        names.iter().map(|name| name.to_ascii_lowercase()).collect()
    }
}

/// The wildcard that matches `name`, such as `*.example.com` for `www.example.com`. A name with one
/// label has none, and is returned unchanged.
pub fn wildcard_for(name: &str) -> String {
    name.split_once('.').map_or_else(|| name.to_owned(), |(_, parent)| format!("*.{parent}"))
}

/// Settings for verifying client certificates.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientsPlan {
    /// Trusted CAs.
    pub ca: Arc<Roots>,
    /// Whether clients must present a certificate.
    pub required: bool,
    /// Certificate revocation lists (CRLs).
    pub crl: Option<Arc<RevocationLists>>,
}

impl ClientsPlan {
    /// The past and future lapses of all CAs and CRLs. A renewed CA certificate or a newer CRL
    /// supersedes its predecessor.
    #[doc(hidden)]
    pub fn lapses(&self) -> Vec<Lapse> {
        let mut lapses = self.ca.lapses();
        if let Some(crl) = &self.crl {
            lapses.extend(crl.lapses(&self.ca.certificates));
        }
        lapses
    }
}

/// A TLS protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246).
    Tls12,
    /// TLS 1.3 (RFC 8446).
    Tls13,
}

/// TLS settings for connections to a backend.
#[derive(Clone, Debug, PartialEq)]
pub struct OriginatePlan {
    /// How the backend's certificate is verified.
    pub trust: Trust,
    /// The name to send as SNI and to verify. `None` uses the backend's host.
    pub server_name: Option<String>,
    /// The client certificate to present if the backend requests one.
    pub certificate: Option<Arc<Certificate>>,
}

/// How a backend's certificate is verified.
#[derive(Clone, Debug, PartialEq)]
pub enum Trust {
    /// Trust the CAs in the system trust store.
    System,
    /// Trust only these CAs.
    Roots(Arc<Roots>),
    /// Require one of these exact certificates, ignoring names and validity periods.
    Pinned(Arc<Roots>),
    /// Accept any certificate without verification.
    Anybody,
}
