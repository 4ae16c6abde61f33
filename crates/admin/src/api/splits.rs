//! The requests and responses of `tidegate split`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::commands::{CommandError, parse_body};
#[cfg(test)]
use crate::schema_types;

/// The body of `POST /api/v1/splits`, and of the operations below that path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SplitRequest {
    /// An upstream with groups, `rule/route`, or a rule that has only one route with groups.
    pub route: String,
    /// The weight of every group, by upstream name or one-based position.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "BTreeMap<String, schema_types::Weight>"))]
    pub weights: BTreeMap<String, u16>,
    /// Whether to restore the configured weights.
    #[serde(default)]
    pub reset: bool,
    /// Whether to proceed even if working traffic would move to groups in which no backend responds.
    #[serde(default)]
    pub force: bool,
    /// Whether the check and the status omit failed and absent nodes, as long as a majority remains.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_missing: bool,
}

/// `GET /api/v1/splits`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Splits {
    /// The groups of all routes that have several, in the order of the configuration.
    pub groups: Vec<SplitGroup>,
}

/// One group of a route.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SplitGroup {
    /// `rule/route`.
    pub route: String,
    /// The upstream name or one-based position.
    pub group: String,
    /// The weight in effect.
    pub weight: u32,
    /// The weight in the configuration.
    pub configured_weight: u32,
    /// The group's fraction of the route's total weight.
    pub share: f64,
}

/// Whether a condition that `tidegate split --wait` waits for is met in the whole cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SplitProgress {
    /// True if every node has confirmed the condition.
    pub complete: bool,
    /// Describes what is missing. Each entry starts with the name of a node.
    pub remaining: Vec<String>,
}

impl SplitProgress {
    /// The progress while these things are `remaining`.
    pub fn new(remaining: Vec<String>) -> Self {
        SplitProgress { complete: remaining.is_empty(), remaining }
    }
}

impl SplitRequest {
    /// Parses a request body, which must either list new weights or request a reset, but not both.
    pub(crate) fn from_body(body: &[u8]) -> Result<Self, CommandError> {
        let request: Self = parse_body(body)?;
        if request.reset != request.weights.is_empty() {
            return Err(CommandError::Invalid("set either `weights` or `reset`".to_owned()));
        }
        Ok(request)
    }
}
