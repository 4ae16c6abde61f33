//! Validation of a rate limit's `charge` section.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_limits::Algorithm;
use tidegate_limits::request_limits::charge::{ChargePlan, CostSource};

use crate::file::{self, Protocol};
use crate::validate::Diagnostics;

const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Each path takes one pass over the response body.
const MAX_JSON_PATHS: usize = 8;

/// Builds the plan of the section at `field`, for a limit with this `algorithm`.
pub(in crate::validate) fn plan(
    charge: &file::Charge,
    (protocol, algorithm): (Protocol, Algorithm),
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<ChargePlan>> {
    if protocol != Protocol::Http {
        let hint = "write `protocol: http` in the rule, or remove it";
        diagnostics.error(field, "only HTTP responses can report a cost", hint);
        return None;
    }
    let source = source(charge, field, diagnostics);
    let (reserve, drain_timeout) = (charge.reserve?, charge.drain_timeout.0);
    let size = match algorithm {
        Algorithm::TokenBucket(quota) => quota.burst,
        Algorithm::FixedWindow { limit, .. } => limit.get().into(),
    };
    if f64::from(reserve) > size {
        let message = format!("exceeds the limit's quota of {size} tokens");
        let hint = "lower `reserve`, or raise `burst` or `limit`";
        diagnostics.error(&format!("{field}.reserve"), message, hint);
    }
    if drain_timeout > MAX_DRAIN_TIMEOUT {
        diagnostics.error(&format!("{field}.drain_timeout"), "is too long", "write at most `1h`");
    }
    Some(Arc::new(ChargePlan { source: source?, reserve, drain_timeout }))
}

/// Returns where a response reports its cost: in JSON fields or in a header. Reports an error
/// unless exactly one of them is set.
fn source(
    charge: &file::Charge,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<CostSource> {
    match (&charge.json, &charge.header) {
        (Some(paths), None) if !(1..=MAX_JSON_PATHS).contains(&paths.len()) => {
            let message = format!("has {} paths", paths.len());
            let hint = format!("list 1 to {MAX_JSON_PATHS} paths");
            diagnostics.error(&format!("{field}.json"), message, hint);
            None
        }
        (Some(paths), None) => {
            let mut seen = HashSet::new();
            if !paths.iter().flatten().all(|path| seen.insert(path)) {
                let message = "repeats a path, whose value would be charged twice";
                diagnostics.error(&format!("{field}.json"), message, "list each path once");
            }
            let paths =
                paths.iter().flatten().map(|path| path.split('.').map(str::to_owned).collect());
            Some(CostSource::Json(paths.collect()))
        }
        (None, Some(name)) => Some(CostSource::Header(name.as_str().into())),
        (Some(_), Some(_)) => {
            let message = "cannot be combined with `json`";
            diagnostics.error(&format!("{field}.header"), message, "keep one of them");
            None
        }
        (None, None) => {
            // A rejected value already has its own error.
            let is_rejected = |key| diagnostics.positions.is_rejected(&format!("{field}.{key}"));
            if !is_rejected("json") && !is_rejected("header") {
                let hint = "add `json: usage.total_tokens` or `header: X-Cost`";
                diagnostics.error(field, "has no source for the cost", hint);
            }
            None
        }
    }
}
