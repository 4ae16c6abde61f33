//! Detects a rollback that would admit clients whom the current rules reject.
//!
//! A rollback keeps the current lists and secret variables, so this concerns the values that are
//! written in the rules themselves.

mod blocks;
mod clients;
mod comparison;
mod credentials;
mod pairs;
#[cfg(test)]
mod tests;

use tidegate_admin::api::shared_config::ChangeOptions;
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_config::Plan;
use tidegate_config::bundle::WrittenRules;

use self::comparison::{Opening, find_openings};
use self::pairs::{Pair, Target};
use crate::change::edit_checks::renaming_in_rollback;

/// Maximum number of openings that the error describes.
const MAX_OPENINGS: usize = 5;
/// Maximum number of lines that the error names for one opening and revision.
const MAX_LINES: usize = 5;

/// Checks that the rules of the `restored` plan, which come from `revision`, admit no client that the
/// `current` rules reject. `options` are those of a command that would otherwise succeed.
///
/// # Errors
/// The message names the lines, and the command that proceeds.
pub(super) fn check_access(
    current: &Plan,
    restored: &Plan,
    revision: u64,
    options: ChangeOptions,
) -> Result<(), String> {
    let rules = pairs::by_rule(current, restored);
    let openings = Vec::from_iter(rules.iter().flat_map(|pairs| find_openings(pairs)));
    let renaming = renaming_in_rollback(current, restored);
    if openings.is_empty() && renaming.is_none() {
        return Ok(());
    }
    let written = WrittenRules::of(current).zip(WrittenRules::of(restored));
    let mut descriptions = Vec::from_iter(renaming);
    for opening in openings.iter().take(MAX_OPENINGS) {
        let lines = written.as_ref().map(|written| locate(opening, written, revision));
        let rule = &opening.pair.restored.rule.name;
        descriptions.push(format!("rule {rule} {}{}", opening.effect, lines.unwrap_or_default()));
    }
    if openings.len() > MAX_OPENINGS {
        descriptions.push(format!("and {} more", openings.len() - MAX_OPENINGS));
    }
    Err(format!(
        "this rollback would admit clients that are rejected now: {}; apply the earlier rules with \
         the current values, or run `{}`, which also restores the earlier credentials, lists and \
         secret variables",
        descriptions.join("; "),
        command_to_proceed(revision, options)
    ))
}

/// Names the lines of both revisions that cause `opening`, in parentheses.
fn locate(
    opening: &Opening<'_>,
    (current, restored): &(WrittenRules<'_>, WrittenRules<'_>),
    revision: u64,
) -> String {
    let read = |rules: &WrittenRules<'_>, target: Target<'_>| {
        rules.setting(target.rule_index, target.route_index, opening.keys)
    };
    let Pair { current: current_target, restored: restored_target } = opening.pair;
    let (current, restored) = (read(current, current_target), read(restored, restored_target));
    let (mut lost, regained) = (current.missing_from(&restored), restored.missing_from(&current));
    // Equal values can have another effect, for example at another level.
    if lost.is_empty() && regained.is_empty() {
        lost.extend(current.first());
    }
    let mut parts = Vec::new();
    if !regained.is_empty() {
        parts.push(format!("{} in revision {revision}", list_up_to(MAX_LINES, regained)));
    }
    if !lost.is_empty() {
        parts.push(format!("{} in the current revision", list_up_to(MAX_LINES, lost)));
    }
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

fn command_to_proceed(revision: u64, options: ChangeOptions) -> String {
    let mut command = format!("tidegate config rollback {revision} --restore-files");
    for (is_set, flag) in [
        (options.allow_removal, " --allow-removal"),
        (options.allow_missing, " --allow-missing"),
        (options.force, " --force"),
    ] {
        if is_set {
            command += flag;
        }
    }
    command
}
