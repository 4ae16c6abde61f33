//! Tests of complete in-process nodes, started as by `tidegate run` but without signal handling:
//! reload, drain, and cluster-wide limits.

mod access_control;
mod certificates;
mod cluster;
mod commands;
mod connections;
mod shutdown;
mod events;
#[path = "../support/pages.rs"]
mod examples;
mod forget;
mod backend_down;
mod grpc;
#[path = "../support/grpc.rs"]
mod grpc_peers;
mod client_hello;
mod keys;
mod limited_clients;
mod metrics;
mod overrides;
mod docs;
mod reload;
mod retries;
mod route_overrides;
mod tls_sessions;
mod running_config;
mod sockets;
mod startup;
#[path = "../support/mod.rs"]
mod support;
mod tickets;
mod tls_modes;
mod user_limits;
mod queuing;
mod world;
