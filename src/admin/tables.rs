//! Formats API responses as aligned tables for the CLI.
//!
//! Addresses and names are never truncated, so they are safe to copy or to extract in a script. On
//! a narrow terminal, only descriptive columns are shortened.

mod backends;
mod bans;
mod connections;
mod layout;
mod limited_clients;
mod limits;
mod members;
mod nodes;
mod reload;
mod requests;
mod rules;
mod status;

pub use backends::backends;
pub use bans::bans;
pub use connections::{connections, killed};
pub use layout::Width;
pub use limited_clients::limited_clients;
pub use limits::{limits, limits_of_all_nodes};
pub use members::members;
pub use reload::reloaded;
pub use rules::{rules, rules_of_all_nodes};
pub use status::status;
