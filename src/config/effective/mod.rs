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

use super::error::Faults;
use super::file::File;
use super::plan::Plan;
use super::written::Written;
use super::{documents, schema_check, variables};

pub use overridden::{BackendChange, OverriddenBackend};
pub use render::Shown;
use secrets::Secrets;
use walk::{Mode, Walk};

/// Selects the parts of a configuration to show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShowOptions {
    /// Show only settings that differ from their default.
    pub changed: bool,
    /// Show only this rule.
    pub rule: Option<String>,
}

/// Builds the effective configuration of `plan`, which must have been loaded from a file, with the
/// backend overrides in `overridden` applied.
///
/// # Errors
///
/// Returns a message that explains why the configuration cannot be shown.
pub fn show(
    plan: &Plan,
    options: &ShowOptions,
    overridden: &[OverriddenBackend],
) -> Result<Shown, String> {
    show_with(plan, options, overridden, false)
}

/// Like [`show`], but tests can set `revealed` to include secrets.
fn show_with(
    plan: &Plan,
    options: &ShowOptions,
    overridden: &[OverriddenBackend],
    revealed: bool,
) -> Result<Shown, String> {
    let Written { source, name, dir, .. } = &plan.written;
    let errors = |errors| Faults::new(name, errors).to_string();
    let (mut tree, files) = documents::parse(source.texts()).map_err(errors)?;
    let environment = |variable: &str| source.variable(variable);
    let named = secrets::with_variables(&tree, &environment);
    variables::fill(&mut tree, &environment);
    let (checked, positions, _) = schema_check::check(&tree, File::KEYS, files);
    let walk = Walk {
        plan,
        positions: &positions,
        dir,
        hidden: Secrets::new(named, revealed),
        overridden,
    };
    let canonical = File::fill(checked.clone())?;
    let defaults = File::fill(walk::without_values(&checked))?;
    let mode = if options.changed { Mode::Changed } else { Mode::Full };
    let mut root = walk.file(&checked, (&canonical, &defaults), mode);
    if let Some(name) = &options.rule {
        let at = plan.rules.iter().position(|rule| *rule.name.0 == **name);
        let at = at.ok_or_else(|| {
            let known: Vec<&str> = plan.rules.iter().map(|rule| &*rule.name.0).collect();
            match schema_check::nearest(name, known.iter().copied()) {
                Some(near) => format!("there is no rule `{name}`; did you mean `{near}`?"),
                None => format!("there is no rule `{name}`; the rules are: {}", known.join(", ")),
            }
        })?;
        root.keep_rule(at);
    }
    Ok(Shown::new(root))
}
