//! Warns about edits that restart or may lose rate limit counts, or that make overrides stop
//! matching. `apply`, `reload` and `upgrade` all use [`limit_warnings`].

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use humantime::format_duration;
use tidegate_limits::limiter::calendar::{CALENDAR_MONTH, max_length};
use tidegate_limits::limiter::reload::transfers::max_keys_per_copy;
use tidegate_limits::request_limits::find_counterparts;

use super::limit_summary::{CountedLimit, LimitSummary, UserSource};

/// The start of each warning about a single limit.
pub(super) const WARNING_PREFIX: &str = "rate limit ";
/// The counts of a shorter window expire too soon to be worth a warning.
const MIN_WINDOW_MS: u64 = 10_000;
/// Maximum number of warnings that are listed individually.
const MAX_WARNINGS: usize = 20;

/// How the new configuration takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activation {
    /// A reload or an apply, which leaves `cluster` unchanged until the next process starts.
    Reload,
    Upgrade,
}

/// The relation of a limit in the new configuration to a limit in the old one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Succession {
    /// The new limit takes over the usage.
    Continued,
    /// The new limit is in the same list, but has another key or unit.
    Rekeyed,
    /// The new limit has the same key, but is in a list that does not continue the old list.
    Moved,
}

/// Describes the effects of replacing `old` with `new`. The text never contains an override's key.
pub(crate) fn limit_warnings(
    old: &LimitSummary,
    new: &LimitSummary,
    activation: Activation,
) -> Vec<String> {
    let pairs = pair_limits(old, new);
    let cluster_warning = cluster_warning(old, new, activation);
    let is_same_cluster = cluster_warning.is_none();
    let mut warnings = Vec::new();
    if pairs.iter().any(|(old, ..)| old.max_window_ms >= MIN_WINDOW_MS) {
        warnings.extend(cluster_warning);
    }
    let old_limits = old.lists.iter().flat_map(|(_, limits)| limits);
    warnings.extend(old_limits.filter_map(|limit| partial_copies(limit, new)));
    for (old, new, succession) in pairs {
        let mut effects = Vec::new();
        if old.max_window_ms >= MIN_WINDOW_MS {
            if let Some(cause) = restart_cause(old, new, succession) {
                effects.push(format!("usage counts restart from zero, because {cause}"));
            } else {
                effects.extend(renamed_users(old, new));
                let cause = loss_cause(old, new, activation, is_same_cluster);
                effects.extend(
                    cause.map(|cause| format!("usage counts may be lost, because {cause}")),
                );
            }
        }
        effects.extend(unmatched_overrides(old, new));
        warnings.extend(
            effects.iter().map(|effect| format!("{WARNING_PREFIX}`{}`: {effect}", new.name)),
        );
    }
    if warnings.len() > MAX_WARNINGS {
        let omitted = warnings.split_off(MAX_WARNINGS - 1).len();
        warnings.push(format!("{omitted} more warnings about rate limit usage are not shown"));
    }
    warnings
}

/// Pairs each new limit with the old limit that it continues, as a reload does, or else with a
/// removed limit that it appears to replace. Limits that are only added or removed are omitted.
fn pair_limits<'a>(
    old: &'a LimitSummary,
    new: &'a LimitSummary,
) -> Vec<(&'a CountedLimit, &'a CountedLimit, Succession)> {
    let mut unpaired: HashMap<_, _> =
        old.lists.iter().map(|(id, limits)| (*id, Vec::from_iter(limits))).collect();
    let (mut pairs, mut added) = (Vec::new(), Vec::new());
    let heirs: HashSet<_> = new.heirs.values().flatten().collect();
    for (id, limits) in &new.lists {
        let previous = unpaired.entry(*id).or_default();
        let identities: Vec<_> = limits.iter().map(|limit| limit.identity).collect();
        let candidates = previous.iter().map(|old| (old.identity, *old)).collect();
        let counterparts: Vec<Option<&CountedLimit>> = find_counterparts(&identities, candidates);
        previous
            .retain(|old| counterparts.iter().flatten().all(|kept| kept.identity != old.identity));
        for (limit, counterpart) in limits.iter().zip(counterparts) {
            match counterpart {
                Some(old) => pairs.push((old, limit, Succession::Continued)),
                None if heirs.contains(&limit.identity.id()) => {}
                None if previous.is_empty() => added.push(limit),
                None => pairs.push((previous.remove(0), limit, Succession::Rekeyed)),
            }
        }
    }
    // The lists are reversed, so that `pop` returns the limits in file order.
    let mut removed_by_key: HashMap<&str, Vec<&CountedLimit>> = HashMap::new();
    for (id, _) in old.lists.iter().rev() {
        for limit in unpaired.remove(id).into_iter().flatten().rev() {
            removed_by_key.entry(&limit.key).or_default().push(limit);
        }
    }
    for limit in added {
        if let Some(old) = removed_by_key.get_mut(limit.key.as_str()).and_then(Vec::pop) {
            pairs.push((old, limit, Succession::Moved));
        }
    }
    pairs
}

/// Warns if so many limits continue from `old` that they would not get all keys of a full table.
fn partial_copies(old: &CountedLimit, new: &LimitSummary) -> Option<String> {
    let (copies, keys) = (new.heirs.get(&old.identity.id())?.len(), old.max_keys as usize);
    let max = max_keys_per_copy(keys, copies);
    (max < keys).then(|| {
        format!(
            "{WARNING_PREFIX}`{}`: usage counts may be lost, because {copies} limits continue from \
             it, and each gets at most the {max} clients with the largest usage; split it in several edits",
            old.name
        )
    })
}

