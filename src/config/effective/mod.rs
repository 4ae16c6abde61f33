//! The effective configuration: explicit settings plus defaults, with secrets redacted. It is
//! rebuilt from the source text on each request and can be loaded as an equivalent configuration.

mod defaults;
pub mod diff;
mod overridden;
mod render;
mod secrets;
mod walk;

#[cfg(test)]
pub(super) mod tests;

use std::collections::HashMap;

use super::error::ConfigErrors;
use super::file::File;
use super::plan::Plan;
use super::schema_check;
use super::written::PlanSource;

pub use overridden::{BackendChange, OverriddenBackend};
pub use render::EffectiveConfig;
use secrets::Secrets;
use walk::{Mode, Walker};

/// Selects the parts of a configuration to show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShowOptions {
    /// Show only settings that differ from their default.
    pub changed: bool,
    /// Show only this rule.
    pub rule: Option<String>,
}

/// Builds the effective configuration of `plan`, which must have been loaded from a file, with the
/// backend `overrides` applied.
///
/// # Errors
///
/// Returns a message that explains why the configuration cannot be shown.
pub fn show(
    plan: &Plan,
    options: &ShowOptions,
    overrides: &[OverriddenBackend],
) -> Result<EffectiveConfig, String> {
    show_with(plan, options, overrides, false)
}

/// Builds the effective configuration: the file's settings with defaults filled in and backend
/// `overrides` applied. Tests can set `reveal_secrets` to disable redaction.
fn show_with(
    plan: &Plan,
    options: &ShowOptions,
    overrides: &[OverriddenBackend],
    reveal_secrets: bool,
) -> Result<EffectiveConfig, String> {
    let PlanSource { source, name, dir, .. } = &plan.written;
    let errors = |errors| ConfigErrors::new(name, errors).to_string();
    let mut unexpanded = HashMap::new();
    let expanded = source.expand(|tree, environment| {
        unexpanded.extend(secrets::collect_unexpanded(tree, environment));
    });
    let (tree, files) = expanded.map_err(errors)?;
    let (checked, positions, _) = schema_check::check(&tree, File::KEYS, files);
    let walk = Walker {
        plan,
        positions: &positions,
        dir,
        secrets: Secrets::new(unexpanded, reveal_secrets),
        overrides,
    };
    let canonical = File::fill_defaults(&checked)?;
    let defaults = File::fill_defaults(&walk::without_values(&checked))?;
    let mode = if options.changed { Mode::Changed } else { Mode::Full };
    let mut root = walk.root_node(&checked, (&canonical, &defaults), mode);
    if let Some(name) = &options.rule {
        let index = plan.rules.iter().position(|rule| *rule.name.0 == **name);
        let index = index.ok_or_else(|| {
            let rule_names: Vec<&str> = plan.rules.iter().map(|rule| &*rule.name.0).collect();
            match schema_check::nearest(name, rule_names.iter().copied()) {
                Some(suggestion) => {
                    format!("there is no rule `{name}`; did you mean `{suggestion}`?")
                }
                None => {
                    format!("there is no rule `{name}`; the rules are: {}", rule_names.join(", "))
                }
            }
        })?;
        root.keep_rule(index);
    }
    Ok(EffectiveConfig::new(root))
}
