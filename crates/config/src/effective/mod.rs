//! The effective configuration: explicit settings plus defaults, with secrets redacted. It is
//! rebuilt from the source text on each request and can be loaded as an equivalent configuration.

pub mod changes;
mod defaults;
pub mod diff;
mod expansion;
mod item_pairs;
mod mask;
mod overridden;
pub(crate) mod parsed_config;
mod render;
mod secrets;
mod udp_defaults;
mod variable_uses;
mod walk;
pub mod yaml_diff;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{HashMap, HashSet};

pub use mask::SecretMask;
pub use mask::secret_values;
pub use overridden::{BackendChange, OverriddenBackend};
pub use parsed_config::Item;
pub use render::{EffectiveConfig, Format};
use secrets::Secrets;
use walk::{Mode, Walker};

use crate::error::ConfigErrors;
use crate::file::{File, Yaml};
use crate::load::release_after_step;
use crate::plan::Plan;
use crate::schema_check;
use crate::syntax::positions::top_level_route;
use crate::written::PlanSource;

/// The memory that [`show_as`] needs for each colon, comma and line of the source text.
const BYTES_PER_SEPARATOR: usize = 400;
/// The additional memory for the defaults of one rule.
const BYTES_PER_RULE: usize = 4096;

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
    show_with(plan, options, overrides, false, None, |_| {})
}

/// Like [`show`], but needs a fraction of the memory. The result can be rendered only in `format`.
pub fn show_as(
    format: Format,
    plan: &Plan,
    options: &ShowOptions,
    overrides: &[OverriddenBackend],
) -> Result<EffectiveConfig, String> {
    show_with(plan, options, overrides, false, Some(format), |_| {})
}

/// Estimates the peak memory of [`show_as`] and its output, in bytes, without parsing the text.
pub fn memory_to_show(plan: &Plan) -> u64 {
    let source = &plan.written.source;
    let shared = source.shared_rules().into_iter().flat_map(|rules| &rules.texts);
    let mut separators = 0;
    for (_, text) in source.texts().iter().chain(shared) {
        for line in text.lines().map(str::trim) {
            if !line.is_empty() && !line.starts_with('#') {
                separators += line.split([':', ',']).count();
            }
        }
    }
    (separators * BYTES_PER_SEPARATOR + plan.rules.len() * BYTES_PER_RULE) as u64
}

/// The settings of `plan` that differ from their defaults, as JSON. An HTTP route is null unless it
/// contains or is part of one of `fields`, such as `rules[0].routes[7].retries`. Expanding thousands
/// of routes takes longer than loading them.
pub fn settings_at(plan: &Plan, fields: &[String]) -> Result<serde_json::Value, String> {
    let options = ShowOptions { changed: true, rule: None };
    let config =
        show_with(plan, &options, &[], false, None, |file| clear_other_routes(file, fields))?;
    Ok(config.to_json())
}

/// Replaces the routes that none of `fields` refers to with null, so that the remaining routes keep
/// their indexes. A field that names a whole rule or its `routes` keeps all routes of that rule.
fn clear_other_routes(file: &mut Yaml, fields: &[String]) {
    let fields: HashSet<&str> = fields.iter().map(|field| top_level_route(field)).collect();
    let is_needed = |field: String| fields.contains(field.as_str());
    for (i, rule) in list_mut(file, "rules").enumerate() {
        if is_needed(format!("rules[{i}]")) || is_needed(format!("rules[{i}].routes")) {
            continue;
        }
        for (j, route) in list_mut(rule, "routes").enumerate() {
            if !is_needed(format!("rules[{i}].routes[{j}]")) {
                *route = Yaml::Null;
            }
        }
    }
}

/// Iterates over the list under `key`. A missing list counts as empty.
fn list_mut<'a>(section: &'a mut Yaml, key: &str) -> std::slice::IterMut<'a, Yaml> {
    let list = section.get_mut(key).and_then(Yaml::as_sequence_mut);
    list.map(|items| items.iter_mut()).unwrap_or_default()
}

/// Builds the effective configuration: the file's settings with defaults filled in and backend
/// `overrides` applied. Tests can set `reveal_secrets` to disable redaction. `prune` removes the
/// settings that the caller does not need.
fn show_with(
    plan: &Plan,
    options: &ShowOptions,
    overrides: &[OverriddenBackend],
    reveal_secrets: bool,
    format: Option<Format>,
    prune: impl FnOnce(&mut Yaml),
) -> Result<EffectiveConfig, String> {
    let PlanSource { source, name, dir, .. } = &plan.written;
    let errors = |errors| ConfigErrors::new(name, errors).to_string();
    let mut unexpanded = HashMap::new();
    let expanded = source.expand(|tree, environment| {
        unexpanded.extend(secrets::collect_unexpanded(tree, environment));
    });
    let (tree, files) = expanded.map_err(errors)?;
    let (mut checked, positions, _) = schema_check::check(tree, File::KEYS, files);
    let field_count = positions.fields.len();
    release_after_step(field_count);
    let walk = Walker {
        plan,
        positions: &positions,
        dir,
        secrets: Secrets::new(unexpanded, reveal_secrets)
            .with_names(plan)
            .with_required_headers(&checked),
        overrides,
        format,
    };
    prune(&mut checked);
    let mode = if options.changed { Mode::Changed } else { Mode::Full };
    let mut root = walk.root_node(&checked, mode);
    drop(walk);
    drop((checked, positions));
    release_after_step(field_count);
    if let Some(name) = &options.rule {
        // Keep only the requested rule and the upstreams that it uses.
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
        let rule = &plan.rules[index];
        let mut used: HashSet<_> = rule.pools().flat_map(|pool| &pool.upstream).collect();
        used.extend(rule.upstream_groups().map(|(name, _)| name));
        let is_used: Vec<_> = plan.rules.upstreams.iter().map(|name| used.contains(name)).collect();
        root.keep_rule(index, &is_used);
    }
    Ok(EffectiveConfig::new(root))
}
