//! Protected routes that lose requests to a route without that protection, for `tidegate check`.
//!
//! A route that matches only a part of the protected route's requests, such as `/admin/health` below
//! `/admin`, is an exception. Exceptions are often deliberate, so a caller can skip them. A condition
//! on a header or the query does not make an exception, because any client can meet it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

use super::path_search::{PathSearch, TooComplex};
use super::shadowed::{WildcardPorts, host_on_shared_port, overlaps};
use super::{covers, covers_methods};
use crate::route::rank::Rank;
use crate::route::{HostPattern, MatchPlan, PathPattern};

/// The work that any rule may take, in comparisons of two routes.
const BASE_BUDGET: usize = 2_000_000;
/// The work that each route adds to the budget, which keeps the total linear.
const BUDGET_PER_ROUTE: usize = 200;
/// The cost of one state of a path search, in comparisons.
const STATE_COST: usize = 10;
/// Relative paths that no route names, in the shapes that common captures accept.
const ARBITRARY_PAGES: [&str; 8] = [
    "anypage",
    "73519",
    "anypage.anytype",
    "anypage/anypage",
    "anypage/73519",
    "73519/anypage",
    "any-1/path_2",
    "anypage/anypage/anypage",
];

/// Paths such as `/./a` and `/.%2Fa`, which are spellings of `/a`. An expression for hidden files
/// matches them by accident. Normalization or the ambiguity check keeps them from bypassing a route.
static HIDDEN_DOT: LazyLock<PathPattern> = LazyLock::new(|| {
    PathPattern::regex(r"(?:/|%2F)\.(?:/|%2F|$)").expect("the expression is valid")
});

/// A protected route that loses requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    /// The index of the protected route.
    pub protected: usize,
    /// The index of the route that takes its requests.
    pub winner: usize,
    /// The path of such a request. `None` if the expressions are too complex to compare.
    pub example: Option<String>,
}

/// Whether [`takeovers`] also returns exceptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceptions {
    /// An exception counts like any other route.
    Include,
    /// An exception is not returned.
    Skip,
}

/// Finds at most one bypass for each of the `plans` that `is_protected`. `is_weaker` receives the
/// indexes of a winner and a protected route, and returns whether the winner lacks a protection.
pub fn bypasses(
    plans: &[MatchPlan],
    is_protected: impl Fn(usize) -> bool,
    is_weaker: impl Fn(usize, usize) -> bool,
) -> Vec<Bypass> {
    let mut found = Vec::new();
    if !(0..plans.len()).any(&is_protected) {
        return found;
    }
    let mut search = PathSearch::new(plans[0].matching);
    let stems = Vec::from_iter(plans.iter().map(|plan| search.stem(&plan.path)));
    let all = StemIndex::new(plans, &stems, |_| true);
    let mut unreported = StemIndex::new(plans, &stems, is_protected);
    let mut analysis = Analysis { plans, stems: &stems, all, search, comparisons: 0 };
    let ports = WildcardPorts::new(plans);
    for (winner, plan) in plans.iter().enumerate() {
        let (stem, reported) = (stems[winner].as_str(), found.len());
        let mut hosts =
            plan.host.as_ref().map(|host| ports.broader_hosts(host)).unwrap_or_default();
        hosts.push(plan.host.clone());
        let candidates = hosts
            .iter()
            .flat_map(|host| unreported.above(host, stem).chain(unreported.below(host, stem)));
        for protected in candidates {
            if analysis.work() > BASE_BUDGET + winner * BUDGET_PER_ROUTE {
                break;
            }
            analysis.comparisons += 1;
            if precedes(plans, winner, protected)
                && overlaps(plan, &plans[protected])
                && is_weaker(winner, protected)
                && let Some(example) =
                    analysis.lost_path(winner, protected, Exceptions::Skip).transpose()
            {
                found.push(Bypass { protected, winner, example: example.ok() });
            }
        }
        // A reported route leaves the index, so that it gets no second report.
        for &Bypass { protected, .. } in &found[reported..] {
            unreported.remove(&plans[protected].host, &stems[protected], protected);
        }
    }
    found
}

