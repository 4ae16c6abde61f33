//! Compares two configurations, and decides whether the node may change from one to the other.
//!
//! ```text
//! old plan ─▶ RouteTable ─┬─▶ PoolMap ─┬─▶ check_change: splits, merged pools, warnings
//! new plan ─▶ RouteTable ─┘            └─▶ activation: health, overrides, splits, active backends
//! ```
//!
//! Service discovery and the probation of an apply pair their routes with `match_routes`, as the map does.

pub(crate) mod activator;
pub(crate) mod build;
pub(crate) mod carryover;
pub(crate) mod check;
pub(crate) mod dns_failures;
pub(crate) mod edit_checks;
mod match_hash;
pub(crate) mod matching;
pub(crate) mod moved_pools;
mod moved_splits;
pub(crate) mod moves;
pub(crate) mod obsolete_overrides;
pub(crate) mod pool_map;
pub(crate) mod reload;
pub(crate) mod reload_status;
pub(crate) mod round_robin;
pub(crate) mod route_id;
pub(crate) mod route_table;
pub(crate) mod snapshots;
pub(crate) mod summary;
mod takeovers;
pub(crate) mod usage_ids;
pub(crate) mod warnings;
