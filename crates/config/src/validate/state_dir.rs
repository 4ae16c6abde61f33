//! The state directory, which either `state_dir` or `cluster.state_dir` sets.

use std::path::PathBuf;

use tidegate_limits::Algorithm;
use tidegate_limits::limiter::calendar::max_length;
use tidegate_limits::request_limits::RequestLimitPlan;

use super::{Diagnostics, resolve};
use crate::file::File;

/// The longest period of a quota whose usage a restart may clear without a warning.
const MAX_UNSAVED_SECONDS: f64 = 3600.0;

/// Resolves the state directory from `state_dir` or `cluster.state_dir`. Reports an error if both
/// are set and differ.
pub(super) fn plan(file: &File, diagnostics: &mut Diagnostics<'_>) -> Option<PathBuf> {
    let in_cluster = file.cluster.as_ref().and_then(|cluster| cluster.state_dir.as_ref());
    let [top_level, in_cluster] = [file.state_dir.as_ref(), in_cluster]
        .map(|path| path.map(|path| resolve(diagnostics.dir, path)));
    if let (Some(top_level), Some(in_cluster)) = (&top_level, &in_cluster)
        && std::path::absolute(top_level).ok() != std::path::absolute(in_cluster).ok()
    {
        let message = "differs from the top-level `state_dir`, but a node has only one";
        diagnostics.error("cluster.state_dir", message, "remove one of the two keys");
    }
    top_level.or(in_cluster)
}

/// Whether either key is set. A rejected value counts, because it already has its own error.
pub(super) fn is_set(file: &File, diagnostics: &Diagnostics<'_>) -> bool {
    let has = |field| diagnostics.positions.has(field);
    file.state_dir.is_some()
        || has("state_dir")
        || file.cluster.is_some() && has("cluster.state_dir")
}

/// Warns if a restart would clear a long-term quota of a limit with `charge` or `plans`.
pub(super) fn check_usage_is_saved(
    limit: &RequestLimitPlan,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    if diagnostics.saves_usage || limit.charge.is_none() && limit.plans.is_none() {
        return;
    }
    let plans = limit.plans.iter().flat_map(|plans| &plans.quotas);
    let algorithms = plans.filter_map(|(_, quota)| Some(quota.as_ref()?.algorithm));
    let mut periods = algorithms.chain([limit.limit.algorithm]).map(|algorithm| match algorithm {
        Algorithm::TokenBucket(quota) => (quota.burst / quota.rate).round(),
        Algorithm::FixedWindow { window, .. } => max_length(window).as_secs_f64(),
    });
    if periods.any(|seconds| seconds > MAX_UNSAVED_SECONDS) {
        let message = "usage is not saved, so restarting all nodes restores every key's full quota";
        let hint = "add `state_dir: /var/lib/tidegate` at the top level";
        diagnostics.warn(field, message, hint);
    }
}
