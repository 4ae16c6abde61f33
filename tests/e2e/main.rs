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

mod access_log;
mod acme;
mod acme_doctor;
mod alerts;
mod applications;
mod backend_kinds;
mod clients;
mod cluster;
mod command;
mod compose;
mod cors;
mod dashboard;
mod databases;
mod discovery;
mod doc_commands;
mod drain;
mod earlier_releases;
mod faults;
mod floating_ips;
mod gossip;
mod harness;
mod http;
mod http3;
mod http_peers;
mod image;
mod jwt;
mod kubernetes;
mod late_network;
mod limits;
mod memory;
mod migration;
mod monitoring;
mod namespace;
mod netns;
mod otlp;
mod out_of_ports;
mod overview;
mod quotas;
mod rate_limit_service;
mod release;
mod reload;
mod sandbox;
mod scale;
mod schemas;
mod service;
mod shared_config;
mod tls;
mod top;
mod udp_network;
mod udp_peers;
mod upgrade;

use tidegate_test_support::{grpc, pages, ports};
