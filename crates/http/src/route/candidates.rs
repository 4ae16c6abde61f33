//! Explains why routes were not selected. Each condition is evaluated by a router that has only that
//! condition, so the explanation cannot disagree with routing.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::IpAddr;

use super::rank::Rank;
use super::{Condition, MatchPlan, PathPattern, Router, Subject, ValueTest};
use crate::message::RequestHead;

/// Maximum number of listed routes whose host or path does not match.
const MAX_DISTANT: usize = 5;

/// Returns the routes other than `selected`, closest first, each with the reason why it does not
/// serve the request. `matches` and `path` are as for [`Router::from_indexed`] and [`Router::find`].
/// A reason never contains a header or parameter value, which may be secret.
pub fn unselected_routes(
    matches: &[(usize, MatchPlan)],
    selected: Option<usize>,
    head: &RequestHead<'_>,
    path: &str,
    client: &IpAddr,
) -> Vec<(usize, String)> {
    let mut candidates: Vec<_> = matches
        .iter()
        .map(|(index, plan)| Candidate::new(*index, plan, head, path, client))
        .collect();
    candidates.sort_by_key(|candidate| {
        let Candidate { is_distant, shared_prefix, rank, .. } = *candidate;
        (is_distant, candidate.mismatches.len(), Reverse((shared_prefix, rank)))
    });
    let winner = candidates.iter().find(|candidate| Some(candidate.index) == selected);
    let winner = winner.map(|candidate| candidate.rank);
    // A route can have several matches, of which only the closest is reported.
    let mut seen: HashSet<_> = selected.into_iter().collect();
    candidates.retain(|candidate| seen.insert(candidate.index));
    let close_count = candidates.partition_point(|candidate| !candidate.is_distant);
    let mut reasons = Vec::new();
    for candidate in candidates.iter().take(close_count + MAX_DISTANT) {
        let reason = if !candidate.mismatches.is_empty() {
            candidate.mismatches.join("; ")
        } else if let Some(winner) = winner {
            format!("matches, but the selected route {}", winner.advantage_over(candidate.rank))
        } else {
            "matches, but has no CORS policy".to_owned()
        };
        reasons.push((candidate.index, reason));
    }
    reasons
}

/// One host and path of a route, compared with the request.
struct Candidate {
    index: usize,
    rank: Rank,
    mismatches: Vec<String>,
    /// The host or the path does not match.
    is_distant: bool,
    /// For a distant route, the number of leading bytes that its path shares with the request's.
    shared_prefix: usize,
}

impl Candidate {
    /// Compares a request with the route at `index`, and describes each part that does not match.
    fn new(
        index: usize,
        plan: &MatchPlan,
        head: &RequestHead<'_>,
        path: &str,
        client: &IpAddr,
    ) -> Self {
        // Each part of the match gets a router of its own, so that the reasons agree with routing.
        let fails = |part: MatchPlan| {
            Router::new(vec![part]).is_ok_and(|router| router.find(head, path).is_none())
        };
        let (any, mut mismatches) = (MatchPlan::default, Vec::new());
        if let Some(host) = &plan.host
            && fails(MatchPlan { host: plan.host.clone(), ..any() })
        {
            mismatches.push(format!("the host is not {host}"));
        }
        let (_, pattern) = plan.path.modifier_and_text();
        if fails(MatchPlan { path: plan.path.clone(), matching: plan.matching, ..any() }) {
            mismatches.push(match plan.path {
                PathPattern::Exact(_) => format!("the path is not exactly {pattern}"),
                PathPattern::Regex(_) => format!("the path does not match {pattern}"),
                _ => format!("the path is not {pattern} or below it"),
            });
        }
        let is_distant = !mismatches.is_empty();
        if fails(MatchPlan { methods: plan.methods.clone(), ..any() }) {
            mismatches.push(format!("the method is not {}", plan.methods.join(" or ")));
        }
        let unmet = plan
            .header_and_query_conditions()
            .filter(|test| !test.matches_from(head, Some(client)));
        mismatches.extend(unmet.map(|condition| describe_unmet(&condition, head)));
        // If the host or the path differs, the common start of the paths measures the similarity.
        let shared_prefix = if is_distant {
            let pairs = pattern.trim_start_matches('^').bytes().zip(path.bytes());
            pairs.take_while(|(expected, actual)| expected.eq_ignore_ascii_case(actual)).count()
        } else {
            0
        };
        let rank = Rank::new(index, plan);
        Candidate { index, rank, mismatches, is_distant, shared_prefix }
    }
}

fn describe_unmet(condition: &Condition, head: &RequestHead<'_>) -> String {
    if let ValueTest::Within(networks) = &condition.test {
        return format!("the client is not in {}", networks.label());
    }
    let is_present = Condition { test: ValueTest::Present, ..condition.clone() }.matches(head);
    let problem = match condition.test {
        ValueTest::Absent => "is present",
        _ if is_present => "has another value",
        _ => "is missing",
    };
    let subject = if condition.subject == Subject::Header { "header" } else { "query parameter" };
    format!("the {subject} {} {problem}", condition.name)
}
