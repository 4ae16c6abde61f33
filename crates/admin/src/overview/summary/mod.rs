//! The health summary: one sentence, and a list of problems ordered by impact. Configured behavior,
//! such as a rate limit that rejects requests, is not a problem.

mod backends;
mod causes;
mod nodes;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::text::phrases::pluralize;

use self::causes::Outages;
use super::history::ERROR_RATE_THRESHOLD;
use super::{NodeReport, Overview, RuleRow};
use crate::api_types::{AcmeProblem, FailingRule};
use crate::humanize;

/// Maximum number of problems in the list.
const MAX_PROBLEMS: usize = 20;

/// Queue time, in seconds, from which waiting clients are reported.
pub const LONG_WAIT_S: f64 = 1.0;

/// The runbook heading for overload and queuing.
pub const OVERLOAD_HELP: &str = "TidegateSessionsFail";

/// The runbook heading for failed webhook deliveries.
pub const DELIVERY_HELP: &str = "webhook-delivery";

/// The description of the problem that backend names do not resolve.
pub const DNS_FAILURE: &str = "DNS lookup failed";

/// The reason with which a node in a graceful shutdown is not ready. It is part of the API.
pub const DRAINING_REASON: &str = "draining";

/// The type of a problem, which decides how webhooks report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Category {
    /// The problem lasts until its cause is fixed.
    #[default]
    Steady,
    /// The problem depends on the last seconds of traffic, and so comes and goes in one incident.
    Fluctuating,
    /// A node is shutting down gracefully.
    Shutdown,
    /// A webhook message could not be delivered.
    Delivery,
}

/// Severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Healthy.
    #[default]
    Good,
    /// Degraded, with little or no effect on clients.
    Warn,
    /// Requests are failing, or a node is lost.
    Bad,
}

/// How a summary lists its problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// Related problems are merged, and the list is truncated for display.
    Condensed,
    /// Each backend, pool and route has its own problem, which starts and ends independently.
    Itemized,
}

/// The health summary of an overview.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Verdict"))]
pub struct HealthSummary {
    /// The severity of the worst problem.
    pub level: Severity,
    /// One sentence.
    pub text: String,
    /// The problems that affect clients come first, and each group is ordered by severity.
    pub problems: Vec<Problem>,
}

/// One problem.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Problem {
    /// Severity.
    pub level: Severity,
    /// Description.
    pub text: String,
    /// Start time, if known.
    pub since: Option<f64>,
    /// Duration in seconds.
    pub since_s: Option<f64>,
    /// The list of the overview that has the details.
    pub section: String,
    /// The runbook heading for this problem.
    pub help: String,
    /// The nodes that report the problem; empty if it follows from the state of the whole cluster.
    #[serde(default)]
    pub seen_by: Vec<String>,
    /// Other symptoms of the same cause.
    #[serde(default)]
    pub details: Vec<String>,
    /// The addresses of the failed backends that the problem is about.
    #[serde(skip)]
    pub addresses: Vec<String>,
    /// Identifies a problem of an itemized list while its text and its severity change.
    #[serde(skip)]
    pub key: String,
    /// The type of the problem.
    #[serde(skip)]
    pub category: Category,
}

impl Problem {
    /// `section` is a list of the overview, `help` a heading of the runbook.
    fn new(
        level: Severity,
        text: String,
        since: Option<f64>,
        section: &str,
        help: &str,
    ) -> Problem {
        let (section, help) = (section.to_owned(), help.to_owned());
        Problem { level, text, since, section, key: help.clone(), help, ..Problem::default() }
    }

    fn with_category(self, category: Category) -> Problem {
        Problem { category, ..self }
    }

    /// Distinguishes the problem from others with the same runbook heading.
    fn with_key(self, key: String) -> Problem {
        Problem { key, ..self }
    }

    /// Whether this problem already describes `text`, a problem that a node reports about itself.
    pub fn covers(&self, text: &str) -> bool {
        // A name without addresses is listed as a failed backend, with the DNS error as its reason.
        let dns_error = text.strip_prefix(DNS_FAILURE).and_then(|rest| rest.splitn(3, ": ").nth(2));
        self.details.iter().any(|detail| detail == text)
            || dns_error.is_some_and(|error| self.text.contains(error))
    }

    /// Whether clients notice the problem. A failed node or backend goes unnoticed while others
    /// take its traffic.
    fn affects_clients(&self) -> bool {
        self.section == "rules" || (self.section != "nodes" && self.level == Severity::Bad)
    }
}

/// The key of the problem that a node is unavailable. The keys of its other problems start with it.
pub fn node_key(name: &str) -> String {
    format!("node/{name}/")
}