/// Like [`bypasses`], but finds up to `max_per_winner` bypasses for each winner. A winner with its
/// own host also counts as a bypass of a route that serves all remaining hosts.
pub fn takeovers(
    plans: &[MatchPlan],
    exceptions: Exceptions,
    max_per_winner: usize,
    is_protected: impl Fn(usize) -> bool,
    is_weaker: impl Fn(usize, usize) -> bool,
) -> Vec<Bypass> {
    let mut found = Vec::new();
    if !(0..plans.len()).any(&is_protected) {
        return found;
    }
    let mut search = PathSearch::new(plans[0].matching);
    let stems = Vec::from_iter(plans.iter().map(|plan| search.stem(&plan.path)));
    let all = StemIndex::new(plans, &stems, |_| true);
    let index = StemIndex::new(plans, &stems, is_protected);
    let mut analysis = Analysis { plans, stems: &stems, all, search, comparisons: 0 };
    let ports = WildcardPorts::new(plans);
    for (winner, plan) in plans.iter().enumerate() {
        let (stem, reported) = (stems[winner].as_str(), found.len());
        let broader = plan.host.as_ref().map(|host| ports.broader_hosts(host)).unwrap_or_default();
        let hosts = [&plan.host].into_iter().chain(&broader);
        for protected in
            hosts.flat_map(|host| index.above(host, stem).chain(index.below(host, stem)))
        {
            // Half of the budget is reserved for the first bypass of each winner.
            let count = found.len() - reported;
            let budget = if count == 0 { BASE_BUDGET } else { BASE_BUDGET / 2 };
            if count == max_per_winner || analysis.work() > budget + winner * BUDGET_PER_ROUTE {
                break;
            }
            analysis.comparisons += 1;
            let other = &plans[protected];
            let exceptions =
                if is_other_site(plan, other) { Exceptions::Include } else { exceptions };
            if precedes(plans, winner, protected)
                && overlaps(plan, other)
                && is_weaker(winner, protected)
                && let Some(example) = analysis.lost_path(winner, protected, exceptions).transpose()
            {
                found.push(Bypass { protected, winner, example: example.ok() });
            }
        }
    }
    found
}

struct Analysis<'p> {
    plans: &'p [MatchPlan],
    stems: &'p [String],
    all: StemIndex<'p>,
    search: PathSearch<'p>,
    comparisons: usize,
}

impl Analysis<'_> {
    /// The part of the budget that has been used, in comparisons of two routes.
    fn work(&self) -> usize {
        self.comparisons + self.search.visited_states * STATE_COST
    }

    /// A path for which `winner` takes requests from `protected`.
    fn lost_path(
        &mut self,
        winner: usize,
        protected: usize,
        exceptions: Exceptions,
    ) -> Result<Option<String>, TooComplex> {
        let (plans, stems) = (self.plans, self.stems);
        let (plan, other) = (&plans[winner], &plans[protected]);
        // One stem starts with the other, so the greater one is the longer one.
        let stem = stems[winner].as_str().max(stems[protected].as_str());
        let on_port = host_on_shared_port(&plan.host, other).map(Some);
        let mut excluded = Vec::new();
        while let Some(path) = self.search.find(stem, &[&plan.path, &other.path], &excluded)? {
            // The result does not depend on the path, so it is checked only in the first round.
            if exceptions == Exceptions::Skip
                && excluded.is_empty()
                && self.is_exception(winner, protected)?
            {
                break;
            }
            if matches(&HIDDEN_DOT, &path) {
                excluded.push(&*HIDDEN_DOT);
                continue;
            }
            // A third route may take these requests before the winner does.
            let shared = shared_conditions(plan, other);
            let hosts = on_port.iter().chain([&plan.host]);
            let third = hosts.flat_map(|host| self.all.above(host, &path)).find(|&third| {
                self.comparisons += 1;
                precedes(plans, third, winner)
                    && covers(&plans[third], &shared)
                    && matches(&plans[third].path, &path)
            });
            let Some(third) = third else { return Ok(Some(path)) };
            excluded.push(&plans[third].path);
        }
        Ok(None)
    }

    /// Whether `winner` looks like a deliberate exception to `protected`: it matches only requests
    /// that `protected` also matches. With the same host and methods, it is no exception if it
    /// covers the same paths and only adds conditions, or is a regex that matches arbitrary pages.
    fn is_exception(&mut self, winner: usize, protected: usize) -> Result<bool, TooComplex> {
        let plans = self.plans;
        let (plan, other) = (&plans[winner], &plans[protected]);
        let has_same_scope = plan.host == other.host && covers_methods(plan, other);
        let only_adds_conditions = has_same_scope
            && !covers(plan, other)
            && self.search.find(&self.stems[protected], &[&other.path], &[&plan.path])?.is_none();
        let takes_subtree = has_same_scope
            && matches!(other.path, PathPattern::Any | PathPattern::Prefix(_))
            && matches!(plan.path, PathPattern::Regex(_))
            && matches_arbitrary_page(&plan.path, &self.stems[protected]);
        Ok(!only_adds_conditions
            && !takes_subtree
            && covers(other, plan)
            && self.search.find(&self.stems[winner], &[&plan.path], &[&other.path])?.is_none())
    }
}

