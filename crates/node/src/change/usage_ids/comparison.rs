//! Finds the requests that an edit gives to other limits.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use tidegate_base::common::{LimitId, ListenAddr};
use tidegate_http::route::shared_requests;
use tidegate_limits::usage_ids::UsageIds;
use tidegate_limits::usage_layout::{CountingLimit, RuleLayout};

use super::layout::router_entries;

/// The evidence that a rule at a new address gets the clients of an old rule, strongest first.
const MOVED_RULE: [fn(&RuleLayout, &RuleLayout) -> bool; 3] = [
    |old, new| old.name == new.name,
    // The node may have got another IP address.
    |old, new| old.port() == new.port(),
    // Another port also renames a rule without a `name`.
    |old, new| {
        (old.is_unnamed || new.is_unnamed)
            && old.backends == new.backends
            && old.routes == new.routes
    },
];

/// Some requests, with the route that has served them and the route that serves them now. A route
/// is given by the index of its rule and its index in that rule.
pub(super) struct MovedRequests {
    pub(super) from: Option<(usize, usize)>,
    pub(super) to: Option<(usize, usize)>,
}

impl MovedRequests {
    /// The limits that have counted the requests, and the limits that count them now.
    pub(super) fn limits<'a>(
        &self,
        old: &'a UsageIds,
        new: &'a UsageIds,
    ) -> [Vec<&'a CountingLimit>; 2] {
        [(&old.layout.rules, self.from), (&new.layout.rules, self.to)].map(|(rules, route)| {
            route.into_iter().flat_map(|(rule, route)| rules[rule].limits_of(route)).collect()
        })
    }
}

/// Finds the requests whose limits may differ between two versions of a node's rules.
pub(super) fn find_moves(old: &UsageIds, new: &UsageIds) -> Vec<MovedRequests> {
    let [before, after] = [old, new].map(|ids| -> HashSet<_> {
        ids.in_use().iter().map(|list| (list.configured, list.traits.clients)).collect()
    });
    let kept = before.intersection(&after).map(|(name, _)| *name).collect();
    let (old, new) = (&old.layout.rules, &new.layout.rules);
    let (pairs, mut moves) = (pair_rules(old, new), Vec::new());
    for &(before, after) in &pairs {
        for (from, to) in changed_routes(&old[before], &new[after], &kept) {
            moves.push(MovedRequests { from: Some((before, from)), to: Some((after, to)) });
        }
    }
    let (continued, continuing) = pairs.into_iter().unzip();
    moves.extend(routes_except(old, continued).map(|from| MovedRequests { from, to: None }));
    moves.extend(routes_except(new, continuing).map(|to| MovedRequests { from: None, to }));
    moves
}

/// The pairs of an `old` and a `new` route that pass `is_relevant`, and both serve some request.
pub(crate) fn shared_routes(
    old: &RuleLayout,
    new: &RuleLayout,
    is_relevant: impl Fn(usize, usize) -> bool,
) -> BTreeSet<(usize, usize)> {
    let [(old_plans, old_routes), (new_plans, new_routes)] = [old, new].map(router_entries);
    let is_relevant = |old: usize, new: usize| is_relevant(old_routes[old], new_routes[new]);
    let pairs = shared_requests(&old_plans, &new_plans, is_relevant).into_iter();
    pairs.map(|(old, new)| (old_routes[old], new_routes[new])).collect()
}

/// Whether a client can reach both rules at one address.
pub(crate) fn share_an_address(old: &RuleLayout, new: &RuleLayout) -> bool {
    let overlaps = |one: &(IpAddr, u16, u16), other: &(IpAddr, u16, u16)| {
        let port = one.1.max(other.1);
        let address = |ip| ListenAddr(SocketAddr::new(ip, port));
        port <= one.2.min(other.2) && address(one.0).overlaps(address(other.0))
    };
    old.is_udp == new.is_udp
        && old.listen.iter().any(|one| new.listen.iter().any(|other| overlaps(one, other)))
}

/// Like [`shared_routes`], but skips the routes that have the same limits, all from the `kept` lists.
fn changed_routes(
    old: &RuleLayout,
    new: &RuleLayout,
    kept: &HashSet<LimitId>,
) -> BTreeSet<(usize, usize)> {
    let name = |limit: &CountingLimit| (limit.list, limit.counter());
    let differs = |before: usize, after: usize| {
        old.limits_of(before).map(name).ne(new.limits_of(after).map(name))
            || old.limits_of(before).any(|limit| !kept.contains(&limit.list))
    };
    let is_unchanged = old.routes == new.routes
        && old.decodes_paths == new.decodes_paths
        && !(0..old.routes.len()).any(|route| differs(route, route));
    if is_unchanged { BTreeSet::new() } else { shared_routes(old, new, differs) }
}

/// Pairs the rules that share an address, and then the rules that [have moved](MOVED_RULE).
pub(crate) fn pair_rules(old: &[RuleLayout], new: &[RuleLayout]) -> BTreeSet<(usize, usize)> {
    let mut by_address: HashMap<_, _> =
        old.iter().map(|rule| (&rule.listen, rule.is_udp, &rule.name)).zip(0..).collect();
    let (mut pairs, mut added) = (BTreeSet::new(), Vec::new());
    for (after, rule) in new.iter().enumerate() {
        match by_address.remove(&(&rule.listen, rule.is_udp, &rule.name)) {
            Some(before) => _ = pairs.insert((before, after)),
            None => added.push(after),
        }
    }
    let removed: BTreeSet<usize> = by_address.into_values().collect();
    let mut unpaired = removed.clone();
    added.retain(|&after| {
        let count = pairs.len();
        for &before in removed.iter().filter(|at| share_an_address(&old[**at], &new[after])) {
            pairs.insert((before, after));
            unpaired.remove(&before);
        }
        pairs.len() == count
    });
    for has_moved in MOVED_RULE {
        added.retain(|&after| {
            // A rule keeps its usage by name even if another rule has taken its address.
            let namesakes = removed.iter().filter(|at| old[**at].name == new[after].name);
            let found = unpaired.iter().chain(namesakes).copied().find(|&before| {
                old[before].is_udp == new[after].is_udp && has_moved(&old[before], &new[after])
            });
            let Some(before) = found else { return true };
            pairs.insert((before, after));
            unpaired.remove(&before);
            false
        });
    }
    pairs
}

/// The routes of all `rules` but the `excluded` rules.
fn routes_except(
    rules: &[RuleLayout],
    excluded: HashSet<usize>,
) -> impl Iterator<Item = Option<(usize, usize)>> {
    let others = (0..rules.len()).filter(move |rule| !excluded.contains(rule));
    others.flat_map(|rule| (0..rules[rule].routes.len()).map(move |route| Some((rule, route))))
}
