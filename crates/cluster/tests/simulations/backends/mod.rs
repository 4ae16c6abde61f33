//! The shared state of backends.

mod active;
mod circuits;
mod health;
mod loads;
pub(crate) mod shared_checks;
