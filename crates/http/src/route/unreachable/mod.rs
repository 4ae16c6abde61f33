//! Routes that no request can reach, for `tidegate check`.

mod automaton;
mod bypass;
mod path_search;
mod shadowed;
mod shared_requests;
mod stem_index;
mod symbol_set;

use std::collections::HashMap;
use std::sync::LazyLock;

pub use bypass::{Bypass, Exceptions, MAX_SEARCH_STEPS, OverlapSearch};
use path_search::PathSearch;
pub use shared_requests::{RequestSearch, outranking, shared_requests};

use super::{Condition, MatchPlan, PathPattern, PathRegex};
use crate::uri::path::PathMatching;

/// Regular expressions that match every path.
const MATCH_ALL_REGEXES: [&str; 9] = ["", "/", "^/", ".*", "^.*", "^/.*", "/.*", "^.*$", "^/.*$"];

/// An escape that no normalized path has, because its escapes are uppercase.
static LOWERCASE_ESCAPE: LazyLock<PathPattern> =
    LazyLock::new(|| PathPattern::regex("%[0-9A-F]?[a-f]").expect("the expression is valid"));

/// A route that is never selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The index of the unreachable route.
    pub route: usize,
    /// The index of the route that receives its requests.
    pub shadowed_by: usize,
}

/// Finds routes that are completely shadowed by another route with the same host and path and no
/// additional conditions. A match-all regex also shadows prefixes, because it has precedence.
pub fn unreachable(plans: &[MatchPlan]) -> Vec<Unreachable> {
    // A match-all regex is also listed under the path `None`.
    let mut by_host_and_path: HashMap<_, Vec<usize>> = HashMap::new();
    for (index, plan) in plans.iter().enumerate() {
        let path = plan.path.modifier_and_text();
        by_host_and_path.entry((&plan.host, Some(path))).or_default().push(index);
        // In a decoded path, `.*` cannot get past a newline to reach `$`.
        let misses_newlines = plan.matching == PathMatching::Decoded && path.1.ends_with('$');
        if path.0 == "~" && MATCH_ALL_REGEXES.contains(&path.1) && !misses_newlines {
            by_host_and_path.entry((&plan.host, None)).or_default().push(index);
        }
    }
    let mut found = Vec::new();
    for (route, plan) in plans.iter().enumerate() {
        let same_path = by_host_and_path.get(&(&plan.host, Some(plan.path.modifier_and_text())));
        let match_all = by_host_and_path.get(&(&plan.host, None));
        let mut candidates = same_path.into_iter().chain(match_all).flatten().copied();
        let shadowed_by = candidates.find(|&other| {
            let first = &plans[other];
            rank(first, other) < rank(plan, route) && covers(first, plan)
        });
        if let Some(shadowed_by) = shadowed_by {
            found.push(Unreachable { route, shadowed_by });
        }
    }
    found
}

impl PathPattern {
    /// Whether the pattern provably matches neither a path nor the `*` of OPTIONS.
    pub fn matches_no_path(&self) -> bool {
        let PathPattern::Regex(regex) = self else { return false };
        regex.compiled.matches_no_path(|| self.search_finds_no_path(regex))
    }

    /// The shortest path that the pattern matches, if a search finds one.
    pub fn shortest_path(&self, matching: PathMatching) -> Option<String> {
        PathSearch::new(matching).find("/", &[self], &[]).ok()?
    }

    fn search_finds_no_path(&self, regex: &PathRegex) -> bool {
        let matching = regex.matching();
        let mut excluded = Vec::new();
        if matching == PathMatching::Normalized && regex.as_str().contains('%') {
            excluded.push(&*LOWERCASE_ESCAPE);
        }
        let mut search = PathSearch::new(matching).with_newlines();
        !regex.is_match("*") && search.find("/", &[self], &excluded) == Ok(None)
    }
}

/// The sort key for the routes of one host. Lower keys are tried first: exact paths, regexes, then
/// prefixes, with ties broken by conditions and by `index` in the file. Prefix length is ignored.
fn rank(plan: &MatchPlan, index: usize) -> impl Ord + use<> {
    let kind = match plan.path {
        PathPattern::Exact(_) => 0,
        PathPattern::Regex(_) => 1,
        PathPattern::Prefix(_) | PathPattern::Any => 2,
    };
    (kind, plan.precedence(index))
}

/// Whether `first` accepts all methods, headers and queries that `second` accepts.
fn covers(first: &MatchPlan, second: &MatchPlan) -> bool {
    covers_methods(first, second)
        && first.headers.iter().all(|(name, values)| implies_header(second, name, values))
        && first.conditions.iter().all(|condition| implies_condition(second, condition))
}

/// Whether every request that matches `plan` has the header `name` with one of the `allowed` values.
fn implies_header(plan: &MatchPlan, name: &str, allowed: &[String]) -> bool {
    plan.headers.iter().any(|(header, values)| {
        header == name && values.iter().all(|value| allowed.contains(value))
    })
}

/// Whether every request that matches `plan` satisfies `condition`.
fn implies_condition(plan: &MatchPlan, condition: &Condition) -> bool {
    plan.header_and_query_conditions().any(|other| condition.is_implied_by(&other))
}

/// Whether `first` accepts all methods that `second` accepts.
fn covers_methods(first: &MatchPlan, second: &MatchPlan) -> bool {
    first.methods.is_empty()
        || !second.methods.is_empty() && second.methods.iter().all(|m| first.methods.contains(m))
}
