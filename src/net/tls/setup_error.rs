//! Why the TLS of a rule or of a backend cannot be set up.

use rustls::Error;

/// Why a rule's TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The authorities or revocation lists for clients.
    #[error("`client_ca` or `client_crl` cannot be used: {0}")]
    Clients(String),
    /// The system has no store of authorities, or an empty one.
    #[error("no CA certificates found in the system trust store; specify a CA file with `ca:`")]
    NoSystemRoots,
    /// Anything else.
    #[error(transparent)]
    Tls(#[from] Error),
}
