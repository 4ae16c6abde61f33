//! Tests of complete in-process nodes, started as by `tidegate run` but without signal handling:
//! reload, drain, and cluster-wide limits.

mod access_control;
mod certificates;
mod cluster;
mod commands;
mod connections;
mod cors;
mod ending;
mod events;
#[path = "../support/pages.rs"]
mod examples;
mod forget;
mod going_down;
mod grpc;
#[path = "../support/grpc.rs"]
mod grpc_peers;
mod hello;
mod keys;
mod limited_clients;
mod metrics;
mod overrides;
mod pages;
mod reload;
mod retries;
mod route_overrides;
mod sessions;
mod shown_config;
mod sockets;
mod startup;
#[path = "../support/mod.rs"]
mod support;
mod tickets;
mod tls_modes;
mod user_limits;
mod waiting;
mod world;
