//! Compares two routers, such as those of a rule before and after an edit.

#![expect(clippy::mutable_key_type, reason = "a regex is hashed by its text, not by its cache")]

use std::collections::{BTreeSet, HashMap};

use super::automaton::TooComplex;
use super::bypass::{matches, precedes, shared_conditions};
use super::covers;
use super::path_search::PathSearch;
use super::shadowed::{WildcardPorts, match_key, overlaps};
use super::stem_index::StemIndex;
use crate::route::{HostPattern, MatchPlan, PathPattern};
use crate::uri::path::PathMatching;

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

/// The routes of `plans` that take precedence over the route at `index`.
pub fn outranking(plans: &[MatchPlan], index: usize) -> impl Iterator<Item = &MatchPlan> {
    let others = (0..plans.len()).filter(move |other| precedes(plans, *other, index));
    others.map(move |other| &plans[other])
}

/// Searches for requests that meet a combination of matches. The searches share their caches.
pub struct RequestSearch<'p>(PathSearch<'p>);

impl<'p> RequestSearch<'p> {
    /// Prepares searches among the plans for this form of the path.
    pub fn new(matching: PathMatching) -> Self {
        RequestSearch(PathSearch::new(matching))
    }

    /// Whether some request matches all `required` plans and no `excluded` plan. The result is also
    /// true if the plans are too complex to compare.
    pub fn exists(&mut self, required: &[&'p MatchPlan], excluded: &[&'p MatchPlan]) -> bool {
        find_request(&mut self.0, required, "/", |request, path| {
            excluded.iter().copied().find(|plan| matches_all(plan, request, path))
        })
    }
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
            precedes(self.plans, rival, route) && matches_all(&self.plans[rival], request, path)
        });
        winner.map(|winner| &self.plans[winner])
    }
}

/// A route in each of the two routers.
type Pair<'a, 'p> = [(&'a Side<'p>, usize); 2];

/// Whether both routers select their route of the `pair` for some request.
fn share_a_request<'p>(search: &mut PathSearch<'p>, pair: Pair<'_, 'p>) -> bool {
    let required = pair.map(|(side, route)| &side.plans[route]);
    let [stem, other_stem] = pair.map(|(side, route)| side.stems[route].as_str());
    // The shorter stem is a prefix of the longer stem, so the longer stem sorts last.
    find_request(search, &required, stem.max(other_stem), |request, path| {
        pair.iter().find_map(|(side, route)| side.winner(*route, request, path))
    })
}

/// Whether some request matches all `required` plans, has a path that starts with `stem`, and is not
/// excluded. `exclusion` returns a plan that excludes the requests with the given properties and path.
fn find_request<'p>(
    search: &mut PathSearch<'p>,
    required: &[&'p MatchPlan],
    stem: &str,
    exclusion: impl Fn(&MatchPlan, &str) -> Option<&'p MatchPlan>,
) -> bool {
    let mut request = MatchPlan::default();
    for plan in required {
        let Some(host) = common_host(&request, plan) else { return false };
        request = MatchPlan { host, ..shared_conditions(&request, plan) };
    }
    let paths = Vec::from_iter(required.iter().map(|&plan| &plan.path));
    let listed = required.iter().flat_map(|plan| &plan.methods);
    listed.map(String::as_str).chain([OTHER_METHOD]).any(|method| {
        request.methods = vec![method.to_owned()];
        // The request overlaps itself unless the conditions of the plans contradict each other.
        required.iter().all(|plan| accepts(plan, method))
            && overlaps(&request, &request)
            && has_path(search, stem, &paths, |path| exclusion(&request, path)).unwrap_or(true)
    })
}

/// Whether some path starts with `stem`, matches all `required` patterns, and has no `exclusion`.
fn has_path<'p>(
    search: &mut PathSearch<'p>,
    stem: &str,
    required: &[&'p PathPattern],
    exclusion: impl Fn(&str) -> Option<&'p MatchPlan>,
) -> Result<bool, TooComplex> {
    let mut excluded = Vec::new();
    while let Some(path) = search.find(stem, required, &excluded)? {
        match exclusion(&path) {
            // The search and the route can disagree if the routers use different forms of the path.
            Some(plan) if excluded.contains(&&plan.path) => return Err(TooComplex),
            Some(plan) => excluded.push(&plan.path),
            None => return Ok(true),
        }
    }
    Ok(false)
}

/// Whether `plan` matches all requests with `path` and the other properties of `request`.
fn matches_all(plan: &MatchPlan, request: &MatchPlan, path: &str) -> bool {
    common_host(plan, request).as_ref() == Some(&request.host)
        && covers(plan, request)
        && matches(&plan.path, path)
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
