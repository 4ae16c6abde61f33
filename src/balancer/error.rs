//! The error type of the library balancer.

use std::io;
use std::time::Duration;

use tidegate_proxy::Side;

use crate::proxy::{Outcome, Reason};
use crate::upstream::DialError;

/// Why a client was not served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BalanceError {
    /// The client disconnected before it was served.
    #[error("client disconnected: {0}")]
    ClientGone(#[source] io::Error),
    /// The client exceeded its rate limit.
    #[error("rate limit exceeded; retry in {} ms", .retry_after.as_millis())]
    RateLimited {
        /// The time until the next token, unless another connection of this client takes it.
        retry_after: Duration,
    },
    /// The allowed list contains none of the balancer's backends.
    #[error("the client is not allowed to use any backend")]
    NotAllowed,
    /// None of the allowed backends is usable.
    #[error("no backend available")]
    NoBackend,
    /// All allowed backends are full, and no slot became free in time.
    #[error(transparent)]
    Full(DialError),
    /// Every connection attempt failed. Contains the last error.
    #[error(transparent)]
    Connect(DialError),
}

impl From<DialError> for BalanceError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::NoBackend | DialError::CircuitOpen => BalanceError::NoBackend,
            DialError::NotAllowed => BalanceError::NotAllowed,
            DialError::Full
            | DialError::MaxRequests
            | DialError::QueueFull
            | DialError::QueueTimeout => BalanceError::Full(error),
            DialError::Connect { .. } | DialError::Timeout { .. } | DialError::Deadline => {
                BalanceError::Connect(error)
            }
        }
    }
}

/// The outcome that a node would write to its access log.
impl From<&BalanceError> for Outcome {
    fn from(error: &BalanceError) -> Self {
        match error {
            BalanceError::ClientGone(_) => Outcome::new(Reason::ClientGone, Side::Client),
            BalanceError::RateLimited { .. } => Outcome::new(Reason::RateLimited, Side::Client),
            BalanceError::NotAllowed => (&DialError::NotAllowed).into(),
            BalanceError::NoBackend => (&DialError::NoBackend).into(),
            BalanceError::Full(error) | BalanceError::Connect(error) => error.into(),
        }
    }
}
