//! The problems that follow from recent traffic: error rates, overload and queuing.

use std::collections::BTreeSet;

use super::causes::Outages;
use super::merging::merge_many;
use super::{LONG_WAIT_S, Listing};
use crate::api_types::FailingRule;
use crate::overview::history::ERROR_RATE_THRESHOLD;
use crate::overview::{NodeReport, Overview, RuleRow};
use crate::problems::{Problem, ProblemCode, Severity};

/// `shedding` has the rules that shed only requests with low priority. `now` is in Unix seconds.
pub(super) fn problems(
    overview: &Overview,
    reports: &[(String, &NodeReport)],
    shedding: &BTreeSet<&String>,
    listing: Listing,
    now: f64,
) -> Vec<Problem> {
    let mut problems = error_rate_problems(overview, listing);
    problems.extend(overload_problems(reports));
    for rule in overview.rules.iter().filter(|rule| rule.route.is_none()) {
        // Requests with low priority are meant to wait until they are shed.
        let wait_s = if shedding.contains(&rule.rule) {
            longest_priority_wait_s(rule, reports)
        } else {
            rule.longest_wait_s
        };
        problems.extend(queue_wait_problem(rule, wait_s, now));
    }
    problems
}

/// Reports the failing rules and routes. A condensed listing omits those without a usable backend,
/// which it reports as an outage. In the overview, each rule is followed by its routes.
fn error_rate_problems(overview: &Overview, listing: Listing) -> Vec<Problem> {
    let outages = Outages::new(&overview.backends);
    let is_condensed = listing == Listing::Condensed;
    let mut problems = Vec::new();
    for rows in overview.rules.chunk_by(|left, right| left.rule == right.rule) {
        let failing = rows[1..].iter().filter(|route| route.failing_ratio.is_some());
        let (unserved, routes): (Vec<&RuleRow>, Vec<&RuleRow>) =
            failing.partition(|route| is_condensed && outages.includes(route));
        let routes = routes.into_iter().filter_map(error_rate_problem).collect();
        let key = format!("errors/{}/#many", rows[0].rule);
        let routes =
            merge_many(routes, key, |names| format!("Routes {names} have a high error rate"));
        // An outage or a single problem of its routes is the more precise description of a rule's errors.
        let is_explained = routes.len() == 1 || !unserved.is_empty() || outages.includes(&rows[0]);
        if !(is_condensed && is_explained) {
            problems.extend(error_rate_problem(&rows[0]));
        }
        problems.extend(routes);
    }
    problems
}

/// Reports a failing rule or route, as severe above five times `ERROR_RATE_THRESHOLD`.
fn error_rate_problem(row: &RuleRow) -> Option<Problem> {
    let ratio = row.failing_ratio?;
    let level = if ratio > 5.0 * ERROR_RATE_THRESHOLD { Severity::Bad } else { Severity::Warn };
    let (code, subject) = match &row.route {
        Some(route) => (ProblemCode::RouteErrors, format!("{}/{route}", row.rule)),
        None => (ProblemCode::RuleErrors, row.rule.clone()),
    };
    let failing = FailingRule { rule: row.rule.clone(), route: row.route.clone(), ratio };
    let problem = Problem::new(code, level, failing.to_string()).starting_at(row.failing_since);
    Some(problem.with_key(format!("errors/{subject}")).about(subject))
}

/// Reports each overloaded pool once, however many nodes find it overloaded. It is only a warning,
/// because the error rate shows how many clients are affected.
fn overload_problems(reports: &[(String, &NodeReport)]) -> Vec<Problem> {
    let mut overloads = Vec::from_iter(reports.iter().flat_map(|(_, report)| &report.overloads));
    // The node that noticed the overload first supplies the text and the start time.
    overloads.sort_by_key(|&overload| (&overload.key, overload.since.map(|since| since as u64)));
    overloads.dedup_by(|left, right| left.key == right.key);
    let problems = overloads.into_iter().map(|overload| {
        Problem::new(ProblemCode::Overload, Severity::Warn, overload.text.clone())
            .about(&overload.subject)
            .starting_at(overload.since)
            .with_key(format!("overload/{}", overload.key))
    });
    let key = "overload/#many".to_owned();
    merge_many(problems.collect(), key, |names| format!("The backends of {names} are overloaded"))
}

/// Reports a rule whose oldest queued client has waited at least `LONG_WAIT_S`. Shorter waits are
/// normal for a configured queue. `now` is in Unix seconds.
fn queue_wait_problem(rule: &RuleRow, wait_s: f64, now: f64) -> Option<Problem> {
    (wait_s >= LONG_WAIT_S).then(|| {
        let text = format!("Rule {} is queuing clients at a concurrency limit", rule.rule);
        Problem::new(ProblemCode::ClientsQueued, Severity::Warn, text)
            .about(&rule.rule)
            .starting_at(Some((now - wait_s).round()))
            .with_key(format!("queue/{}", rule.rule))
    })
}

/// The longest wait above low priority in the queues of `rule` on any node.
fn longest_priority_wait_s(rule: &RuleRow, reports: &[(String, &NodeReport)]) -> f64 {
    reports
        .iter()
        .flat_map(|(_, report)| &report.fullness)
        .filter(|(key, _)| key.rule == rule.rule && key.route.is_none())
        .map(|(_, occupancy)| occupancy.priority_wait_s.unwrap_or(occupancy.longest_wait_s))
        .fold(0.0, f64::max)
}
