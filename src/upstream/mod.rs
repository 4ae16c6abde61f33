//! The backends of a [`Balancer`](crate::Balancer): their settings, their status and connection
//! errors.

mod error;
mod plan;
mod status;

pub use error::DialError;
pub use plan::BackendPlan;
pub use status::BackendStatus;
pub use tidegate_proxy::upstream::{BackendState, CircuitStatus, QueuePlan};
