//! Cluster-wide bandwidth limits.

pub mod max_min;
