//! Tables that the commands print for people, in aligned columns.
//!
//! Addresses and names are always whole: who copies one, or has a script cut a column out, gets what
//! there is. On a terminal that is too narrow only remarks give way.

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
