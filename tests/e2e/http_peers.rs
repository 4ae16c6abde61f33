//! HTTP rules with third-party clients and backends, and under load while nodes reload or fail.

mod backends;
mod breaker;
mod busy;
mod calm;
mod clients;
mod h2_backends;
mod retries;
mod scenarios;
mod slow;
mod websocket;

use std::net::SocketAddr;

use crate::harness::node::Node;
use crate::tls;

/// Starts a node with one HTTP rule `web` and these settings, one per line. Also returns the rule's
/// address.
fn node(backends: &[SocketAddr], keys: &[&str]) -> (Node, SocketAddr) {
    tls::node(backends, &[&["protocol: http"][..], keys].concat())
}
