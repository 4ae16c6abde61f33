//! End-to-end tests with real processes on loopback, in containers and in network namespaces.
//!
//! ```text
//! .ci/run e2e
//! cargo --config .cargo/optimized.toml test --test e2e -- --include-ignored --test-threads 256 FILTER
//! ```
//!
//! `.ci/run` omits the tests whose `#[ignore]` reason starts with `release:`. `.ci/run release` runs
//! them too.
//!
//! The harness limits how many tests run in parallel (`harness/schedule.rs`). The large thread
//! count only ensures that a test waiting for a permit does not block the others.
//!
//! A test that lacks root, Docker or a tool is reported as skipped; with `TIDEGATE_E2E_REQUIRE=1` it
//! fails instead. `TIDEGATE_BIN` overrides the binary that Cargo built. Tests with containers or
//! packages need a static binary in `TIDEGATE_STATIC_BIN`.

mod acme;
mod acme_doctor;
mod applications;
mod cluster;
mod command;
mod deployment;
mod discovery;
mod drain;
mod earlier_releases;
mod faults;
mod floating_ips;
mod harness;
mod kernel;
mod local_nodes;
mod manual;
mod namespace;
mod observability;
mod protocols;
mod reload;
mod resources;
mod shared_config;
mod stalled_disk;
mod unfinished_files;
mod upgrade;

use tidegate_test_support::{grpc, pages, ports};
