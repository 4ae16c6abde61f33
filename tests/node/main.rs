//! Tests of complete in-process nodes, started as by `tidegate run` but without signal handling:
//! reload, drain, and cluster-wide limits.

mod access_control;
mod acme_serving;
mod auto_bans;
mod backend_down;
mod cache;
mod cache_explain;
mod certificate_list;
mod certificates;
mod client_hello;
mod cluster;
mod commands;
mod connections;
mod cors;
mod docs;
mod events;
#[path = "../support/pages.rs"]
mod examples;
mod forget;
mod grpc;
#[path = "../support/grpc.rs"]
mod grpc_peers;
mod keys;
mod limit_rejections;
mod limited_clients;
mod memory;
mod metrics;
mod overrides;
mod pool_settings;
mod purges;
mod queuing;
mod quotas;
mod raw_http;
mod reload;
mod retries;
mod route_overrides;
mod routing;
mod running_config;
mod session_cookie;
mod shutdown;
mod sign_in;
mod sockets;
mod startup;
#[path = "../support/mod.rs"]
mod support;
mod tickets;
mod tls_modes;
mod tls_sessions;
mod unix_sockets;
mod user_limits;
mod world;
