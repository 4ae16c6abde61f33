//! The views and commands of the admin API.

mod commands;
mod connections;
mod diagnosis;
mod drill;
mod events;
mod explain;
mod forget;
mod maintenance_page;
mod metrics;
pub(super) mod running_config;
mod secret_variables;
mod session_cookie;
mod tail;
