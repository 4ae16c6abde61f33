//! Rate limits.

use serde::{Deserialize, Serialize};

/// `GET /api/v1/limits`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Limits {
    /// The node that the counters belong to; empty if it runs an older version.
    #[serde(default)]
    pub node: String,
    /// Rate limits, by rule.
    pub limits: Vec<Limit>,
}

/// One rate limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limit {
    /// Rule.
    pub rule: String,
    /// `cluster` or `node`.
    pub scope: String,
    /// `token_bucket` or `fixed_window`.
    pub algorithm: String,
    /// What it counts: `connections` or `requests`.
    #[serde(default)]
    pub counts: String,
    /// Admissions per second.
    pub rate: f64,
    /// The rate as configured, such as "10 per day"; empty if the node runs an older version.
    #[serde(default)]
    pub rate_text: String,
    /// Burst.
    pub burst: f64,
    /// Admitted by this node since start.
    pub admitted: u64,
    /// Refused by this node since start.
    pub refused: u64,
    /// Keys tracked.
    pub keys: u64,
    /// Most keys tracked.
    pub max_keys: u64,
    /// Served without being tracked because the table was full.
    pub untracked: u64,
    /// Tokens debited because peers spent them.
    pub spent_elsewhere: u64,
    /// Whether it only counts and refuses no client.
    pub shadow: bool,
    /// Whether all clients together have what is allowed, and not each of them.
    #[serde(default)]
    pub shared: bool,
    /// Levels that this node received from owners of keys.
    pub levels_told: u64,
    /// Sum over them of the difference to this node's own view, in tokens.
    pub level_error: u64,
    /// Sum over them of the tokens that were not in the received level yet.
    pub unsynced: u64,
}
