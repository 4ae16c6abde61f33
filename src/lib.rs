//! tidegate: a TCP, UDP, TLS and HTTP load balancer with built-in clustering.
//!
//! Every node runs the complete proxy data plane and a SWIM gossip agent. The modules form layers,
//! and a module imports only from layers below its own (`tests/integration/architecture` checks this, and
//! `docs/architecture.md` explains it):
//!
//! ```text
//! 8  cli                        commands and tools
//! 7  node                       startup, reload, sockets, shutdown
//! 6  config      admin          configuration parsing         |  metrics, API and tables
//!    compat                     the released library API
//! 5  proxy                      connection and request handling
//! 4  upstream    cluster        pools and connecting          |  membership and gossip
//!    acme                       certificates from an ACME CA
//! 3  http_client                tidegate's own HTTP requests
//! 2  net                        sockets, listeners, TLS, relay, splice, DNS
//!    cache                      the HTTP cache's store
//! 1  balance  health  http  auth  traffic  crdt        decision logic without I/O
//! 0  base                       types that all modules share
//! ```
//!
//! # Use from Rust
//!
//! The binary is a thin wrapper around this library. These parts can be used without a node:
//!
//! - [`Balancer`]: balances connections that you have accepted across backends, with health checks,
//!   per-client limits and retries;
//! - [`traffic::Limiter`]: a per-client rate limiter with bounded memory that needs no runtime or
//!   clock;
//! - [`net::relay()`] and [`net::relay_legs`]: bidirectional copying between two sockets, with or
//!   without TLS, using `splice(2)` for bulk data;
//! - [`net::tls::Terminator`]: TLS termination with client certificate identities.
//!
//! `docs/library.md` describes them, and `examples/balancer.rs` is a complete example. Only Linux
//! is supported.

// Proving that the future of an HTTP connection is `Send` exceeds the default depth.
#![recursion_limit = "256"]

#[cfg(feature = "node")]
#[doc(hidden)]
pub use tidegate_cluster::{cluster, crdt};
#[doc(hidden)]
pub use tidegate_core::{auth, cache, http};
#[doc(inline)]
pub use tidegate_core::{balance, health, net, traffic};
#[doc(inline)]
pub use tidegate_proxy::compat::proxy::{
    BalanceError, Balancer, BalancerBuilder, Served, StartError,
};
#[doc(inline)]
pub use tidegate_proxy::compat::{base, proxy, upstream};

/// The data plane as the node uses it. Unlike the released modules of the same names, it can change.
#[doc(hidden)]
pub mod internal {
    pub use tidegate_core::base::events;
    pub use tidegate_proxy::{proxy, upstream};
}

#[cfg(feature = "node")]
use tidegate_proxy::http_client;

#[cfg(feature = "node")]
#[doc(hidden)]
pub mod acme;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod admin;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod config;

#[cfg(feature = "node")]
#[doc(hidden)]
pub mod node;

#[cfg(feature = "node")]
#[doc(hidden)]
pub mod cli;

/// Compiles the examples in `docs/library.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
struct LibraryPage;
