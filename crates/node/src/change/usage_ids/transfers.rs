//! The rule by which usage follows requests: a limit continues from each previous limit with the same
//! key, unit and period whose requests it takes over, and which no longer counts them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::{ListId, UsageIds};
use tidegate_limits::usage_layout::{CountingLimit, FormerRule, RuleLayout, UsageTransfer};

use super::ListIds;
use super::comparison::Comparison;
use super::former_rules::{self, LimitsByRoute};
use super::layout::rule_digest;

/// The usage of a limit that refills within this time is not worth a copy.
const MAX_SHORT_PERIOD_SECS: u64 = 60;

/// The effect of an edit on usage, beyond the IDs that lists keep.
pub(super) struct UsageChange {
    pub(super) transfers: BTreeSet<UsageTransfer>,
    /// The former rules after the edit.
    pub(super) former: Vec<Arc<FormerRule>>,
}

/// Applies the rule to the `comparison` of the rules of `old` with the rules that have `new_lists`.
pub(super) fn follow_requests(
    comparison: &Comparison<'_>,
    old: &UsageIds,
    new_lists: &[ListId],
    unix_ms: u64,
) -> UsageChange {
    let (old_ids, new_ids) = (ListIds::of(&old.lists), ListIds::of(new_lists));
    let is_same_list = |before: &CountingLimit, after: &CountingLimit| {
        old_ids.get(before.list) == new_ids.get(after.list)
    };
    let is_same = |before: &CountingLimit, after: &CountingLimit| {
        is_same_list(before, after) && before.counter() == after.counter()
    };
    let (mut pairs, mut dropped, mut unsourced) = (
        BTreeSet::new(),
        BTreeMap::<usize, LimitsByRoute>::new(),
        BTreeMap::<usize, LimitsByRoute>::new(),
    );
    for moved in &comparison.moves {
        let [before, after] = comparison.limits(moved);
        let lost =
            before.iter().filter(|old| is_long(old) && !after.iter().any(|new| is_same(old, new)));
        let gained =
            after.iter().filter(|new| is_long(new) && !before.iter().any(|old| is_same(old, new)));
        for new in gained {
            let mut sources = lost.clone().filter(|old| old.counter() == new.counter()).peekable();
            if let (None, Some((rule, route))) = (sources.peek(), moved.to) {
                unsourced.entry(rule).or_default().entry(route).or_default().insert(new.id);
            }
            pairs.extend(sources.map(|old| (old.id, new.id, moved.from.map(|(rule, _)| rule))));
        }
        for old in lost {
            // A limit also keeps its usage if an edit changes its period.
            let is_continued = after.iter().any(|new| {
                new.key == old.key && (new.period_secs == old.period_secs || is_same_list(old, new))
            });
            if !is_continued && let Some((rule, route)) = moved.from {
                dropped.entry(rule).or_default().entry(route).or_default().insert(old.id);
            }
        }
    }
    let mut former = old.layout.former.clone();
    former.retain(|former| unix_ms < former.expires_ms);
    let mut without_rule = displaced_namesakes(comparison, &old.lists, new_lists);
    for (rule, limits) in &unsourced {
        without_rule.extend(former_rules::sources(&former, &comparison.new[*rule], limits));
    }
    pairs.extend(without_rule.into_iter().map(|(from, to)| (from, to, None)));
    for (rule, limits) in &dropped {
        former_rules::remember(&mut former, &comparison.old[*rule], limits, unix_ms);
    }
    UsageChange { transfers: with_digests(comparison, pairs), former }
}

fn is_long(limit: &CountingLimit) -> bool {
    limit.max_period_secs > MAX_SHORT_PERIOD_SECS
}

/// Pairs the limits of a list with those of its namesake, if another list has taken the namesake's
/// ID along with its requests. For example, `api` moves to `/v2`, and the new `legacy` serves `/v1`.
fn displaced_namesakes(
    comparison: &Comparison<'_>,
    old_lists: &[ListId],
    new_lists: &[ListId],
) -> Vec<(LimitId, LimitId)> {
    let places: HashSet<_> = old_lists.iter().map(|list| (list.id, list.traits.clients)).collect();
    let old_ids = ListIds::of(old_lists);
    let displaced = new_lists.iter().filter(|list| {
        list.id != old_ids.get(list.configured) && !places.contains(&(list.id, list.traits.clients))
    });
    let displaced: HashSet<LimitId> = displaced.map(|list| list.configured).collect();
    let limits = |rules: &[RuleLayout]| -> HashMap<_, _> {
        let limits = rules.iter().flat_map(|rule| &rule.limits);
        let limits = limits.filter(|limit| is_long(limit) && displaced.contains(&limit.list));
        limits.map(|limit| ((limit.list, limit.counter()), limit.id)).collect()
    };
    let (before, after) = (limits(comparison.old), limits(comparison.new));
    after.iter().filter_map(|(name, to)| Some((*before.get(name)?, *to))).collect()
}

/// Each of the `pairs` has a source, a target, and the index of the source's rule if that still runs
/// on the nodes without the edit.
fn with_digests(
    comparison: &Comparison<'_>,
    mut pairs: BTreeSet<(LimitId, LimitId, Option<usize>)>,
) -> BTreeSet<UsageTransfer> {
    pairs.retain(|(from, to, _)| from != to);
    if pairs.is_empty() {
        return BTreeSet::new();
    }
    let running: HashSet<u64> = comparison.new.iter().map(rule_digest).collect();
    // A digest that the edit keeps would never show that all nodes have the edit.
    let digests = comparison.old.iter().map(rule_digest);
    let digests =
        Vec::from_iter(digests.map(|digest| if running.contains(&digest) { 0 } else { digest }));
    let transfer = |(from, to, rule): (LimitId, LimitId, Option<usize>)| UsageTransfer {
        from,
        to,
        rule: rule.map_or(0, |rule| digests[rule]),
    };
    pairs.into_iter().map(transfer).collect()
}
