//! Keeps the usage of limits when a reload renames, resizes or removes them.

pub(super) mod former_totals;
pub mod former_usage;
pub(crate) mod incoming;
pub(crate) mod renames;
pub(super) mod scope_change;
pub mod transfers;