fn cluster_warning(
    old: &LimitSummary,
    new: &LimitSummary,
    activation: Activation,
) -> Option<String> {
    let effect = match (&old.label, &new.label) {
        _ if old.cluster.is_some() && new.cluster.is_none() => {
            "removing `cluster` loses the rate limit usage that only other nodes have counted"
        }
        (Some(old), Some(new)) if old != new => {
            "changing `cluster.label` restarts the usage counts of all rate limits from zero"
        }
        _ => return None,
    };
    let time = match activation {
        Activation::Reload => " at the next restart or upgrade",
        Activation::Upgrade => "",
    };
    Some(format!("{effect}{time}"))
}

/// The edit that discards the usage of all keys, if any.
fn restart_cause(old: &CountedLimit, new: &CountedLimit, succession: Succession) -> Option<String> {
    match succession {
        Succession::Moved => {
            Some(format!("it does not inherit the usage of the removed limit `{}`", old.name))
        }
        Succession::Rekeyed => {
            Some("its `ipv4_prefix` or `key` changes, or `charge` is added or removed".to_owned())
        }
        Succession::Continued if old.ipv6_prefix != new.ipv6_prefix => {
            Some("its `ipv6_prefix` changes".to_owned())
        }
        Succession::Continued => None,
    }
}

fn format_window(length_ms: u64) -> String {
    let length = Duration::from_millis(length_ms);
    if length == max_length(CALENDAR_MONTH) {
        return "calendar_month".to_owned();
    }
    format_duration(length).to_string()
}

/// The first edit across which usage is carried over only in part, if any.
fn loss_cause(
    old: &CountedLimit,
    new: &CountedLimit,
    activation: Activation,
    is_same_cluster: bool,
) -> Option<String> {
    if old.window.is_fixed != new.window.is_fixed {
        return Some("its `type` changes".to_owned());
    }
    if old.window != new.window {
        let [from, to] = [old, new].map(|limit| format_window(limit.window.length_ms));
        let name = if new.window.is_fixed { "window" } else { "refill window" };
        return Some(format!("its {name} changes from {from} to {to}"));
    }
    for name in old.plans.keys().chain(new.plans.keys()) {
        // The users of an unknown plan have the limit's own quota.
        let [from, to] = [old, new].map(|limit| *limit.plans.get(name).unwrap_or(&limit.window));
        if from != to {
            return Some(format!("the users of plan `{name}` get another window"));
        }
        if activation == Activation::Upgrade && !to.is_fixed && !old.plans.contains_key(name) {
            return Some(format!(
                "an upgrade instead of a reload adds the token bucket of plan `{name}`"
            ));
        }
    }
    if old.override_windows != new.override_windows {
        Some("changed overrides give some keys another window".to_owned())
    } else if is_same_cluster && old.is_cluster_wide && !new.is_cluster_wide {
        Some("its `scope` changes to `node`".to_owned())
    } else if new.max_keys < old.max_keys {
        Some("its `max_keys` is lower".to_owned())
    } else {
        None
    }
}

/// Warns if users may be counted under other names after the change, because a JWT issuer's prefix
/// changes or `auth` has an entirely different source of users.
fn renamed_users(old: &CountedLimit, new: &CountedLimit) -> Option<String> {
    // An accidental renaming is rejected before it takes effect, so this warning needs no hint.
    if renamed_sources(old, new).next().is_some() {
        return Some(
            "usage counts restart from zero for the users whose `user_prefix` changes".to_owned(),
        );
    }
    let has_other_users =
        !old.users.is_empty() && !new.users.is_empty() && old.users.is_disjoint(&new.users);
    has_other_users.then(|| {
        "`auth` has another source of users; usage counts restart and overrides stop matching for \
         each user whose name differs there"
            .to_owned()
    })
}

/// The old sources that now have another prefix, or that a source with another prefix replaces.
fn renamed_sources<'a>(
    old: &'a CountedLimit,
    new: &'a CountedLimit,
) -> impl Iterator<Item = &'a UserSource> {
    let added: Vec<_> = new.users.difference(&old.users).collect();
    let has_new_source =
        added.iter().any(|source| old.users.iter().all(|old| old.name != source.name));
    old.users.difference(&new.users).filter(move |source| {
        added.iter().any(|new| new.name == source.name)
            || has_new_source && new.users.iter().all(|new| new.prefix != source.prefix)
    })
}

/// Warns about the overrides of `new` that may stop matching, because the limit's `key` or the
/// prefix of its user names differs from `old`.
fn unmatched_overrides(old: &CountedLimit, new: &CountedLimit) -> Option<String> {
    // A limit without overrides needs no warning.
    new.override_keys().next()?;
    if old.key.trim_start_matches("metered ") != new.key.trim_start_matches("metered ") {
        return Some(
            "overrides that were written for the previous `key` may stop matching".to_owned(),
        );
    }
    let renamed: Vec<_> = renamed_sources(old, new).collect();
    let has_previous_name = |key: &&str| {
        let previous = longest_prefix(key, renamed.iter().copied());
        previous.is_some() && previous >= longest_prefix(key, new.users.iter())
    };
    let subject = match new.override_keys().filter(has_previous_name).count() {
        0 => return None,
        1 => "1 override stops".to_owned(),
        count => format!("{count} overrides stop"),
    };
    Some(format!(
        "{subject} matching, because user names get another prefix; rewrite the keys of the \
         overrides"
    ))
}

/// The length of the longest prefix of `sources` that `key` starts with.
fn longest_prefix<'a>(key: &str, sources: impl Iterator<Item = &'a UserSource>) -> Option<usize> {
    sources.filter(|source| key.starts_with(&source.prefix)).map(|source| source.prefix.len()).max()
}

#[cfg(test)]
mod tests;