/// Evaluates `overview` and the nodes' own reports at `now` (Unix seconds). `groups` has the pool
/// weights of each route that splits its traffic.
pub fn summarize(
    overview: &Overview,
    groups: &[&BTreeMap<String, u32>],
    reports: &[(String, &NodeReport)],
    listing: Listing,
    now: f64,
) -> HealthSummary {
    let mut problems = nodes::problems(&overview.nodes, listing);
    let in_maintenance = nodes_in_maintenance(overview);
    if !in_maintenance.is_empty() && !overview.nodes.iter().any(|node| node.ready) {
        let text = format!("No node is ready; in maintenance: {}", humanize::list(&in_maintenance));
        problems.push(Problem::new(Severity::Bad, text, None, "nodes", "TidegateNoNode"));
    }
    let backends = &overview.backends;
    let mut failures = backends::problems(backends, groups, listing);
    causes::add_observers(&mut failures, backends, reports);
    let in_service =
        Vec::from_iter(reports.iter().filter(|(node, _)| !in_maintenance.contains(node)));
    problems.extend(causes::reported_problems(&in_service, backends, &mut failures, listing));
    problems.extend(failures);
    let rules = overview.rules.iter().filter(|rule| rule.route.is_none());
    match listing {
        Listing::Condensed => problems.extend(error_rate_problems(overview)),
        Listing::Itemized => problems.extend(overview.rules.iter().filter_map(error_rate_problem)),
    }
    problems.extend(overload_problems(reports));
    let shedding: BTreeSet<&String> =
        reports.iter().flat_map(|(_, report)| &report.shedding_low_priority).collect();
    for rule in rules {
        // Requests with low priority are meant to wait until they are shed.
        let wait_s = if shedding.contains(&rule.rule) {
            longest_priority_wait_s(rule, reports)
        } else {
            rule.longest_wait_s
        };
        problems.extend(queue_wait_problem(rule, wait_s, now));
    }
    add_certificate_problems(overview, &mut problems);
    problems.extend(overview.acme.iter().flat_map(|acme| &acme.problems).map(acme_problem));
    // The sort is stable, so nodes stay ahead of backends within a level.
    problems.sort_by_key(|problem| std::cmp::Reverse((problem.affects_clients(), problem.level)));
    let level = problems.iter().map(|problem| problem.level).max().unwrap_or_default();
    let text = match &problems[..] {
        [] if shedding.is_empty() => healthy_summary(overview),
        [] => {
            let names = humanize::short_list(shedding.iter().map(|name| name.as_str()));
            format!("{}; shedding low priority: {names}", healthy_summary(overview))
        }
        [only] => only.text.clone(),
        [worst, ..] => format!("{} problems. {}", problems.len(), worst.text),
    };
    if listing == Listing::Condensed {
        problems.truncate(MAX_PROBLEMS);
    }
    for problem in &mut problems {
        problem.since_s = problem.since.map(|since| (now - since).max(0.0));
    }
    HealthSummary { level, text, problems }
}

/// The summary without problems, such as "Healthy: 2 nodes, 1 backend, 40 connections/s".
fn healthy_summary(overview: &Overview) -> String {
    // A backend that several rules share counts once.
    let mut addresses = HashSet::new();
    let mut drained = HashSet::new();
    for backend in &overview.backends {
        addresses.insert(&backend.address);
        if backend.state == "drain" {
            drained.insert(&backend.address);
        }
    }
    let nodes = overview.nodes.iter().filter(|node| node.state == "alive").count() as u64;
    let backends = pluralize(humanize::count(addresses.len() as u64), "backend");
    let mut text = format!("Healthy: {}, {backends}", pluralize(nodes, "node"));
    if !drained.is_empty() {
        text += &format!(" ({} drained)", drained.len());
    }
    for (protocol, noun) in [("http", "request"), ("tcp", "connection"), ("udp", "flow")] {
        let rules = overview.rules.iter().filter(|rule| rule.route.is_none());
        let rules = rules.filter(|rule| rule.protocol.as_deref() == Some(protocol));
        let rate = rules.clone().map(|rule| rule.rate).sum::<f64>().round() as u64;
        let open: u64 = rules.filter_map(|rule| rule.active).sum();
        if rate > 0 {
            text += &format!(", {}/s", pluralize(humanize::count(rate), noun));
        } else if open > 0 && protocol != "http" {
            // Long-lived connections can be busy while no new connection arrives.
            text += &format!(", {}", pluralize(humanize::count(open), &format!("open {noun}")));
        }
    }
    let in_maintenance = nodes_in_maintenance(overview);
    if !in_maintenance.is_empty() {
        text += &format!("; in maintenance: {}", humanize::list(&in_maintenance));
    }
    text
}

