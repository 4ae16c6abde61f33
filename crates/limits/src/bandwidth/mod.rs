//! Bandwidth limits: per-client pacers, and pacers shared across the cluster.

pub(super) mod client_pacers;
pub(super) mod shared_pacers;
