//! The proxy on real loopback sockets: workers, listeners, rules and backends, without a node.

mod closing_backends;
pub(crate) mod http;
mod library;
mod library_tls;
mod limits;
mod live_connections;
mod log;
mod many_connections;
mod mysql_check;
mod relaying;
mod starving;
mod teardown;
mod tls;
mod upstream;
