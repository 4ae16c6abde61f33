//! The error type for backend selection and connection.

use std::io;
use std::time::Duration;

use tidegate_base::common::BackendSocket;
use tidegate_base::health::failover::ConnectFailure;
use tidegate_net::is_resource_exhaustion;
use tidegate_net::tls::HandshakeFault;

/// Why a client could not be connected to a backend.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No backend is usable.
    #[error("no backend available")]
    NoBackend,
    /// No backend is usable because circuits are open.
    #[error("no backend available: the circuit breaker is open")]
    CircuitOpen,
    /// The circuit breaker's `max_requests` is reached.
    #[error("the circuit breaker's `max_requests` limit is reached")]
    MaxRequests,
    /// The client is not allowed to use any of the pool's backends.
    #[error("the client is not allowed to use any backend")]
    NotAllowed,
    /// All allowed backends are full, and there is no queue.
    #[error("all backends are at their connection limit")]
    Full,
    /// All backends are full, and so is the queue.
    #[error("all backends are at their connection limit and the queue is full")]
    QueueFull,
    /// No slot became free within the queue timeout.
    #[error("timed out in the backend queue")]
    QueueTimeout,
    /// The last connection attempt failed.
    #[error("cannot connect to {address} (attempt {attempts}): {error}")]
    Connect {
        /// The last backend tried.
        address: BackendSocket,
        /// The cause.
        error: io::Error,
        /// Number of backends tried.
        attempts: u32,
        /// Total time spent connecting, in microseconds.
        took_us: u32,
    },
    /// The last connection attempt timed out.
    #[error("timed out connecting to {address} (attempt {attempts})")]
    Timeout {
        /// The last backend tried.
        address: BackendSocket,
        /// Number of backends tried.
        attempts: u32,
        /// Total time spent connecting, in microseconds.
        took_us: u32,
    },
    /// The overall deadline for the dial has passed.
    #[error("connect deadline exceeded")]
    Deadline,
}

impl DialError {
    /// The reason code.
    pub fn label(&self) -> &'static str {
        match self {
            DialError::NoBackend => "no_backend",
            DialError::CircuitOpen => "circuit_open",
            DialError::MaxRequests => "max_requests",
            DialError::NotAllowed => "not_allowed",
            DialError::Full => "backends_full",
            DialError::QueueFull => "queue_full",
            DialError::QueueTimeout => "queue_timeout",
            DialError::Connect { .. } => "connect_failed",
            DialError::Timeout { .. } => "connect_timeout",
            DialError::Deadline => "connect_deadline",
        }
    }

    /// Number of backends tried.
    pub fn attempts(&self) -> u32 {
        match self {
            DialError::Connect { attempts, .. } | DialError::Timeout { attempts, .. } => *attempts,
            _ => 0,
        }
    }

    /// Whether this node lacked the resources to connect, so that trying another backend is
    /// pointless.
    pub(crate) fn is_local_failure(&self) -> bool {
        matches!(self, DialError::Connect { error, .. } if is_resource_exhaustion(error))
    }

    /// How the last connection attempt failed.
    pub(super) fn connect_failure(&self) -> ConnectFailure {
        match self {
            DialError::Connect { error, .. } => error.kind().into(),
            DialError::Timeout { .. } => ConnectFailure::TimedOut,
            _ => ConnectFailure::Other,
        }
    }

    /// Time spent connecting.
    pub(crate) fn connect_time(&self) -> Duration {
        match self {
            DialError::Connect { took_us, .. } | DialError::Timeout { took_us, .. } => {
                Duration::from_micros((*took_us).into())
            }
            _ => Duration::ZERO,
        }
    }

    /// Copies a connect error or timeout for another request that waited for the same connection
    /// attempt, because `io::Error` is not `Clone`. Any other error becomes `Deadline`.
    pub(super) fn clone_for_waiter(&self) -> Self {
        match self {
            DialError::Connect { address, error, attempts, took_us } => {
                let error = match error.raw_os_error() {
                    Some(code) => io::Error::from_raw_os_error(code),
                    None => io::Error::new(error.kind(), error.to_string()),
                };
                let (address, attempts, took_us) = (address.clone(), *attempts, *took_us);
                DialError::Connect { address, error, attempts, took_us }
            }
            DialError::Timeout { address, attempts, took_us } => {
                let (address, attempts, took_us) = (address.clone(), *attempts, *took_us);
                DialError::Timeout { address, attempts, took_us }
            }
            _ => DialError::Deadline,
        }
    }

    /// Replaces the attempt count and connect time of one attempt with the totals of all attempts.
    pub(super) fn with_totals(mut self, total_attempts: u32, connect_time: Duration) -> Self {
        if let DialError::Connect { attempts, took_us, .. }
        | DialError::Timeout { attempts, took_us, .. } = &mut self
        {
            *attempts = total_attempts;
            *took_us = u32::try_from(connect_time.as_micros()).unwrap_or(u32::MAX);
        }
        self
    }
}

/// Describes a failed TLS handshake with a backend, and names the settings that trust an unknown
/// certificate.
pub(super) fn describe_handshake_error(error: &HandshakeFault) -> String {
    if error.has_unknown_issuer() {
        return format!("{error}; set `ca` to its CA, or `pinned_cert` if it is self-signed");
    }
    error.to_string()
}
