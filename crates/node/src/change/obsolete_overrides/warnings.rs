//! Lists the backend overrides that a configuration change ends, and those that mask the change.

use std::collections::HashSet;

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::OverrideValue;

use super::evaluation::{Effect, EvaluatedOverride, configured_fingerprint};
use crate::change::route_table::RouteTable;

/// Maximum number of overrides in each of the two lists.
const MAX_LISTED: usize = 20;

/// Compares the overrides `before` and `after` the change from the `old` to the `new` configuration.
pub(super) fn override_warnings(
    old: &RouteTable,
    before: &[EvaluatedOverride],
    new: &RouteTable,
    after: &[EvaluatedOverride],
) -> Vec<String> {
    let applied = before.iter().filter(|entry| entry.effect == Effect::Applies);
    let applied: HashSet<_> = applied.map(|entry| &entry.key).collect();
    let remaining = after.iter().filter(|entry| entry.effect == Effect::Applies);
    let remaining: HashSet<_> = remaining.map(EvaluatedOverride::command_id).collect();
    let reduced = pools_that_lose_backends(old, new);
    let (mut ended, mut masking) = (Vec::new(), Vec::new());
    for entry in after {
        let was_applied = applied.contains(&entry.key);
        match entry.effect {
            Effect::Obsolete if was_applied => {
                ended.push(format!("this change ends {entry}, once all nodes run it"));
            }
            Effect::Retained if was_applied && !remaining.contains(&entry.command_id()) => {
                ended.push(format!(
                    "{entry} no longer applies, because this change removes that pool"
                ));
            }
            // The drain of a deleted backend masks nothing.
            Effect::Applies if entry.is_drain() && entry.configured == 0 => {}
            Effect::Applies => {
                let is_edited = configured_fingerprint(old, &entry.target) != entry.configured;
                if is_edited || !was_applied || reduced.contains(&entry.target.rule) {
                    masking.push(masking_warning(entry));
                }
            }
            Effect::Obsolete | Effect::Retained => {}
        }
    }
    [shorten(ended, "end"), shorten(masking, "still apply")].concat()
}

/// The operator expects the traffic of these pools to go to the remaining configured backends, so
/// all of their overrides matter.
fn pools_that_lose_backends<'a>(old: &'a RouteTable, new: &RouteTable) -> HashSet<&'a RuleName> {
    let mut pools = HashSet::new();
    for (pool, backends) in &old.pools {
        let remaining = new.backends(pool);
        if backends.keys().any(|address| !remaining.contains_key(address)) {
            pools.insert(pool);
        }
    }
    pools
}

fn masking_warning(entry: &EvaluatedOverride) -> String {
    let command = match entry.value {
        OverrideValue::Add { .. } => "backend remove",
        OverrideValue::Remove { .. } => "backend add",
        OverrideValue::Weight { .. } => "backend weight",
        _ => "undrain",
    };
    format!("{entry} still applies after this change; to undo it, use `tidegate {command}`")
}

fn shorten(mut lines: Vec<String>, verb: &str) -> Vec<String> {
    lines.sort();
    if lines.len() > MAX_LISTED {
        let summary = format!("{} overrides {verb}, of which {MAX_LISTED} are listed", lines.len());
        lines.truncate(MAX_LISTED);
        lines.push(summary);
    }
    lines
}
