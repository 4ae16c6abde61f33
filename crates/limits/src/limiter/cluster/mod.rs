//! A limiter's side of cluster-wide limits: reports to the owners of keys, and requests to them.

pub(crate) mod awaited_levels;
pub(super) mod coordination;
pub(super) mod exact;
pub(crate) mod lease_gate;
pub(crate) mod lease_sizes;
pub(super) mod leases;
mod levels;
pub(crate) mod owner_client;
pub(super) mod rate_share;
pub(crate) mod slow_leases;
pub(super) mod urgent;
pub(super) mod usage_sync;
