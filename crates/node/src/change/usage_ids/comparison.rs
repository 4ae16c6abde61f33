//! Finds the requests that an edit gives to other limits.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use tidegate_base::common::{LimitId, ListenAddr};
use tidegate_http::route::shared_requests;
use tidegate_limits::usage_ids::ListId;
use tidegate_limits::usage_layout::{CountingLimit, RuleLayout};

use super::layout::router_entries;
use super::lists::NamedList;

/// Two versions of a node's rules.
pub(super) struct Comparison<'a> {
    pub(super) old: &'a [RuleLayout],
    pub(super) new: &'a [RuleLayout],
    /// The requests whose limits may differ, in file order.
    pub(super) moves: Vec<MovedRequests>,
}

/// The index of a rule, and of one of its routes.
pub(super) type RouteIndex = (usize, usize);

/// Some requests, with the route that has served them and the route that serves them now.
pub(super) struct MovedRequests {
    pub(super) from: Option<RouteIndex>,
    pub(super) to: Option<RouteIndex>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        (old, old_lists): (&'a [RuleLayout], &[ListId]),
        (new, new_lists): (&'a [RuleLayout], &[NamedList]),
    ) -> Self {
        let running = old_lists.iter().filter(|list| !list.is_removed);
        let running: HashSet<_> =
            running.map(|list| (list.configured, list.traits.clients)).collect();
        let kept =
            new_lists.iter().filter(|(name, traits)| running.contains(&(*name, traits.clients)));
        let kept: HashSet<LimitId> = kept.map(|(name, _)| *name).collect();
        let mut moves = Vec::new();
        for pair in pair_rules(old, new) {
            let all_routes = |rules: &[RuleLayout], rule: usize| {
                (0..rules[rule].routes.len()).map(move |route| Some((rule, route)))
            };
            match pair {
                (Some(before), Some(after)) => {
                    let routes = changed_routes(&old[before], &new[after], &kept).into_iter();
                    moves.extend(routes.map(|(from, to)| MovedRequests {
                        from: Some((before, from)),
                        to: Some((after, to)),
                    }));
                }
                (Some(rule), None) => {
                    moves
                        .extend(all_routes(old, rule).map(|from| MovedRequests { from, to: None }));
                }
                (None, Some(rule)) => {
                    moves.extend(all_routes(new, rule).map(|to| MovedRequests { from: None, to }));
                }
                (None, None) => {}
            }
        }
        Comparison { old, new, moves }
    }

    /// The limits that have counted the `moved` requests, and those that count them now.
    pub(super) fn limits(&self, moved: &MovedRequests) -> [Vec<&'a CountingLimit>; 2] {
        [(self.old, moved.from), (self.new, moved.to)].map(|(rules, route)| {
            route.into_iter().flat_map(|(rule, route)| rules[rule].limits_of(route)).collect()
        })
    }
}

/// The pairs of an `old` and a `new` route that pass `is_relevant`, and both serve some request.
pub(super) fn shared_routes(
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
pub(super) fn share_an_address(old: &RuleLayout, new: &RuleLayout) -> bool {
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
    let [before, after] = [old, new].map(|rule| {
        Vec::from_iter((0..rule.routes.len()).map(|route| {
            let limits = rule.limits_of(route);
            let names = limits
                .map(|limit| kept.contains(&limit.list).then_some((limit.list, limit.counter())));
            names.collect::<Option<Vec<_>>>()
        }))
    });
    let differs = |old: usize, new: usize| before[old].is_none() || before[old] != after[new];
    let is_unchanged = old.routes == new.routes
        && old.decodes_paths == new.decodes_paths
        && !(0..old.routes.len()).any(|route| differs(route, route));
    if is_unchanged { BTreeSet::new() } else { shared_routes(old, new, differs) }
}

/// Pairs the rules that share an address. A new rule at another address gets the clients of its
/// namesake, or else of a rule that has left its port, as when a node gets another IP address.
/// For an unnamed rule, the last resort is the only remaining rule with the same backends and routes.
fn pair_rules(old: &[RuleLayout], new: &[RuleLayout]) -> BTreeSet<(Option<usize>, Option<usize>)> {
    let mut by_address: HashMap<_, _> =
        old.iter().map(|rule| (&rule.listen, rule.is_udp, &rule.name)).zip(0..).collect();
    let (mut pairs, mut changed) = (BTreeSet::new(), Vec::new());
    for (index, rule) in new.iter().enumerate() {
        match by_address.remove(&(&rule.listen, rule.is_udp, &rule.name)) {
            Some(before) => _ = pairs.insert((Some(before), Some(index))),
            None => changed.push(index),
        }
    }
    let candidates: BTreeSet<usize> = by_address.into_values().collect();
    let (mut unpaired, mut moved) = (candidates.clone(), Vec::new());
    for after in changed {
        let count = pairs.len();
        for &before in
            candidates.iter().filter(|before| share_an_address(&old[**before], &new[after]))
        {
            pairs.insert((Some(before), Some(after)));
            unpaired.remove(&before);
        }
        if pairs.len() == count {
            moved.push(after);
        }
    }
    let port = |rule: &RuleLayout| (rule.is_udp, rule.listen.first().map(|range| range.1));
    // Namesakes come first, so that no other rule on their port takes their place.
    moved
        .sort_by_key(|after| candidates.iter().all(|before| old[*before].name != new[*after].name));
    let mut remaining = Vec::new();
    for after in moved {
        let namesake =
            unpaired.iter().chain(&candidates).find(|before| old[**before].name == new[after].name);
        let on_port = || unpaired.iter().find(|before| port(&old[**before]) == port(&new[after]));
        let Some(before) = namesake.or_else(on_port).copied() else {
            remaining.push(after);
            continue;
        };
        unpaired.remove(&before);
        pairs.insert((Some(before), Some(after)));
    }
    // A rule without a `name` is named after its address, so another port also renames it.
    for after in remaining {
        let mut copies =
            unpaired.iter().filter(|before| is_unnamed_copy(&old[**before], &new[after]));
        let before = match (copies.next(), copies.next()) {
            (Some(before), None) => Some(*before),
            _ => None,
        };
        unpaired.retain(|other| Some(*other) != before);
        pairs.insert((before, Some(after)));
    }
    pairs.extend(unpaired.into_iter().map(|before| (Some(before), None)));
    pairs
}

fn is_unnamed_copy(old: &RuleLayout, new: &RuleLayout) -> bool {
    let is_unnamed = |rule: &RuleLayout| {
        rule.listen.first().is_some_and(|(_, port, _)| rule.name.contains(&format!(":{port}")))
    };
    (is_unnamed(old) || is_unnamed(new))
        && old.is_udp == new.is_udp
        && old.backends == new.backends
        && old.routes == new.routes
}
