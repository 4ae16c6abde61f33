//! The proxy on real loopback sockets: workers, listeners, rules and backends, without a node.

#[path = "../support/grpc.rs"]
mod grpc_peers;
#[path = "../support/mod.rs"]
mod support;

mod ending;
mod http;
mod library;
mod library_tls;
mod limits;
mod log;
mod many;
mod mysql_check;
mod relaying;
mod silent_ends;
mod starving;
mod surveying;
mod tls;
mod upstream;
