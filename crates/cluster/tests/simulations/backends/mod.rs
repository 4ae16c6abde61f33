//! The shared state of backends.

mod active;
mod circuits;
mod health;
mod loads;
mod shared_checks;
