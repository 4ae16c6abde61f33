//! The errors of connecting to a backend.

use std::io;

use tidegate_base::common::{BackendAddr, BackendSocket};
use tidegate_proxy::upstream as internal;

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
        address: BackendAddr,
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
        address: BackendAddr,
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
        self.to_internal().label()
    }

    /// Number of backends tried.
    pub fn attempts(&self) -> u32 {
        self.to_internal().attempts()
    }

    pub(crate) fn from_internal(error: internal::DialError) -> Self {
        match error {
            internal::DialError::NoBackend => DialError::NoBackend,
            internal::DialError::CircuitOpen => DialError::CircuitOpen,
            internal::DialError::MaxRequests => DialError::MaxRequests,
            internal::DialError::NotAllowed => DialError::NotAllowed,
            internal::DialError::Full => DialError::Full,
            internal::DialError::QueueFull => DialError::QueueFull,
            internal::DialError::QueueTimeout => DialError::QueueTimeout,
            internal::DialError::Deadline => DialError::Deadline,
            internal::DialError::Connect { address, error, attempts, took_us } => {
                DialError::Connect {
                    address: BackendAddr(address.to_library()),
                    error,
                    attempts,
                    took_us,
                }
            }
            internal::DialError::Timeout { address, attempts, took_us } => {
                DialError::Timeout { address: BackendAddr(address.to_library()), attempts, took_us }
            }
        }
    }

    /// Copies the error in order to classify it. The copy has no I/O error message or socket path.
    pub(crate) fn to_internal(&self) -> internal::DialError {
        match *self {
            DialError::NoBackend => internal::DialError::NoBackend,
            DialError::CircuitOpen => internal::DialError::CircuitOpen,
            DialError::MaxRequests => internal::DialError::MaxRequests,
            DialError::NotAllowed => internal::DialError::NotAllowed,
            DialError::Full => internal::DialError::Full,
            DialError::QueueFull => internal::DialError::QueueFull,
            DialError::QueueTimeout => internal::DialError::QueueTimeout,
            DialError::Deadline => internal::DialError::Deadline,
            DialError::Connect { address, ref error, attempts, took_us } => {
                let error =
                    error.raw_os_error().map_or(error.kind().into(), io::Error::from_raw_os_error);
                internal::DialError::Connect {
                    address: BackendSocket::Tcp(address.0),
                    error,
                    attempts,
                    took_us,
                }
            }
            DialError::Timeout { address, attempts, took_us } => internal::DialError::Timeout {
                address: BackendSocket::Tcp(address.0),
                attempts,
                took_us,
            },
        }
    }
}
