//! The node's side of the admin API: the handlers of its views and commands.

pub(crate) mod cache_explain;
mod change_records;
pub(crate) mod cluster_events;
pub(crate) mod commands;
pub(crate) mod connections;
pub(crate) mod connectivity;
pub(crate) mod explain;
pub(crate) mod handlers;
pub(crate) mod key_usage;
pub(crate) mod limited_clients;
mod listed_pools;
pub(crate) mod node_api;
mod overload;
pub(crate) mod overview;
pub(crate) mod peer_queries;
pub(crate) mod problems;
pub(crate) mod running_config;
pub(crate) mod servers;
pub(crate) mod splits;
pub(crate) mod tail;
mod user_usage;
pub(crate) mod view;
