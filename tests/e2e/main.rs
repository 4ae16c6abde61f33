//! Whole clusters, run and broken the way operators run and break them: real processes on loopback,
//! the compose cluster, and hosts that are network namespaces.
//!
//! ```text
//! cargo test --test e2e -- --ignored --test-threads 1
//! ```
//!
//! A test that lacks something (root, docker, a tool) says so and is skipped; with
//! `TIDEGATE_E2E_REQUIRE=1` it fails instead. `TIDEGATE_BIN` names the program under test, which is
//! else the one that cargo just built; the tests with containers need a static one.
//!
//! The tests take turns even without `--test-threads 1`: they measure time, and some share ports.

mod access_log;
mod alerts;
mod clients;
mod cluster;
mod coming_from;
mod command;
mod compose;
mod crowd;
mod dashboard;
mod databases;
mod drain;
mod gossip;
mod harness;
mod http;
mod http_peers;
mod image;
mod kubernetes;
mod limits;
mod monitoring;
mod namespace;
mod netns;
mod out_of_ports;
mod overview;
mod page_commands;
#[path = "../support/pages.rs"]
mod pages;
#[path = "../support/ports.rs"]
mod ports;
mod reload;
mod sandbox;
mod schemas;
mod service;
mod tls;
mod top;