fn nodes_in_maintenance(overview: &Overview) -> Vec<String> {
    overview.nodes.iter().filter(|node| node.maintenance).map(|node| node.name.clone()).collect()
}

/// Reports the failing rules and routes, unless they have no usable backend, which is reported as an
/// outage. In the overview, each rule is followed by its routes.
fn error_rate_problems(overview: &Overview) -> Vec<Problem> {
    let outages = Outages::new(&overview.backends);
    let mut problems = Vec::new();
    for rule in overview.rules.chunk_by(|left, right| left.rule == right.rule) {
        let failing = rule[1..].iter().filter(|route| route.failing_ratio.is_some());
        let (unserved, routes): (Vec<&RuleRow>, Vec<&RuleRow>) =
            failing.partition(|route| outages.includes(route));
        // An outage or a single failing route is the more precise description of a rule's errors.
        if routes.len() != 1 && unserved.is_empty() && !outages.includes(&rule[0]) {
            problems.extend(error_rate_problem(&rule[0]));
        }
        problems.extend(routes.into_iter().filter_map(error_rate_problem));
    }
    problems
}

/// Reports a failing rule or route, as severe above five times `ERROR_RATE_THRESHOLD`.
fn error_rate_problem(row: &RuleRow) -> Option<Problem> {
    let ratio = row.failing_ratio?;
    let level = if ratio > 5.0 * ERROR_RATE_THRESHOLD { Severity::Bad } else { Severity::Warn };
    let help = if row.route.is_some() { "TidegateRouteFails" } else { "TidegateRequestsFail" };
    let failing = FailingRule { rule: row.rule.clone(), route: row.route.clone(), ratio };
    let key = match &row.route {
        Some(route) => format!("errors/{}/{route}", row.rule),
        None => format!("errors/{}", row.rule),
    };
    Some(
        Problem::new(level, failing.to_string(), row.failing_since, "rules", help)
            .with_key(key)
            .with_category(Category::Fluctuating),
    )
}

/// Reports each overloaded pool once, however many nodes find it overloaded. It is only a warning,
/// because the error rate shows how many clients are affected.
fn overload_problems(reports: &[(String, &NodeReport)]) -> Vec<Problem> {
    let mut overloads = Vec::from_iter(reports.iter().flat_map(|(_, report)| &report.overloads));
    // The node that noticed the overload first supplies the text and the start time.
    overloads
        .sort_by_key(|overload| (overload.description(), overload.since.map(|since| since as u64)));
    overloads.dedup_by_key(|overload| overload.description());
    let mut problems = Vec::new();
    for overload in overloads {
        let text = overload.text.clone();
        let problem = Problem::new(Severity::Warn, text, overload.since, "rules", OVERLOAD_HELP)
            .with_category(Category::Fluctuating);
        problems.push(problem.with_key(format!("overload/{}", overload.description())));
    }
    problems
}

/// Reports a rule whose oldest queued client has waited at least `LONG_WAIT_S`. Shorter waits are
/// normal for a configured queue. `now` is in Unix seconds.
fn queue_wait_problem(rule: &RuleRow, wait_s: f64, now: f64) -> Option<Problem> {
    (wait_s >= LONG_WAIT_S).then(|| {
        let text = format!("Rule {} is queuing clients at a concurrency limit", rule.rule);
        let since = (now - wait_s).round();
        Problem::new(Severity::Warn, text, Some(since), "rules", OVERLOAD_HELP)
            .with_category(Category::Fluctuating)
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

fn acme_problem(problem: &AcmeProblem) -> Problem {
    let level = if problem.critical { Severity::Bad } else { Severity::Warn };
    let help = problem.kind.runbook_heading();
    Problem::new(level, format!("ACME: {}", problem.text), None, "certificates", help)
}

fn add_certificate_problems(overview: &Overview, problems: &mut Vec<Problem>) {
    for certificate in &overview.certificates {
        let status = &certificate.status;
        let Some(warning) = &status.trouble else { continue };
        let is_expired = certificate.left_s <= 0.0;
        let level = if is_expired { Severity::Bad } else { Severity::Warn };
        let text = format!("TLS {} {}: {warning}", status.kind.replace('_', " "), status.name);
        // Before expiry, the text already states the remaining time.
        let since = is_expired.then_some(status.expires_s);
        let problem = Problem::new(level, text, since, "certificates", "TidegateCertificateEnds");
        problems.push(problem.with_key(format!("tls/{}/{}", status.kind, status.name)));
    }
}
