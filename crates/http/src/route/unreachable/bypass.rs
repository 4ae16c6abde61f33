//! Protected routes that lose requests to a route without that protection, for `tidegate check`.
//!
//! A route that matches only a part of the protected route's requests, such as `/admin/health` below
//! `/admin`, is an exception. Exceptions are often deliberate, so a caller can skip them. A condition
//! on a header or the query does not make an exception, because any client can meet it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::automaton::TooComplex;
use super::path_search::PathSearch;
use super::shadowed::{WildcardPorts, host_on_shared_port, overlaps};
use super::stem_index::StemIndex;
use super::{covers, covers_methods};
use crate::route::rank::Rank;
use crate::route::{MatchPlan, PathPattern};

/// The work that the searches in one rule may take. A step compares two routes, or advances one path
/// pattern by a character.
pub const MAX_SEARCH_STEPS: usize = 100_000_000;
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

/// Whether [`OverlapSearch::takeovers`] also returns exceptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exceptions {
    /// An exception counts like any other route.
    Include,
    /// An exception is not returned.
    Skip,
}

/// Searches the routes of one rule for requests that one route takes from another. The searches share
/// their caches and a limit on their work.
pub struct OverlapSearch<'p> {
    plans: &'p [MatchPlan],
    /// The stem of each plan's path. It is empty until a search needs it.
    stems: Vec<String>,
    all: StemIndex,
    search: PathSearch<'p>,
    comparisons: usize,
    max_steps: usize,
    is_complete: bool,
}

/// The pairs that a search still needs after it has examined a pair.
enum Next {
    Continue,
    SkipWinner,
    SkipProtected,
}

impl<'p> OverlapSearch<'p> {
    /// Prepares searches among `plans`, which together may take `max_steps`.
    pub fn new(plans: &'p [MatchPlan], max_steps: usize) -> Self {
        let matching = plans.first().map(|plan| plan.matching).unwrap_or_default();
        OverlapSearch {
            plans,
            stems: Vec::new(),
            all: StemIndex::default(),
            search: PathSearch::new(matching),
            comparisons: 0,
            max_steps,
            is_complete: true,
        }
    }

    /// Whether no search so far has stopped at the limit. Otherwise results are missing, which the
    /// caller must report.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Finds at most one bypass for each plan that `is_protected`. `is_weaker` receives the indexes of
    /// a winner and a protected route, and returns whether the winner lacks a protection.
    pub fn bypasses(
        &mut self,
        is_protected: impl Fn(usize) -> bool,
        is_weaker: impl Fn(usize, usize) -> bool,
    ) -> Vec<Bypass> {
        let mut found = Vec::new();
        self.visit_pairs(is_protected, is_weaker, |search, winner, protected| {
            let Some(bypass) = search.bypass(winner, protected, Exceptions::Skip) else {
                return Next::Continue;
            };
            found.push(bypass);
            Next::SkipProtected
        });
        found
    }

    /// Like [`OverlapSearch::bypasses`], but finds up to `max_per_winner` bypasses for each winner. A
    /// winner with its own host also counts as a bypass of a route that serves all remaining hosts.
    pub fn takeovers(
        &mut self,
        exceptions: Exceptions,
        max_per_winner: usize,
        is_protected: impl Fn(usize) -> bool,
        is_weaker: impl Fn(usize, usize) -> bool,
    ) -> Vec<Bypass> {
        let (plans, mut found) = (self.plans, Vec::new());
        let mut counts = vec![0; plans.len()];
        self.visit_pairs(is_protected, is_weaker, |search, winner, protected| {
            let is_site = is_other_site(&plans[winner], &plans[protected]);
            let exceptions = if is_site { Exceptions::Include } else { exceptions };
            if let Some(bypass) = search.bypass(winner, protected, exceptions) {
                found.push(bypass);
                counts[winner] += 1;
            }
            if counts[winner] == max_per_winner { Next::SkipWinner } else { Next::Continue }
        });
        found
    }

    /// For each plan that `is_outer`, lists the plans that outrank it and match only paths that it
    /// matches too, as `/api/health` does for `/api`. A plan without such plans is omitted.
    pub fn inner_routes(
        &mut self,
        is_outer: impl Fn(usize) -> bool,
    ) -> BTreeMap<usize, Vec<usize>> {
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        self.visit_pairs(
            is_outer,
            |_, _| true,
            |search, winner, outer| {
                if search.is_inside(winner, outer) == Ok(true) {
                    found.entry(outer).or_default().push(winner);
                }
                Next::Continue
            },
        );
        found
    }

