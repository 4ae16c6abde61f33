//! Commands that change a running cluster.

pub(crate) mod apply;
pub(crate) mod certificates;
pub(crate) mod credentials;
pub(crate) mod export_config;
pub(crate) mod forget;
pub(crate) mod gossip_keys;
pub(crate) mod ips;
pub(crate) mod lifecycle;
pub(crate) mod maintenance;
pub(crate) mod notify;
pub(crate) mod old_processes;
pub(crate) mod overrides;
pub(crate) mod purge;
pub(crate) mod split;
mod state_dir;
pub(crate) mod upgrade;
mod wait;
