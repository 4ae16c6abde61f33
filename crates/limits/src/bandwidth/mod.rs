//! Bandwidth limits: the pacer, per-client pacers, and pacers shared across the cluster.

pub(super) mod client_pacers;
pub(super) mod pacer;
pub(super) mod shared_pacers;
