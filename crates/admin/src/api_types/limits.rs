//! Rate limits.

use serde::{Deserialize, Serialize};

#[cfg(test)]
use crate::schema_types;

/// `GET /api/v1/limits`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Limits {
    /// The node that the counters belong to.
    #[serde(default)]
    pub node: String,
    /// Rate limits, by rule.
    pub limits: Vec<Limit>,
}

/// One rate limit.
/// The counters cover this node since startup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Limit {
    /// Name of the limit, such as `web`, `web/api` or `web#2`.
    pub rule: String,
    /// `cluster` or `node`.
    #[cfg_attr(test, schemars(with = "schema_types::LimitScope"))]
    pub scope: String,
    /// `token_bucket` or `fixed_window`.
    #[cfg_attr(test, schemars(with = "schema_types::LimitAlgorithm"))]
    pub algorithm: String,
    /// The unit: `connections` or `requests`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "schema_types::LimitUnit"))]
    pub counts: String,
    /// Admissions per second.
    pub rate: f64,
    /// The rate as configured, such as "10 per day".
    #[serde(default)]
    pub rate_text: String,
    /// Burst.
    pub burst: f64,
    /// Admitted by this node since startup.
    pub admitted: u64,
    /// Rejected by this node since startup.
    pub refused: u64,
    /// Tokens charged by this node since startup, if the limit has `charge`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "u64"))]
    pub charged: Option<u64>,
    /// Keys tracked.
    pub keys: u64,
    /// Maximum number of tracked keys.
    pub max_keys: u64,
    /// Served without being tracked because the table was full.
    pub untracked: u64,
    /// Tokens deducted because peers used them.
    pub spent_elsewhere: u64,
    /// Whether the limit only counts rejections without enforcing them.
    pub shadow: bool,
    /// Whether all clients share one quota.
    #[serde(default)]
    pub shared: bool,
    /// Levels (a key's remaining tokens across the cluster) received from key owners.
    pub levels_told: u64,
    /// Sum of the differences between those levels and this node's buckets, in tokens.
    pub level_error: u64,
    /// Sum of the locally used tokens that those levels did not include yet.
    pub unsynced: u64,
}