    /// Calls `visit` for each winner that may take requests from a protected plan, and `is_weaker`.
    fn visit_pairs(
        &mut self,
        is_protected: impl Fn(usize) -> bool,
        is_weaker: impl Fn(usize, usize) -> bool,
        mut visit: impl FnMut(&mut Self, usize, usize) -> Next,
    ) {
        let plans = self.plans;
        if !(0..plans.len()).any(&is_protected) {
            return;
        }
        if self.stems.is_empty() {
            self.stems = plans.iter().map(|plan| self.search.stem(&plan.path)).collect();
            self.all = StemIndex::new(plans, &self.stems, |_| true);
        }
        let mut index = StemIndex::new(plans, &self.stems, is_protected);
        let ports = WildcardPorts::new(plans);
        for (winner, plan) in plans.iter().enumerate() {
            let (stem, mut finished) = (self.stems[winner].clone(), Vec::new());
            let broader =
                plan.host.as_ref().map(|host| ports.broader_hosts(host)).unwrap_or_default();
            let hosts = [&plan.host].into_iter().chain(&broader);
            for protected in
                hosts.flat_map(|host| index.above(host, &stem).chain(index.below(host, &stem)))
            {
                if !self.has_steps_left() {
                    return;
                }
                self.comparisons += 1;
                if !precedes(plans, winner, protected)
                    || !overlaps(plan, &plans[protected])
                    || !is_weaker(winner, protected)
                {
                    continue;
                }
                match visit(self, winner, protected) {
                    Next::Continue => {}
                    Next::SkipWinner => break,
                    Next::SkipProtected => finished.push(protected),
                }
            }
            for protected in finished {
                index.remove(&plans[protected].host, &self.stems[protected], protected);
            }
        }
    }

    /// Whether the search may go on. If not, it is marked as incomplete.
    fn has_steps_left(&mut self) -> bool {
        self.is_complete &= self.comparisons + self.search.steps <= self.max_steps;
        self.is_complete
    }

    /// Returns a bypass unless `winner` provably takes no requests from `protected`.
    fn bypass(
        &mut self,
        winner: usize,
        protected: usize,
        exceptions: Exceptions,
    ) -> Option<Bypass> {
        let example = self.lost_path(winner, protected, exceptions).transpose()?;
        Some(Bypass { protected, winner, example: example.ok() })
    }

    /// A path for which `winner` takes requests from `protected`.
    fn lost_path(
        &mut self,
        winner: usize,
        protected: usize,
        exceptions: Exceptions,
    ) -> Result<Option<String>, TooComplex> {
        let plans = self.plans;
        let (plan, other) = (&plans[winner], &plans[protected]);
        // One stem starts with the other, so the greater one is the longer one.
        let stem = self.stems[winner].as_str().max(&self.stems[protected]).to_owned();
        let on_port = host_on_shared_port(&plan.host, other).map(Some);
        let mut excluded = Vec::new();
        while let Some(path) = self.search.find(&stem, &[&plan.path, &other.path], &excluded)? {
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
        let only_adds_conditions =
            has_same_scope && !covers(plan, other) && self.is_inside(protected, winner)?;
        let takes_subtree = has_same_scope
            && matches!(other.path, PathPattern::Any | PathPattern::Prefix(_))
            && matches!(plan.path, PathPattern::Regex(_))
            && matches_arbitrary_page(&plan.path, &self.stems[protected]);
        Ok(!only_adds_conditions
            && !takes_subtree
            && covers(other, plan)
            && self.is_inside(winner, protected)?)
    }

    /// Whether the plan `outer` matches every path that the plan `inner` matches.
    fn is_inside(&mut self, inner: usize, outer: usize) -> Result<bool, TooComplex> {
        let (required, excluded) = (&self.plans[inner].path, &self.plans[outer].path);
        Ok(self.search.find(&self.stems[inner], &[required], &[excluded])?.is_none())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn plans(regexes: impl IntoIterator<Item = String>) -> Vec<MatchPlan> {
        let paths = regexes.into_iter().map(|text| PathPattern::regex(&text).unwrap());
        paths.map(|path| MatchPlan { path, ..MatchPlan::default() }).collect()
    }

    #[test]
    fn search_that_reaches_its_limit_is_incomplete() {
        let plans = plans((0..10).map(|n| format!("^/[a-z]+/{n}$")).chain(["/9$".to_owned()]));
        for (max_steps, expected) in [(100, (0, false)), (MAX_SEARCH_STEPS, (1, true))] {
            let mut search = OverlapSearch::new(&plans, max_steps);
            let found = search.takeovers(Exceptions::Include, usize::MAX, |_| true, |_, _| true);
            assert_eq!((found.len(), search.is_complete()), expected);
        }
    }
}
