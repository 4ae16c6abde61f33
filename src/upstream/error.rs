//! Why a client got no backend.

use std::io;
use std::time::Duration;

use crate::base::BackendAddr;
use crate::net::is_resource_exhaustion;

/// Why a client got no backend.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// No backend can be used.
    #[error("no backend available")]
    NoBackend,
    /// None can be used, because circuits are open.
    #[error("no backend available: the circuit breaker is open")]
    CircuitOpen,
    /// The pool has as many requests as its breaker allows.
    #[error("the circuit breaker's `max_requests` limit is reached")]
    MaxRequests,
    /// The client may use none of the pool's backends.
    #[error("the client is not allowed to use any backend")]
    NotAllowed,
    /// All that may be used are full, and there is no queue.
    #[error("all backends are at their connection limit")]
    Full,
    /// All are full and so is the queue.
    #[error("all backends are at their connection limit and the queue is full")]
    QueueFull,
    /// No place came free within the queue's timeout.
    #[error("timed out in the backend queue")]
    QueueTimeout,
    /// The last one tried could not be connected to.
    #[error("cannot connect to {address} (attempt {attempts}): {error}")]
    Connect {
        /// The last one.
        address: BackendAddr,
        /// Why not.
        error: io::Error,
        /// Backends tried.
        attempts: u32,
        /// Spent connecting, to all of them, microseconds.
        took_us: u32,
    },
    /// The last one tried did not answer in time.
    #[error("timed out connecting to {address} (attempt {attempts})")]
    Timeout {
        /// The last one.
        address: BackendAddr,
        /// Backends tried.
        attempts: u32,
        /// Spent connecting, to all of them, microseconds.
        took_us: u32,
    },
    /// The dial as a whole took too long.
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

    /// Backends tried.
    pub fn attempts(&self) -> u32 {
        match self {
            DialError::Connect { attempts, .. } | DialError::Timeout { attempts, .. } => *attempts,
            _ => 0,
        }
    }

    /// Whether this node lacked the resources for a connect: another backend would not help.
    pub(crate) fn is_own_fault(&self) -> bool {
        matches!(self, DialError::Connect { error, .. } if is_resource_exhaustion(error))
    }

    /// Spent connecting.
    pub(crate) fn took(&self) -> Duration {
        match self {
            DialError::Connect { took_us, .. } | DialError::Timeout { took_us, .. } => {
                Duration::from_micros((*took_us).into())
            }
            _ => Duration::ZERO,
        }
    }

    /// The same for another request that has waited for the same connect.
    pub(super) fn copy(&self) -> Self {
        match self {
            DialError::Connect { address, error, attempts, took_us } => {
                let error = match error.raw_os_error() {
                    Some(code) => io::Error::from_raw_os_error(code),
                    None => io::Error::new(error.kind(), error.to_string()),
                };
                let (address, attempts, took_us) = (*address, *attempts, *took_us);
                DialError::Connect { address, error, attempts, took_us }
            }
            DialError::Timeout { address, attempts, took_us } => {
                let (address, attempts, took_us) = (*address, *attempts, *took_us);
                DialError::Timeout { address, attempts, took_us }
            }
            _ => DialError::Deadline,
        }
    }

    /// The error of the last of `tried` connects, which took `took` together.
    pub(super) fn in_all(mut self, tried: u32, took: Duration) -> Self {
        if let DialError::Connect { attempts, took_us, .. }
        | DialError::Timeout { attempts, took_us, .. } = &mut self
        {
            *attempts = tried;
            *took_us = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        }
        self
    }
}