/// Routes by host and by the stem of their paths. Two routes can match the same path only if one stem
/// starts with the other.
pub(super) struct StemIndex<'p>(HashMap<Option<HostPattern>, BTreeMap<&'p str, BTreeSet<usize>>>);

impl<'p> StemIndex<'p> {
    pub(super) fn new(
        plans: &[MatchPlan],
        stems: &'p [String],
        is_included: impl Fn(usize) -> bool,
    ) -> Self {
        let mut index = StemIndex(HashMap::new());
        for route in (0..plans.len()).filter(|route| is_included(*route)) {
            let by_stem = index.0.entry(plans[route].host.clone()).or_default();
            by_stem.entry(&stems[route]).or_default().insert(route);
        }
        index
    }

    /// The routes of `host` whose stem is a prefix of `path`.
    pub(super) fn above<'a>(
        &'a self,
        host: &Option<HostPattern>,
        path: &'a str,
    ) -> impl Iterator<Item = usize> {
        self.0.get(host).into_iter().flat_map(move |by_stem| {
            (1..=path.len()).filter_map(move |end| by_stem.get(path.get(..end)?)).flatten().copied()
        })
    }

    /// The routes of `host` whose stem extends `stem`.
    pub(super) fn below(
        &self,
        host: &Option<HostPattern>,
        stem: &'p str,
    ) -> impl Iterator<Item = usize> {
        // In sorted order, the extensions of a stem directly follow it.
        let following = self.0.get(host).into_iter().flat_map(move |by_stem| by_stem.range(stem..));
        following
            .skip_while(move |(other, _)| **other == stem)
            .take_while(move |(other, _)| other.starts_with(stem))
            .flat_map(|(_, routes)| routes.iter().copied())
    }

    fn remove(&mut self, host: &Option<HostPattern>, stem: &str, route: usize) {
        if let Some(by_stem) = self.0.get_mut(host)
            && let Some(routes) = by_stem.get_mut(stem)
            && routes.remove(&route)
            && routes.is_empty()
        {
            by_stem.remove(stem);
        }
    }
}

/// Whether `plan` has its own host, and `other` serves the remaining hosts. Such a site is not below
/// that route, and so is no exception to it.
fn is_other_site(plan: &MatchPlan, other: &MatchPlan) -> bool {
    plan.host != other.host && matches(&other.path, "/")
}

/// Whether the route `first` gets the requests that `second` also matches.
pub(super) fn precedes(plans: &[MatchPlan], first: usize, second: usize) -> bool {
    let rank = |index| (Rank::new(index, &plans[index]), Reverse(index));
    rank(first) > rank(second)
}

/// The methods, headers and queries of the requests that two overlapping routes both match.
pub(super) fn shared_conditions(one: &MatchPlan, other: &MatchPlan) -> MatchPlan {
    let mut methods = [&one.methods[..], &other.methods[..]].concat();
    methods.retain(|method| {
        [one, other].iter().all(|plan| plan.methods.is_empty() || plan.methods.contains(method))
    });
    MatchPlan {
        methods,
        headers: [&one.headers[..], &other.headers[..]].concat(),
        conditions: [&one.conditions[..], &other.conditions[..]].concat(),
        ..MatchPlan::default()
    }
}

/// Whether `pattern` matches pages below `prefix` without naming a segment or an extension.
fn matches_arbitrary_page(pattern: &PathPattern, prefix: &str) -> bool {
    let prefix = prefix.trim_end_matches('/');
    ARBITRARY_PAGES
        .iter()
        .any(|page| ["", "/"].iter().any(|end| matches(pattern, &format!("{prefix}/{page}{end}"))))
}

pub(super) fn matches(pattern: &PathPattern, path: &str) -> bool {
    match pattern {
        PathPattern::Any => true,
        PathPattern::Exact(exact) => exact == path,
        PathPattern::Prefix(prefix) => path
            .strip_prefix(prefix.as_str())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        PathPattern::Regex(regex) => regex.is_match(path),
    }
}
