//! The data plane of tidegate: backend pools, and connections from accept to close.
//!
//! This crate has no stable API. Depend on `tidegate`, which re-exports the modules in `compat`.

// Proving that the future of an HTTP connection is `Send` exceeds the default depth.
#![recursion_limit = "256"]

use tidegate_core::{auth, balance, base, cache, health, http, net, traffic};

pub mod compat;
pub mod http_client;
pub mod proxy;
pub mod upstream;
