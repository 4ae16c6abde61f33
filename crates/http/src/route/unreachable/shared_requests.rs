//! Compares two routers, such as those of a rule before and after an edit.

#![expect(clippy::mutable_key_type, reason = "a regex is hashed by its text, not by its cache")]

use std::collections::{BTreeSet, HashMap};

use super::automaton::TooComplex;
use super::bypass::{matches, precedes, shared_conditions};
use super::covers;
use super::path_search::PathSearch;
use super::shadowed::{WildcardPorts, match_key, overlaps};
use super::stem_index::StemIndex;
use crate::route::{HostPattern, MatchPlan};

/// Stands for the methods that no route lists.
const OTHER_METHOD: &str = "";

/// Finds the pairs of an `old` and a `new` route that are both selected for some request. Only the
/// pairs of indexes that pass `is_relevant` are examined. A pair that is too complex to compare is
/// included.
pub fn shared_requests(
    old: &[MatchPlan],
    new: &[MatchPlan],
    is_relevant: impl Fn(usize, usize) -> bool,
) -> BTreeSet<(usize, usize)> {
    let mut found = BTreeSet::new();
    let Some(first) = new.first() else { return found };
    let mut search = PathSearch::new(first.matching);
    let old_stems = Vec::from_iter(old.iter().map(|plan| search.stem(&plan.path)));
    let new_stems = Vec::from_iter(new.iter().map(|plan| search.stem(&plan.path)));
    let (old, new) = (Side::new(old, &old_stems, new), Side::new(new, &new_stems, old));
    let forward = old.overlapping_pairs(&new);
    let backward = new.overlapping_pairs(&old).map(|(new, old)| (old, new));
    for (before, after) in forward.chain(backward) {
        if is_relevant(before, after)
            && !old.always_loses(before, &new, after)
            && !new.always_loses(after, &old, before)
            && !found.contains(&(before, after))
            && share_a_request(&mut search, [(&old, before), (&new, after)])
        {
            found.insert((before, after));
        }
    }
    found
}

/// The routes of one router.
struct Side<'p> {
    plans: &'p [MatchPlan],
    stems: &'p [String],
    index: StemIndex,
    ports: WildcardPorts<'p>,
    /// For each route, the route of the other router that has the same match.
    twins: Vec<Option<usize>>,
}

impl<'p> Side<'p> {
    fn new(plans: &'p [MatchPlan], stems: &'p [String], others: &'p [MatchPlan]) -> Self {
        // Of several routes with one match, the first is selected.
        let others = others.iter().enumerate().rev();
        let by_match: HashMap<_, _> =
            others.map(|(index, plan)| (match_key(&plan.host, plan), index)).collect();
        let twins = plans.iter().map(|plan| by_match.get(&match_key(&plan.host, plan)).copied());
        Side {
            plans,
            stems,
            index: StemIndex::new(plans, stems, |_| true),
            ports: WildcardPorts::new(plans),
            twins: twins.collect(),
        }
    }

    /// Pairs each route with the routes of `other` that have the same or a broader host, and whose
    /// path may overlap.
    fn overlapping_pairs(&self, other: &Side<'p>) -> impl Iterator<Item = (usize, usize)> {
        self.plans.iter().zip(self.stems).enumerate().flat_map(move |(route, (plan, stem))| {
            let mut pairs = Vec::new();
            for host in other.hosts_around(plan.host.as_ref()) {
                let routes = other.index.above(&host, stem).chain(other.index.below(&host, stem));
                pairs.extend(routes.map(|other| (route, other)));
            }
            pairs
        })
    }

    /// `host` and the broader patterns.
    fn hosts_around(&self, host: Option<&HostPattern>) -> Vec<Option<HostPattern>> {
        let mut hosts = host.map(|host| self.ports.broader_hosts(host)).unwrap_or_default();
        hosts.push(host.cloned());
        hosts
    }

    /// Whether this router has a copy of the `other` router's route `rival` that precedes `route`.
    /// Most routes are unchanged, so this avoids almost all searches.
    fn always_loses(&self, route: usize, other: &Side<'_>, rival: usize) -> bool {
        !lists(&self.plans[route], "HEAD")
            && other.twins[rival].is_some_and(|twin| precedes(self.plans, twin, route))
    }

    /// A route that takes the requests with `path` and the other properties of `request` from `route`.
    fn winner(&self, route: usize, request: &MatchPlan, path: &str) -> Option<&'p MatchPlan> {
        let hosts = self.hosts_around(request.host.as_ref());
        let mut rivals = hosts.iter().flat_map(|host| self.index.above(host, path));
        let winner = rivals.find(|&rival| {
            let plan = &self.plans[rival];
            precedes(self.plans, rival, route)
                && common_host(plan, request).as_ref() == Some(&request.host)
                && covers(plan, request)
                && matches(&plan.path, path)
        });
        winner.map(|winner| &self.plans[winner])
    }
}

/// A route in each of the two routers.
type Pair<'a, 'p> = [(&'a Side<'p>, usize); 2];

/// Whether both routers select their route of the `pair` for some request.
fn share_a_request<'p>(search: &mut PathSearch<'p>, pair: Pair<'_, 'p>) -> bool {
    let [one, other] = pair.map(|(side, route)| &side.plans[route]);
    let Some(host) = common_host(one, other) else { return false };
    let mut request = MatchPlan { host, ..shared_conditions(one, other) };
    let mut methods =
        one.methods.iter().chain(&other.methods).map(String::as_str).chain([OTHER_METHOD]);
    methods.any(|method| {
        request.methods = vec![method.to_owned()];
        // The request overlaps itself unless the conditions of both routes contradict each other.
        accepts(one, method)
            && accepts(other, method)
            && overlaps(&request, &request)
            && has_shared_path(search, pair, &request).unwrap_or(true)
    })
}

/// Whether both routes of the `pair` are selected for `request` with some path.
fn has_shared_path<'p>(
    search: &mut PathSearch<'p>,
    pair: Pair<'_, 'p>,
    request: &MatchPlan,
) -> Result<bool, TooComplex> {
    let required = pair.map(|(side, route)| &side.plans[route].path);
    let [stem, other_stem] = pair.map(|(side, route)| side.stems[route].as_str());
    let mut excluded = Vec::new();
    // The shorter stem is a prefix of the longer stem, so the longer stem sorts last.
    while let Some(path) = search.find(stem.max(other_stem), &required, &excluded)? {
        match pair.iter().find_map(|(side, route)| side.winner(*route, request, &path)) {
            // The search and the route can disagree if the routers use different forms of the path.
            Some(winner) if excluded.contains(&&winner.path) => return Err(TooComplex),
            Some(winner) => excluded.push(&winner.path),
            None => return Ok(true),
        }
    }
    Ok(false)
}

/// The hosts that both routes match. The outer `None` means that there are none.
fn common_host(one: &MatchPlan, other: &MatchPlan) -> Option<Option<HostPattern>> {
    match (&one.host, &other.host) {
        (Some(host), Some(other)) => host.intersection(other).map(Some),
        (host, None) | (None, host) => Some(host.clone()),
    }
}

fn accepts(plan: &MatchPlan, method: &str) -> bool {
    plan.methods.is_empty() || lists(plan, method) || method == "HEAD" && lists(plan, "GET")
}

fn lists(plan: &MatchPlan, method: &str) -> bool {
    plan.methods.iter().any(|listed| listed == method)
}
