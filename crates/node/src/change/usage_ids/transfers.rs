//! The rule by which usage follows requests: a limit continues from each previous limit with the same
//! key, unit and period whose requests it takes over, and which no longer counts them.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::UsageIds;
use tidegate_limits::usage_layout::{CountingLimit, FormerRule, UsageTransfer};

use super::ListIds;
use super::comparison::MovedRequests;
use super::former_rules::{self, LimitsByRoute};
use super::layout::rule_digest;

/// Applies the rule to the `moves` from `old` to `new`, whose lists have their final IDs. Returns the
/// transfers, and the former rules after the edit.
pub(super) fn follow_requests(
    (old, new): (&UsageIds, &UsageIds),
    moves: &[MovedRequests],
    unix_ms: u64,
) -> (BTreeSet<UsageTransfer>, Vec<Arc<FormerRule>>) {
    let (old_ids, new_ids) = (ListIds::of(&old.lists), ListIds::of(&new.lists));
    let is_same_list =
        |old: &CountingLimit, new: &CountingLimit| old_ids.get(old.list) == new_ids.get(new.list);
    let is_same = |old: &CountingLimit, new: &CountingLimit| {
        is_same_list(old, new) && old.counter() == new.counter()
    };
    let [mut dropped, mut unsourced] = [(); 2].map(|()| BTreeMap::<usize, LimitsByRoute>::new());
    // Each pair has a source, a target, and the index of the old rule in which the source counts.
    let mut pairs = displaced_namesakes(old, new);
    for moved in moves {
        let [before, after] = moved.limits(old, new);
        let lost = before.iter().filter(|old| !after.iter().any(|new| is_same(old, new)));
        let lost = lost.filter(|old| old.is_long());
        let gained = after.iter().filter(|new| !before.iter().any(|old| is_same(old, new)));
        for new in gained.filter(|new| new.is_long()) {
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
    for (rule, limits) in &unsourced {
        let sources = former_rules::sources(&former, &new.layout.rules[*rule], limits);
        pairs.extend(sources.into_iter().map(|(from, to)| (from, to, None)));
    }
    for (rule, limits) in &dropped {
        former_rules::remember(&mut former, &old.layout.rules[*rule], limits, unix_ms);
    }
    pairs.retain(|(from, to, _)| from != to);
    // Digests are expensive, and most edits have no transfer.
    let digests = if pairs.is_empty() { Vec::new() } else { replaced_digests(old, new) };
    let transfers = pairs.into_iter().map(|(from, to, rule)| UsageTransfer {
        from,
        to,
        rule: rule.map_or(0, |rule| digests[rule]),
    });
    (transfers.collect(), former)
}

/// Pairs the limits of a list with those of its namesake, if another list has taken the namesake's
/// ID along with its requests. For example, `api` moves to `/v2`, and the new `legacy` serves `/v1`.
fn displaced_namesakes(old: &UsageIds, new: &UsageIds) -> Vec<(LimitId, LimitId, Option<usize>)> {
    let places: HashSet<_> = old.lists.iter().map(|list| (list.id, list.traits.clients)).collect();
    let old_ids = ListIds::of(&old.lists);
    let displaced = new.in_use().iter().filter(|list| {
        list.id != old_ids.get(list.configured) && !places.contains(&(list.id, list.traits.clients))
    });
    let displaced: HashSet<LimitId> = displaced.map(|list| list.configured).collect();
    let [before, after] = [old, new].map(|ids| -> HashMap<_, _> {
        let limits = ids.layout.limits().filter(|limit| displaced.contains(&limit.list));
        limits.filter(|limit| limit.is_long()).map(|it| ((it.list, it.counter()), it.id)).collect()
    });
    after.iter().filter_map(|(name, to)| Some((*before.get(name)?, *to, None))).collect()
}

/// The digest of each `old` rule. A digest that the edit keeps would never show that all nodes have
/// the edit, so it becomes 0.
fn replaced_digests(old: &UsageIds, new: &UsageIds) -> Vec<u64> {
    let running: HashSet<u64> = new.layout.rules.iter().map(rule_digest).collect();
    let digests = old.layout.rules.iter().map(rule_digest);
    digests.map(|digest| if running.contains(&digest) { 0 } else { digest }).collect()
}
