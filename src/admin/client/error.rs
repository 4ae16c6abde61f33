//! Why a call failed, in words for the operator.

use std::io;
use std::time::Duration;

use super::target::Target;

/// Why a call failed, in words for the operator.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nothing listens there.
    #[error(
        "no node is listening at {0}: start one with `tidegate run`, or select another with --admin"
    )]
    NotListening(Target),
    /// The name cannot be resolved.
    #[error("cannot resolve {0}: {1}; select another node with --admin")]
    NoAddress(Target, String),
    /// The connection failed.
    #[error("cannot reach {0}: {1}; select another node with --admin")]
    Unreachable(Target, io::Error),
    /// It answers, and not by TLS.
    #[error("{0} does not use TLS: use {plain}", plain = .0.plainly())]
    NoTls(Target),
    /// The node's certificate is not believed, or the handshake failed otherwise.
    #[error("TLS handshake with {0} failed: {1}; specify its CA with --admin-ca")]
    Tls(Target, String),
    /// The node did not respond in time.
    #[error("{0} did not respond within {1:?}; check the node's log")]
    TimedOut(Target, Duration),
    /// Something else than a node listens there.
    #[error("{0} is not a tidegate admin listener ({1}); select another address with --admin")]
    NotTidegate(Target, String),
    /// A token is missing, or wrong.
    #[error("{0}: {1}; specify the token file with --token-file or TIDEGATE_TOKEN_FILE")]
    Token(Target, String),
    /// The node refused.
    #[error("{0} rejected the request: {1}")]
    Refused(Target, String),
    /// It was to keep the last usable backend of these rules and routes.
    #[error("{0} rejected the request: it is the last usable backend of {of}", of = .1.join(", "))]
    LastUsable(Target, Vec<String>),
    /// The node is not ready.
    #[error("{0} is not ready: {1}")]
    NotReady(Target, String),
}
