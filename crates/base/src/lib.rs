//! The lowest crate of tidegate: shared types, and decision logic without I/O.
//!
//! This crate has no stable API. Depend on `tidegate`, which exports the library.

#![forbid(unsafe_code)]

// On other systems the modules are omitted, because their errors would bury this message.
#[cfg(not(target_os = "linux"))]
compile_error!(
    "tidegate supports only Linux. Build it in a Linux VM or in the development container \
     (see CONTRIBUTING.md)."
);

#[cfg(target_os = "linux")]
pub mod common;

#[cfg(target_os = "linux")]
pub mod auth;
#[cfg(target_os = "linux")]
pub mod balance;
#[cfg(target_os = "linux")]
pub mod health;
#[cfg(target_os = "linux")]
pub mod networks;
#[cfg(target_os = "linux")]
pub mod pacing;
#[cfg(target_os = "linux")]
pub mod shared_cache;
