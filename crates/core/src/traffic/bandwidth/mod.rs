//! Bandwidth limits: the pacer, per-client pacers, and pacers shared across the cluster.

pub(in crate::traffic) mod client_pacers;
pub(in crate::traffic) mod pacer;
pub(in crate::traffic) mod shared_pacers;
