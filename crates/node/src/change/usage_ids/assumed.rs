//! Finds the transfers of an edit whose previous routes are unknown, as they are in the state of
//! 0.8.0. That state shows only which lists are new, changed or removed.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::UsageIds;
use tidegate_limits::usage_layout::{RuleLayout, UsageTransfer};

use super::ListIds;
use super::comparison::find_moves;
use super::lists::List;
use super::transfers::follow_requests;

/// Returns the transfers from `old` to `new`, which has these `lists` under their final IDs.
pub(super) fn assumed_transfers(
    (old, new): (&UsageIds, &UsageIds),
    lists: &[List<'_>],
) -> BTreeSet<UsageTransfer> {
    let [before, after] = [old, new].map(|ids| -> HashMap<LimitId, u64> {
        ids.in_use().iter().map(|list| (list.id, list.traits.clients)).collect()
    });
    // A route with a new limit is assumed to be new, so the other routes have served its requests.
    let (mut earlier, ids) = (new.clone(), ListIds::of(&new.lists));
    for RuleLayout { routes, limits, .. } in &mut Arc::make_mut(&mut earlier.layout).rules {
        let has_existed = |index: &usize| before.contains_key(&ids.get(limits[*index].list));
        routes.retain(|route| route.limits.iter().all(has_existed));
    }
    let (mut transfers, _) = follow_requests((&earlier, new), &find_moves(&earlier, new), 0);

    // A removed or changed list may have counted any request on its port.
    let sources = old.in_use().iter().filter(|old| after.get(&old.id) != Some(&old.traits.clients));
    let sources = Vec::from_iter(sources);
    for (list, target) in lists.iter().zip(new.in_use()) {
        if list.plans.is_empty() || before.get(&target.id) == Some(&target.traits.clients) {
            continue;
        }
        for source in sources.iter().filter(|source| source.traits.port == target.traits.port) {
            // If both lists continue, each is assumed to keep its requests.
            if before.contains_key(&target.id) && after.contains_key(&source.id) {
                continue;
            }
            // A source without a similar limit has no usage under the ID that is derived here.
            let pairs = list.limit_ids(source.id).into_iter().zip(list.limit_ids(target.id));
            let long = pairs.zip(&list.limits).filter(|(_, limit)| limit.is_long());
            transfers.extend(long.map(|((from, to), _)| UsageTransfer { from, to, rule: 0 }));
        }
    }
    transfers
}
