//! Plans of TLS: with clients, and with backends.

use std::sync::Arc;
use std::time::Duration;

use super::crl::RevocationLists;
use super::material::Certificate;
use super::roots::Roots;
use super::route::TlsRoute;

/// What a rule does with TLS.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsPlan {
    /// Terminated here, or passed through when its hello was read.
    pub mode: TlsMode,
    /// A hello, and the whole handshake, must be done within this.
    pub handshake_timeout: Duration,
    /// Backends by server name or protocol; clients that match none of them go to the rule's own.
    pub routes: Vec<TlsRoute>,
}

#[cfg(feature = "node")]
impl TlsPlan {
    /// Whether the plans are equal apart from their server certificates, which a running terminator
    /// can replace.
    pub(crate) fn eq_ignoring_certificates(&self, other: &TlsPlan) -> bool {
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

/// Where TLS ends.
#[derive(Clone, Debug, PartialEq)]
pub enum TlsMode {
    /// Here.
    Terminate(TerminatePlan),
    /// At the backend.
    Passthrough,
}

/// How TLS is terminated.
#[derive(Clone, Debug, PartialEq)]
pub struct TerminatePlan {
    /// The first is shown to clients that ask for none of the names.
    pub certificates: Vec<ServedPlan>,
    /// Whether clients show certificates.
    pub clients: Option<ClientsPlan>,
    /// Lowest version spoken.
    pub min_version: TlsVersion,
    /// Protocols (ALPN) by preference; empty: none is negotiated.
    pub alpn: Vec<Vec<u8>>,
}

/// A certificate and the name that it is shown for.
#[derive(Clone, Debug, PartialEq)]
pub struct ServedPlan {
    /// Lower case, exact or `*.example.com`; `None`: the names in the certificate.
    pub server_name: Option<String>,
    /// What is shown.
    pub certificate: Arc<Certificate>,
}

/// Which client certificates are taken.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientsPlan {
    /// The authorities that may have signed them.
    pub ca: Arc<Roots>,
    /// Whether one must be shown.
    pub required: bool,
    /// Lists of those that are no longer good.
    pub crl: Option<Arc<RevocationLists>>,
}

/// Versions of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// RFC 5246.
    Tls12,
    /// RFC 8446.
    Tls13,
}

/// TLS towards one backend.
#[derive(Clone, Debug, PartialEq)]
pub struct OriginatePlan {
    /// What the backend's certificate is checked by.
    pub trust: Trust,
    /// The name that is asked for and checked; `None`: the backend's host.
    pub server_name: Option<String>,
    /// Shown to the backend when it asks.
    pub certificate: Option<Arc<Certificate>>,
}

/// What a backend's certificate is checked by.
#[derive(Clone, Debug, PartialEq)]
pub enum Trust {
    /// The machine's certificate authorities.
    System,
    /// These authorities.
    Roots(Arc<Roots>),
    /// It must be one of these certificates itself, whatever its name and dates.
    Pinned(Arc<Roots>),
    /// Nothing: any certificate is taken.
    Anybody,
}
