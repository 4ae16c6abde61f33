//! Lists the backend overrides that a configuration change ends, and those that mask the change.

use std::collections::HashSet;
use std::net::SocketAddr;

use tidegate_base::common::RuleName;
use tidegate_cluster::overrides::OverrideValue;

use super::evaluation::{Effect, EvaluatedOverride, configured_fingerprint};
use crate::change::route_table::RouteTable;

/// Which of the overrides that still apply after a change are listed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    /// Only the overrides that mask the change. A reload can be automatic, and frequent.
    Masking,
    /// Every override, because the operator expects the applied rules to be what runs.
    All,
}

impl Listing {
    /// Maximum number of overrides in each of the two lists.
    fn max_len(self) -> usize {
        match self {
            Listing::Masking => 20,
            Listing::All => 1000,
        }
    }
}

/// Compares the overrides `before` and `after` the change from the `old` to the `new` configuration.
pub(super) fn override_warnings(
    old: &RouteTable,
    before: &[EvaluatedOverride],
    new: &RouteTable,
    after: &[EvaluatedOverride],
    listing: Listing,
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
            // The drain of a deleted backend masks nothing. That of a resolved address does.
            Effect::Applies if entry.is_drain() && entry.configured == 0 => {
                let mut backends = new.backends(&entry.target.rule).keys();
                let has_names = backends.any(|backend| backend.parse::<SocketAddr>().is_err());
                if has_names && listing == Listing::All {
                    masking.push(masking_warning(entry));
                }
            }
            Effect::Applies => {
                let is_edited = configured_fingerprint(old, &entry.target) != entry.configured;
                let masks = is_edited || !was_applied || reduced.contains(&entry.target.rule);
                if masks || listing == Listing::All {
                    masking.push(masking_warning(entry));
                }
            }
            Effect::Obsolete | Effect::Retained => {}
        }
    }
    let max_len = listing.max_len();
    [shorten(ended, "end", max_len), shorten(masking, "still apply", max_len)].concat()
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

fn shorten(mut lines: Vec<String>, verb: &str, max_len: usize) -> Vec<String> {
    lines.sort();
    if lines.len() > max_len {
        let summary = format!("{} overrides {verb}, of which {max_len} are listed", lines.len());
        lines.truncate(max_len);
        lines.push(summary);
    }
    lines
}
