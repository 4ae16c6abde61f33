//! tidegate: a TCP, UDP, TLS and HTTP load balancer with built-in clustering.
//!
//! Every node runs the complete proxy data plane and a SWIM gossip agent. This crate contains the binary
//! and the stable library API. `docs/architecture.md` describes the crates that implement them.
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

#![forbid(unsafe_code)]

mod compat;

#[doc(inline)]
pub use compat::proxy::{BalanceError, Balancer, BalancerBuilder, Served, StartError};
pub use compat::{base, net, proxy, traffic, upstream};
#[doc(inline)]
pub use tidegate_base::{balance, health};

// The remaining modules have no stable API. The tests, benchmarks and fuzz targets use them.
#[cfg(feature = "node")]
#[doc(hidden)]
pub use {
    tidegate_acme as acme, tidegate_admin as admin, tidegate_cli as cli,
    tidegate_cluster as cluster, tidegate_cluster::crdt, tidegate_config as config,
    tidegate_discovery as discovery, tidegate_import as import, tidegate_node as node,
};
#[doc(hidden)]
pub use {tidegate_base::auth, tidegate_http as http, tidegate_http::cache};

/// Compiles the examples in `docs/library.md` as doctests.
#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
struct LibraryPage;
