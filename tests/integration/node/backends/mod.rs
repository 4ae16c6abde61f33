//! Pools, their sources and their failures.

mod active_backends_file;
mod active_standby;
mod active_standby_edits;
pub(super) mod backend_down;
mod database_roles;
mod discovery;
mod failover;
mod hot_keys;
mod lone_start;
mod planned_switch;
mod pool_settings;
mod same_host;
mod unix_sockets;
mod upstreams;
mod writer_marks;
mod zones;
