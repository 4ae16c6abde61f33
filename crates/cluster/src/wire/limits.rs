//! Rate limit records: each node's usage and the cluster-wide token levels.
//!
//! Keys are uniformly distributed hashes, so they are encoded as 8 bytes rather than as
//! variable-length integers.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_limits::limiter::calendar::CALENDAR_MONTH;
use tidegate_limits::{Algorithm, Quota, UsageReport};

use super::encoding::always_some;

/// Maximum rows in one [`Reports`]. A row takes at most 28 bytes.
pub const MAX_REPORT_ROWS: usize = 39;
/// Maximum rows in one [`Levels`]. A row takes at most 21 bytes.
pub const MAX_LEVEL_ROWS: usize = 53;
/// Maximum rows in one [`LowKeys`]. A row takes 12 bytes.
pub const MAX_LOW_KEY_ROWS: usize = 90;

/// The sender's usage of one limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reports {
    /// Sequence number that the response repeats, or 0 if no response is needed.
    pub seq: u32,
    /// The limit's id.
    pub limit: u64,
    /// The sender's algorithm for the limit, for an owner that does not have the limit.
    pub algorithm: WireAlgorithm,
    /// One row per key.
    pub rows: Vec<ReportRow>,
    /// The tokens by which a partition has reduced the sender's levels.
    #[serde(with = "always_some")]
    pub withheld: u32,
}

/// A limit's algorithm and parameters.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum WireAlgorithm {
    /// A token bucket.
    Bucket {
        /// Tokens per second.
        rate: f64,
        /// Bucket capacity in tokens.
        burst: f64,
    },
    /// A fixed window.
    Window {
        /// Admissions per window.
        limit: u32,
        /// Window length in milliseconds.
        window_ms: u64,
    },
}

/// One actor's usage of one key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReportRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// The low bits of the cumulative number of tokens used.
    pub total: u32,
    /// The part of `total` since the actor began to track the key.
    pub tenure: u32,
    /// The part of `total` that was spent just now.
    pub recent: u32,
    /// The actor's local estimate of the level. It is set once an owner has responded.
    pub level: Option<f32>,
}

/// Token levels of one limit, sent by the owner of the keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Levels {
    /// Sequence number of the reports that this responds to, or 0 if it is unsolicited.
    pub seq: u32,
    /// The limit's id.
    pub limit: u64,
    /// One row per key.
    pub rows: Vec<LevelRow>,
    /// The tokens by which a partition has reduced the sender's levels.
    #[serde(with = "always_some")]
    pub withheld: u32,
}

/// The level of one key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LevelRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// Tokens left. The value is negative after over-admission.
    pub level: f32,
    /// The recipient's latest total that is included in `level`.
    pub acked: u32,
    /// Tokens per second that the other nodes consume.
    pub remote: f32,
}

/// Keys of one limit that have few tokens left.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LowKeys {
    /// The limit's id.
    pub limit: u64,
    /// One row per key.
    pub rows: Vec<LowKeyRow>,
    /// The tokens by which a partition has reduced the sender's levels.
    #[serde(with = "always_some")]
    pub withheld: u32,
}

/// A key that has few tokens left.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct LowKeyRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// Tokens left.
    pub level: f32,
}

impl From<UsageReport> for ReportRow {
    fn from(report: UsageReport) -> Self {
        let UsageReport { key, total, tenure, recent, level, .. } = report;
        ReportRow { key: key.0.to_be_bytes(), total: total as u32, tenure, recent, level }
    }
}

impl From<Algorithm> for WireAlgorithm {
    fn from(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::TokenBucket(Quota { rate, burst }) => WireAlgorithm::Bucket { rate, burst },
            Algorithm::FixedWindow { limit, window } => WireAlgorithm::Window {
                limit: limit.get(),
                window_ms: u64::try_from(window.as_millis()).unwrap_or(u64::MAX),
            },
        }
    }
}

impl WireAlgorithm {
    /// Returns the algorithm, or `None` if the parameters are invalid.
    pub fn to_algorithm(self) -> Option<Algorithm> {
        /// Maximum window length in milliseconds.
        const MAX_WINDOW_MS: u64 = 365 * 24 * 3600 * 1000;
        match self {
            WireAlgorithm::Bucket { rate, burst } => {
                Quota::new(rate, burst).map(Algorithm::TokenBucket)
            }
            WireAlgorithm::Window { limit, window_ms } => Some(Algorithm::FixedWindow {
                limit: NonZeroU32::new(limit)?,
                window: if Duration::from_millis(window_ms) == CALENDAR_MONTH {
                    CALENDAR_MONTH
                } else {
                    Duration::from_millis(window_ms.clamp(1, MAX_WINDOW_MS))
                },
            }),
        }
    }
}
