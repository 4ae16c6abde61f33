//! Errors in building a TLS client or server configuration.

use rustls::Error;

/// An error in building the TLS configuration of a rule or backend.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The client CAs or CRLs are invalid.
    #[error("`client_ca` or `client_crl` cannot be used: {0}")]
    Clients(String),
    /// The system trust store is missing or empty.
    #[error("no CA certificates found in the system trust store; specify a CA file with `ca:`")]
    NoSystemRoots,
    /// rustls rejected another setting.
    #[error(transparent)]
    Tls(#[from] Error),
}
