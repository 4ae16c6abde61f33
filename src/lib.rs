//! tidegate: a load balancer that comes as a cluster.
//!
//! Every node runs the whole proxy data plane and a SWIM gossip agent. The modules stand in layers; a
//! module imports only from layers below its own (`tests/architecture` checks this,
//! `docs/architecture.md` explains it):
//!
//! ```text
//! 7  cli                        commands and tools
//! 6  node                       boot, build, reload, drain
//! 5  config      admin          the configuration as a plan   |  metrics, API and tables
//! 4  proxy                      a connection from accept to its end
//! 3  upstream    cluster        pools and connecting          |  membership and gossip
//! 2  net                        sockets, listeners, TLS, relay, splice, names
//! 1  balance  health  http  auth  traffic  crdt        pure decisions
//! 0  base                       types that all modules share
//! ```
//!
//! # Use from Rust
//!
//! The program is a thin shell around this library. What others may want of it without a node:
//!
//! - [`Balancer`]: connections that you have accepted, spread over backends with health checks,
//!   limits per client and retries;
//! - [`traffic::Limiter`]: a rate limit per client in bounded memory, without runtime or clock;
//! - [`net::relay()`] and [`net::relay_legs`]: bytes both ways between two sockets, with TLS or
//!   without, in bulk by `splice(2)`;
//! - [`net::tls::Terminator`]: TLS with clients, and who they are by their certificates.
//!
//! `docs/library.md` walks through them, and `examples/balancer.rs` is a whole small program.
//! Linux only.

pub mod base;

#[doc(hidden)]
pub mod auth;
pub mod balance;
#[cfg(feature = "node")]
#[doc(hidden)]
pub mod crdt;
pub mod health;
#[doc(hidden)]
pub mod http;
pub mod traffic;

pub mod net;

#[cfg(feature = "node")]
#[doc(hidden)]
pub mod cluster;
pub mod upstream;

pub mod proxy;

pub use proxy::{BalanceError, Balancer, BalancerBuilder, Served, StartError};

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

/// So that its code is compiled.
#[cfg(doctest)]
#[doc = include_str!("../docs/library.md")]
struct LibraryPage;
