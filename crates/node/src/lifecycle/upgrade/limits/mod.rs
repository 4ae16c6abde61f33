//! Limits that the old and the current processes of a node enforce together.

pub(super) mod connection_counts;
pub(super) mod delegate;
pub(super) mod delegated;
pub(super) mod permit_requests;
pub(super) mod permits;
