//! Routes that no request can reach, for `tidegate check`.

mod bypass;
mod path_search;
mod shadowed;

use std::collections::HashMap;

use super::{Condition, MatchPlan, PathPattern};
use path_search::PathSearch;

pub use bypass::{Bypass, bypasses};

/// Regular expressions that match every path.
const MATCH_ALL_REGEXES: [&str; 9] = ["", "/", "^/", ".*", "^.*", "^/.*", "/.*", "^.*$", "^/.*$"];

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
    let mut by_host_and_path: HashMap<_, Vec<usize>> = HashMap::new();
    for (index, plan) in plans.iter().enumerate() {
        let path = plan.path.modifier_and_text();
        by_host_and_path.entry((&plan.host, Some(path))).or_default().push(index);
        if path.0 == "~" && MATCH_ALL_REGEXES.contains(&path.1) {
            by_host_and_path.entry((&plan.host, None)).or_default().push(index);
        }
    }
    let find = |(route, plan): (usize, &MatchPlan)| {
        let same = [Some(plan.path.modifier_and_text()), None]
            .map(|path| by_host_and_path.get(&(&plan.host, path)));
        let mut candidates = same.into_iter().flatten().flatten().copied();
        let shadowed_by = candidates.find(|&other| {
            let first = &plans[other];
            rank(first, other) < rank(plan, route) && covers(first, plan)
        });
        shadowed_by.map(|shadowed_by| Unreachable { route, shadowed_by })
    };
    plans.iter().enumerate().filter_map(find).collect()
}

impl PathPattern {
    /// Whether the pattern provably matches neither a normalized path nor the `*` of OPTIONS.
    pub fn matches_no_path(&self) -> bool {
        let PathPattern::Regex(regex) = self else { return false };
        // Escapes in a normalized path are uppercase.
        let lowercase_escape = match regex.0.as_str().contains('%') {
            true => PathPattern::regex("%[0-9A-F]?[a-f]").ok(),
            false => None,
        };
        let excluded = Vec::from_iter(&lowercase_escape);
        !regex.0.is_match(b"*") && PathSearch::default().find("/", &[self], &excluded) == Ok(None)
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
    let is_implied = |(name, values): &(String, Vec<String>)| {
        second.headers.iter().any(|(other_name, other_values)| {
            other_name == name && other_values.iter().all(|v| values.contains(v))
        })
    };
    let is_condition_implied = |condition: &Condition| {
        second.header_and_query_conditions().any(|other| condition.is_implied_by(&other))
    };
    covers_methods(first, second)
        && first.headers.iter().all(is_implied)
        && first.conditions.iter().all(is_condition_implied)
}

/// Whether `first` accepts all methods that `second` accepts.
fn covers_methods(first: &MatchPlan, second: &MatchPlan) -> bool {
    first.methods.is_empty()
        || !second.methods.is_empty() && second.methods.iter().all(|m| first.methods.contains(m))
}
