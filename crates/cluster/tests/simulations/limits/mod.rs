//! Cluster-wide rate, connection and bandwidth limits.

pub(crate) mod accuracy;
pub(crate) mod bandwidth;
pub(crate) mod counters;
mod failover;
mod long_windows;
mod many_keys;
mod one_bucket;
pub(crate) mod permits;
mod queues;
mod quotas;
