//! Key ownership.

pub(super) mod batch;
pub mod unresponsive;
