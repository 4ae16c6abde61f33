//! Tests of complete in-process nodes, started as by `tidegate run` but without signal handling:
//! reload, drain, and cluster-wide limits.

mod access;
mod admin;
mod backends;
mod barrier;
mod cluster;
mod docs;
mod http;
mod keys;
mod limits;
mod memory;
mod one_balancer;
mod overrides;
mod reload;
mod shutdown;
mod sockets;
mod startup;
mod tls;
mod udp_flows;
mod udp_listeners;
mod world;
