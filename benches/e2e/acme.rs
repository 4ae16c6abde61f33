//! Measures automatic certificates on three nodes against Pebble, in network namespaces. Requires
//! root, iproute2 and Pebble.
//!
//! ```text
//! cargo bench --bench acme
//! ```
//!
//! `NAMES` sets the number of names (default: 1000), and `TIDEGATE_BIN` selects another binary.

// The files that are shared with the end-to-end tests contain more than this benchmark needs.
#![allow(dead_code, unused_imports)]

#[path = "../../tests/e2e/acme/ca.rs"]
mod ca;
#[path = "../../tests/e2e/acme/client.rs"]
mod client;
#[path = "../../tests/e2e/acme/front.rs"]
mod front;
#[path = "../../tests/e2e/harness/mod.rs"]
mod harness;
#[path = "../../tests/e2e/acme/measurements.rs"]
mod measurements;
#[path = "../../tests/e2e/namespace.rs"]
mod namespace;
#[path = "../../tests/e2e/acme/site.rs"]
mod site;

fn main() {
    namespace::isolated(|| measurements::run(1000));
}
