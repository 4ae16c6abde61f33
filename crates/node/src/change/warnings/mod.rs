//! Warnings about a configuration that a reload or an apply is about to activate.

mod limit_edits;
mod limit_summary;
pub(crate) mod unsafe_settings;

use tidegate_config::ConfigError;
use tidegate_limits::LimiterRegistry;

pub(crate) use self::limit_edits::{Activation, limit_warnings};
pub(crate) use self::limit_summary::LimitSummary;
use super::reload_status::ReloadStatus;
use crate::state::ActiveConfig;

/// Maximum number of validation warnings that a node reports about one change.
const MAX_WARNINGS: usize = 20;

#[derive(Default)]
pub(crate) struct ChangeWarnings {
    /// Affected overrides, services without instances, unusable certificates, and lost rate limit usage.
    pub(crate) routing: Vec<String>,
    /// A summary of the new backend names that do not resolve.
    pub(crate) unresolved_names: Option<String>,
}

/// Formats the warnings that `tidegate check` would print for `file`.
pub(crate) fn validation_warnings(warnings: &[ConfigError], file: &str) -> Vec<String> {
    let listed = warnings.iter().take(MAX_WARNINGS);
    let mut lines: Vec<_> = listed.map(|warning| warning.format_with_file(file)).collect();
    if warnings.len() > MAX_WARNINGS {
        lines.push(format!("run `tidegate check` to see all {} warnings", warnings.len()));
    }
    lines
}

/// The running rate limits. The `cluster` section in effect is the one from startup.
pub(crate) fn running_limits(config: &ActiveConfig, limiters: &LimiterRegistry) -> LimitSummary {
    let ids = limiters.usage_ids().unwrap_or_default();
    LimitSummary::new(&config.plan().rules, config.boot_plan.cluster.as_ref(), &ids)
}

/// The warnings about single limits from an automatic reload that no command has reported. The
/// file watcher usually applies an edit before the operator starts the upgrade.
pub(crate) fn unreported_limit_warnings(reload_status: &ReloadStatus) -> Vec<String> {
    let warnings = reload_status.unreported_warnings().into_iter();
    warnings
        .filter(|warning| warning.starts_with(limit_edits::WARNING_PREFIX))
        .map(|warning| format!("{warning} (already applied by the last reload)"))
        .collect()
}
