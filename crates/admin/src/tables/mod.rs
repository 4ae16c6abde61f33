//! Formats API responses as aligned tables for the CLI.
//!
//! Addresses and names are never truncated, so they are safe to copy or to extract in a script. On
//! a narrow terminal, only descriptive columns are shortened.

mod backends;
mod bans;
mod cache_explain;
mod caches;
mod certificates;
mod connections;
mod credentials;
mod explain;
mod floating_ips;
mod key_usage;
mod layout;
mod limited_clients;
mod limits;
mod members;
mod mirrors;
mod nodes;
mod overrides;
mod purge;
mod reload;
mod requests;
mod rules;
mod shared_config;
mod shared_problems;
mod splits;
mod status;
mod tail_ranking;

pub use backends::render_backends;
pub use bans::render_bans;
pub use cache_explain::{render_cache_explanation, render_cache_explanation_all_nodes};
pub use certificates::{render_certificates, render_name_report};
pub use connections::{render_connections, render_kill_result};
pub use credentials::{render_api_keys, render_tokens};
pub use explain::render_explanation;
pub use floating_ips::render_floating_ips;
pub use key_usage::render_key_usage;
pub use layout::Width;
pub use limited_clients::render_limited_clients;
pub use limits::{render_limits, render_limits_all_nodes};
pub use members::render_members;
pub use purge::render_purge_result;
pub use reload::render_reload_result;
pub use rules::{render_rules, render_rules_all_nodes};
pub use shared_config::{render_apply_report, render_config_diff, render_config_history};
pub use shared_problems::merge_cluster_problems;
pub use splits::render_splits;
pub use status::{StatusExtras, render_status, render_status_with};
pub use tail_ranking::{TailGroup, TailRanking, render_tail_ranking};
